"""Writes to the keys outside all profiles, which locate tokens and hold dashboard sessions."""

from __future__ import annotations

from typing import Any

from shampoo_queue.storage.steps import Command, Operation

# Each script of the library declares a `profile` key, and Redis checks that key against the caller's ACL. Outside the
# profiles it would be `shampoo:{-}:profile`, which an operator may not use. This one declares only the key it writes.
_WRITE_WHEN_FULL = "#!lua flags=allow-oom\nreturn redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


def write_global_key(command: str, key: str, *arguments: str | bytes | int) -> Operation[Any]:
    """Run a small write, such as SET, even on a full server: an operator must be able to sign in to empty it.

    The command must never reply with nil.
    """
    reply = yield Command((command, key, *arguments), outside=True, optional=True)
    if reply is not None:
        return reply
    # Only a script may write to a full server. If the rejection had another cause, the script gets that error too.
    sha = yield Command(("SCRIPT", "LOAD", _WRITE_WHEN_FULL), outside=True, optional=True)
    script = ("EVALSHA", sha) if sha else ("EVAL", _WRITE_WHEN_FULL)
    return (yield Command((*script, 1, key, command, *arguments), outside=True))
