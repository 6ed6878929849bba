"""The table of Redis keys, and the functions that build their names in Python and in Lua.

Every key starts with ``shampoo:{profile}:``. The braces are a hash tag, so a profile lives in one cluster slot. Profile
names cannot contain braces, so no later part of a key can change its slot.

In every part but the last, ``%`` and ``:`` are escaped as ``%25`` and ``%3A``, so different names never share a key.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

# Version of the storage layout. Clients reject a profile that stores any other number.
SCHEMA = 3

PROFILE = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class Key:
    """A family of keys: its name, Redis type, variable parts and description."""

    name: str
    type: str
    parts: tuple[str, ...]
    meaning: str

    def pattern(self) -> str:
        """Return the family's pattern for documentation, such as ``job:<job_id>``."""
        return ":".join((self.name, *(f"<{part}>" for part in self.parts)))

    def lua(self) -> str:
        """Return the source of the Lua function ``key_<name>``, which builds a key of this family."""
        arguments = [f"a{n}" for n in range(1, len(self.parts) + 1)]
        terms = [f"P .. '{self.name}'"]
        for n, argument in enumerate(arguments, 1):
            terms.append("':'")
            terms.append(argument if n == len(arguments) else f"escaped({argument})")
        return f"local function key_{self.name}({', '.join(arguments)}) return {' .. '.join(terms)} end"


KEYS = (
    Key("profile", "hash", (), "newest event number (`seq`), hash chain digest (`head`), counters and settings"),
    Key("history", "stream", (), "every state change, oldest first; entry IDs are `<event number>-0`"),
    Key("principal", "hash", ("client_id",), "state, conductor flag, and a field `grant:<project>` per grant"),
    Key("principals", "zset", (), "client IDs, scored by creation event number"),
    Key("joined", "hash", ("client_id",), "a principal's quorums: quorum ID to project"),
    Key("quorum", "hash", ("quorum_id",), "project, state, and a field `participant:<client_id>` per participant"),
    Key("quorums", "zset", (), "quorum IDs, scored by creation event number"),
    Key("task", "hash", ("task_id",), "state: live or closed"),
    Key("tasks", "zset", (), "task IDs, scored by creation event number"),
    Key("token", "hash", ("token_id",), "a token's client ID, scope, state, expiry time and digest"),
    Key("tokens", "zset", (), "token IDs, scored by creation event number"),
    Key("job", "hash", ("job_id",), "a job, without its payload"),
    Key("jobs_of", "zset", ("lane_id",), "a lane's job IDs, scored by creation event number"),
    Key("payload", "string", ("job_id",), "a job's payload, verbatim; absent if empty"),
    Key(
        "ready",
        "zset",
        ("project", "kind"),
        "jobs with attempts left, as `<seq>:<job_id>`, scored by when they become claimable",
    ),
    Key("kinds", "zset", ("project",), "kinds in `ready`, as `<seq>:<kind>`, scored by their earliest entry"),
    Key("projects", "zset", (), "projects in `kinds`, as `<seq>:<project>`, scored by their earliest entry"),
    Key("projects_of", "zset", ("kind",), "projects with this kind in `ready`, scored by their earliest entry"),
    Key("turns", "hash", (), "round-robin order: project to the event number of its latest claim"),
    Key("exhausted", "zset", (), "unfinished jobs with no attempts left, scored by when the last lease expires"),
    Key("damaged", "zset", (), "corrupt jobs, scored by when a claim quarantined them"),
    Key("backlog", "hash", (), "number (`jobs:<project>`) and payload size (`bytes:<project>`) of unfinished jobs"),
    Key("kind", "hash", ("kind",), "a kind's concurrency limit (empty if removed) and whether it is paused"),
    Key("limits", "hash", (), "kind to its effective concurrency limit; 0 while paused"),
    Key("project", "hash", ("project",), "a project's settings: max_jobs, max_bytes, drained"),
    Key("holder", "hash", ("holder",), "a holder's settings: drained"),
    Key("drained", "hash", (), "active drains: `principal:<client_id>`, `holder:<holder>`, `project:<project>`"),
    Key("running", "zset", ("kind",), "claimed jobs of a kind, scored by lease expiry; includes expired leases"),
    Key("waiting", "zset", ("kind",), "waiters for a kind (empty: any kind), scored by registration expiry"),
    Key("waiter", "hash", ("waiter",), "a waiter's client ID, holder, `kind:<kind>` fields and watched job; has a TTL"),
    Key("wake", "list", ("waiter",), "a waiter's wake-up notification; has a TTL"),
    Key("watched", "zset", (), "sequence numbers of jobs due soon, scored by when a waiter will poll; has a TTL"),
    Key("lane", "hash", ("lane_id",), "a lane"),
    Key("lanes", "zset", ("state", "scope", "name"), "lane IDs by seq, per state and scope (all, project or quorum)"),
    Key(
        "newest",
        "zset",
        (),
        "quorum IDs, scored by their newest lane's seq; member '' counts the indexed lanes, and the index is "
        "ignored while that count is wrong",
    ),
    Key("carried", "zset", (), "`<family>:<entity_id>` with trimmed events, scored by the newest of those events"),
    Key("checkpoint", "hash", (), "`<family>:<entity_id>` to its state as of the trimmed history"),
    Key("maintenance", "string", (), "the maintenance lock; has a TTL"),
    Key("operators", "string", (), "never exists; operator scripts read it first, so that an ACL can deny them"),
    Key("replay", "string", ("slot", "client_id"), "idempotency records: results by request ID; has a TTL"),
)

# Keys that are read before the profile is known. "-" is not a valid profile name.
GLOBAL_PROFILE = "-"
GLOBAL_KEYS = (
    Key("token", "string", ("token_id",), "a token's scope, profile and client ID, separated by spaces; immutable"),
    Key("profiles", "set", (), "profiles that have issued a token"),
    Key("session", "string", ("session",), "a dashboard session, keyed by its cookie's digest; has a TTL"),
)

BY_NAME = {key.name: key for key in KEYS}


def prefix(profile: str) -> str:
    """Return the prefix of all of a profile's keys."""
    return f"shampoo:{{{profile}}}:"


def build_key(profile: str, name: str, *parts: str) -> str:
    """Build a key of the family ``name``, exactly as the Lua scripts do."""
    *inner, last = parts or ("",)
    escaped = [part.replace("%", "%25").replace(":", "%3A") for part in inner]
    return prefix(profile) + ":".join((name, *escaped, last) if parts else (name,))


ESCAPED_LUA = """local function escaped(text)
  if not text:find('[%%:]') then return text end
  return (text:gsub('[%%:]', { ['%'] = '%25', [':'] = '%3A' }))
end"""


def lua_functions(body: str) -> str:
    """Return the source of the key functions that ``body`` calls. Unused ones would cost time on every run."""
    called = set(re.findall(r"\bkey_(\w+)", body))
    used = [key for key in KEYS if key.name in called]
    lines = ["local P = KEYS[1]:sub(1, -8) -- the profile's prefix: KEYS[1] is its key `profile`"]
    if any(len(key.parts) > 1 for key in used):
        lines.append(ESCAPED_LUA)
    return "\n".join(lines + [key.lua() for key in used]) + "\n"
