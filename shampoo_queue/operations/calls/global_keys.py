"""Writes to the keys outside all profiles, which locate tokens and hold dashboard sessions."""

from typing import Any

from shampoo_queue.storage.protocol import Command, Operation

# A standalone script that runs one command even when Redis is out of memory. It is not in our Lua library, because
# every script there declares its profile's key. For global keys, that key would be `shampoo:{-}:profile`, which an
# operator's ACL denies.
_WRITE_WHEN_FULL = "#!lua flags=allow-oom\nreturn redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


def write_global_key(command: str, key: str, *arguments: str | bytes | int) -> Operation[Any]:
    """Run a small write, such as SET, even if Redis is out of memory, so that an operator can sign in to free some.

    A nil reply is taken for a rejection, so a command that gives one runs twice.
    """
    reply = yield Command((command, key, *arguments), outside=True, optional=True)
    if reply is not None:
        return reply
    # The command was rejected, so run it in a script, which may write when Redis is out of memory. If the rejection had
    # another cause, the script gets that error too.
    sha = yield Command(("SCRIPT", "LOAD", _WRITE_WHEN_FULL), outside=True, optional=True)
    script = ("EVALSHA", sha) if sha else ("EVAL", _WRITE_WHEN_FULL)
    return (yield Command((*script, 1, key, command, *arguments), outside=True))
