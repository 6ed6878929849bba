"""Generate one Redis ACL rule per role from the keys and commands that its Lua scripts use.

Redis checks permissions command by command, even inside a script, and does not roll back a script that it stops.
A role must therefore either complete a script or be rejected before the first write. Permissions cover whole key
families, and operator scripts begin by reading the `operators` key, which clients and servers cannot access.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from shampoo_queue.contract import TOOLS
from shampoo_queue.operations.arguments import INVALID_ID
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts

# The operator replaces the placeholders PROFILE and PASSWORD (a SHA-256 digest) when installing a rule.
PREFIX = keys.prefix("PROFILE")
GLOBAL_PREFIX = keys.prefix(keys.GLOBAL_PROFILE)

READ_COMMANDS = {
    *("exists", "get", "getrange", "pttl", "strlen", "type"),
    *("hexists", "hget", "hgetall", "hkeys", "hlen", "hmget"),
    *("xlen", "xrange", "xrevrange", "zcard", "zcount", "zmscore", "zrange", "zrank", "zscore"),
}
# Sent outside scripts: to connect, to wait for work and to check durability.
LIBRARY_COMMANDS = {"blpop", "evalsha", "hget", "hincrby", "hmget", "info", "script|load", "xrange", "xrevrange"}
QUERY_COMMANDS = {"evalsha", "evalsha_ro", "info", "script|exists", "script|load", "time"}
DIAGNOSTIC_COMMANDS = {"latency|history", "latency|latest", "memory|stats", "slowlog|get", "slowlog|len"}

CLIENT_SCRIPTS = {
    *(tool.name for tool in TOOLS),
    *("call_close", "job_get", "job_renew", "job_wait", "jobs_create", "jobs_turn"),
}
DASHBOARD_SCRIPTS = {"job_requeue", "token_revoke"}
RETENTION_SCRIPTS = {"history_trim", "job_prune", "maintenance_end", "maintenance_leave", "maintenance_take"}


def rules() -> dict[str, str]:
    """Return each role's ACL rule by file name."""
    queries = {name for name in scripts.names() if _is_read_only(name) and _is_analyzable(name)}
    server_scripts = CLIENT_SCRIPTS | DASHBOARD_SCRIPTS | RETENTION_SCRIPTS | queries
    # Listed individually, because @write would also allow MOVE, RENAME and FUNCTION.
    writes = (_find_commands(scripts.names()) | LIBRARY_COMMANDS | {"sadd", "srem"}) - READ_COMMANDS
    return {
        "client.acl": _format_rule(
            "client",
            _find_key_patterns(CLIENT_SCRIPTS, exclude={"operators", "token"}),
            _find_commands(CLIENT_SCRIPTS) | LIBRARY_COMMANDS,
        ),
        "read.acl": _format_rule(
            "read", [f"%R~{PREFIX}*", *_declared_key_patterns(PREFIX)], QUERY_COMMANDS, all_reads=True
        ),
        "server.acl": _format_rule(
            "server",
            [
                *_find_key_patterns(server_scripts, exclude={"operators"}),
                f"%R~{GLOBAL_PREFIX}*",
                *_declared_key_patterns(GLOBAL_PREFIX),  # for the script that /readyz runs
                f"~{GLOBAL_PREFIX}session:*",
            ],
            _find_commands(server_scripts) | LIBRARY_COMMANDS | {"smembers"},
        ),
        "operator.acl": _format_rule(
            "operator",
            [f"~{PREFIX}*", f"~{GLOBAL_PREFIX}token:*", f"~{GLOBAL_PREFIX}profiles"],
            writes | QUERY_COMMANDS | DIAGNOSTIC_COMMANDS,
            all_reads=True,
        ),
    }


def _format_rule(role: str, key_patterns: list[str], commands: set[str], *, all_reads: bool = False) -> str:
    # Order matters: -@dangerous removes CLIENT KILL and KEYS from the categories, and INFO is added back after it.
    categories = "+@connection +@read" if all_reads else "+@connection"
    allowed = " ".join(f"+{command}" for command in sorted(commands))
    return (
        f"user {role}-PROFILE on #PASSWORD {' '.join(key_patterns)} "
        f"resetchannels -@all {categories} -@dangerous {allowed}\n"
    )


def _declared_key_patterns(prefix: str) -> list[str]:
    """Return patterns for the keys passed to EVALSHA, which needs write access even for a read-only script."""
    return [f"~{prefix}profile", f"~{prefix}job:{INVALID_ID}"]


def _find_key_patterns(names: Iterable[str], exclude: Collection[str]) -> list[str]:
    """Return a read (`%R~`) or read-write (`~`) pattern for each key family that the scripts use.

    A key counts as written unless it is passed directly to a read command.
    """
    used, written = set(), set()
    for name in names:
        for command, family in re.findall(r"(?:redis\.p?call\('([A-Z]+)', )?\bkey_(\w+)\b", _read_source(name)):
            used.add(family)
            if command.lower() not in READ_COMMANDS and not _is_read_only(name):
                written.add(family)
    return [
        f"{'~' if key.name in written else '%R~'}{PREFIX}{key.name}{':*' if key.parts else ''}"
        for key in keys.KEYS
        if key.name in used and key.name not in exclude
    ]


def _find_commands(names: Iterable[str]) -> set[str]:
    source = "\n".join(_read_source(name) for name in names)
    return {command.lower() for command in re.findall(r"redis\.p?call\(\s*'([A-Z]+)'", source)}


def _read_source(name: str) -> str:
    """Return an assembled script without its comments and key-builder definitions."""
    return re.sub(r"^local function key_.*$|--[^\n]*", "", scripts.script(name).text, flags=re.MULTILINE)


def _is_analyzable(name: str) -> bool:
    """Return whether a script names all its commands and key families literally."""
    return not re.search(r"redis\.p?call\((?!\s*'[A-Z]+')|\bP \.\.", _read_source(name))


def _is_read_only(name: str) -> bool:
    return "flags=no-writes" in scripts.script(name).text.partition("\n")[0]
