"""Render the access lists of Redis: one user a role, who may run the scripts of that role and nothing else.

Redis asks a user's rights command by command, inside a script too, and stops the script where one is missing: what it
wrote before stays. So rights are cut by whole families of keys, and a script that is not a role's must meet a key that
the role has not before it writes anything. Operators' moves look at the key `operators` first for that very purpose.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

from shampoo_queue.contract import TOOLS
from shampoo_queue.operations.arguments import INVALID_ID
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts

# What stands in a file for the profile's name and for the SHA-256 of the user's password.
PROFILE, PASSWORD = "PROFILE", "PASSWORD"

_STRINGS = ("EXISTS", "GET", "GETRANGE", "PTTL", "STRLEN", "TYPE")
_HASHES = ("HEXISTS", "HGET", "HGETALL", "HKEYS", "HLEN", "HMGET")
_ORDERED = ("XLEN", "XRANGE", "XREVRANGE", "ZCARD", "ZCOUNT", "ZMSCORE", "ZRANGE", "ZRANK", "ZSCORE")
READS = frozenset((*_STRINGS, *_HASHES, *_ORDERED))

# What the library sends beside a script's own commands: to start, to sleep until woken, to ask how safe a write is.
_BESIDE = ("blpop", "evalsha", "hget", "hincrby", "hmget", "info", "script|load", "xrange", "xrevrange")
_SCRIPTS = ("+evalsha", "+evalsha_ro", "+script|load", "+script|exists", "+time", "+info")


@dataclass(frozen=True)
class Role:
    """What one Redis user may do with a profile.

    ``without`` are the families that it never touches, ``beside`` further patterns, ``also`` further commands that its
    programs send outside of scripts. A user with ``commands`` of its own has the right ``whole`` (``%R~`` or ``~``) to
    every key of the profile, another to what its scripts touch.
    """

    name: str
    scripts: tuple[str, ...]
    without: frozenset[str] = frozenset()
    beside: tuple[str, ...] = ()
    also: tuple[str, ...] = ()
    whole: str = ""
    commands: tuple[str, ...] = ()

    def families(self) -> dict[str, bool]:
        """Give the families of keys that the role has, and whether it may write them."""
        if self.whole:
            return {key.name: self.whole == "~" for key in keys.KEYS}
        found: dict[str, bool] = {}
        for name in self.scripts:
            for family, writes in touched(name).items():
                found[family] = found.get(family, False) or writes
        return {key.name: found[key.name] for key in keys.KEYS if key.name in found.keys() - self.without}

    def patterns(self) -> Iterator[str]:
        """Spell the keys that the role may read (``%R~``), or read and write (``~``)."""
        start = keys.prefix(PROFILE)
        if self.whole:
            yield f"{self.whole}{start}*"
        for family, writes in () if self.whole else self.families().items():
            yield f"{'' if writes else '%R'}~{start}{family}{':*' if keys.BY_NAME[family].parts else ''}"
        yield from self.beside

    def rule(self) -> str:
        """Render the user's line."""
        own = {command.lower() for name in self.scripts for command in sent(name)} | {*_BESIDE, *self.also}
        commands = self.commands or ("-@dangerous", *(f"+{command}" for command in sorted(own)))
        # @connection is PING, SELECT, WAIT, WAITAOF and the like; its CLIENT KILL is dangerous, and goes with that.
        rights = ("resetchannels", "-@all", "+@connection", *commands)
        return " ".join(("user", f"{self.name}-{PROFILE}", "on", f"#{PASSWORD}", *self.patterns(), *rights)) + "\n"


def code(name: str) -> str:
    """Give a composed script without comments and without the functions that spell its keys."""
    return re.sub(r"^local function key_.*$|--[^\n]*", "", scripts.script(name).text, flags=re.MULTILINE)


def outspoken(name: str) -> bool:
    """Tell whether a script's text spells every command and every key that it may touch: a role can be cut by that."""
    return not re.search(r"redis\.p?call\((?!\s*'[A-Z]+')|\bP \.\.", code(name))


def reading(name: str) -> bool:
    """Tell whether a script only reads."""
    return "flags=no-writes" in scripts.script(name).text.partition("\n")[0]


@cache
def touched(name: str) -> dict[str, bool]:
    """Give the families of keys that a script may touch, and whether it may write them.

    A key that is not read on the spot, but handed on or kept in a variable, counts as written.
    """
    found: dict[str, bool] = {}
    for command, family in re.findall(r"(?:redis\.p?call\('([A-Z]+)', )?\bkey_(\w+)\b", code(name)):
        found[family] = found.get(family, False) or (command not in READS and not reading(name))
    return found


@cache
def sent(name: str) -> frozenset[str]:
    """Give the commands that a script may send."""
    return frozenset(re.findall(r"redis\.p?call\(\s*'([A-Z]+)'", code(name)))


_ALL = tuple(scripts.names())
_READING = tuple(filter(reading, _ALL))
# The nine tools, and what the library's clients do beside them.
_CALLERS = (
    *(tool.name for tool in TOOLS),
    "call_close",
    "job_get",
    "job_renew",
    "job_wait",
    "jobs_create",
    "jobs_turn",
)
# What the servers for others run too: for people with tokens, and to keep the profile small.
_MAINTENANCE = (*(name for name in _ALL if name.startswith("maintenance_")), "job_prune", "history_trim")
_DOORS = (*_CALLERS, "job_requeue", "token_revoke", *_MAINTENANCE)
# What scripts write with, and what the directory of tokens takes; @write as a whole holds MOVE, FUNCTION and others.
_WRITES = {command.lower() for name in _ALL for command in sent(name) - READS} - {"time"} | {*_BESIDE, "sadd", "srem"}
_OUTSIDE = keys.prefix(keys.GLOBAL_PROFILE)
_MISSING = f"job:{INVALID_ID}"  # what every script names in a cluster

ROLES = (
    # Brings its name instead of a token.
    Role("client", _CALLERS, without=frozenset({"operators", "token"})),
    Role(
        "read",
        _READING,
        # EVALSHA counts as a writer of the keys that it names; none of the commands writes.
        beside=(f"~{keys.prefix(PROFILE)}profile", f"~{keys.prefix(PROFILE)}{_MISSING}"),
        whole="%R~",
        commands=("+@read", "-@dangerous", *_SCRIPTS),
    ),
    Role(
        "door",
        tuple(dict.fromkeys((*_DOORS, *filter(outspoken, _READING)))),
        without=frozenset({"operators"}),
        # A server's probe runs a script in the profile that cannot be.
        beside=(f"%R~{_OUTSIDE}*", f"~{_OUTSIDE}profile", f"~{_OUTSIDE}{_MISSING}", f"~{_OUTSIDE}session:*"),
        also=("smembers",),
    ),
    Role(
        "operator",
        _ALL,
        beside=(f"~{_OUTSIDE}token:*", f"~{_OUTSIDE}profiles"),
        whole="~",
        commands=(
            *("+@read", "-@dangerous", *(f"+{command}" for command in sorted(_WRITES)), "+evalsha_ro"),
            *("+script|exists", "+time", "+slowlog|get", "+slowlog|len"),
            *("+latency|latest", "+latency|history", "+memory|stats"),
        ),
    ),
)


def rules() -> dict[str, str]:
    """Render the access list of each role, by the name of its file."""
    return {f"{role.name}.acl": role.rule() for role in ROLES}
