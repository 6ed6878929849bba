"""Load Lua scripts and combine them with the shared modules listed in their headers.

A composed script consists of its ``#!lua`` line, the constants and key functions it uses, its modules, and its body.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

from shampoo_queue.contract import limit
from shampoo_queue.storage import keys

# Shared modules in load order. Each may use the ones before it.
PIECES = (
    "clock",
    "call",
    "operator",
    "profile",
    "unpaused",
    "token",
    "caller",
    "replay",
    "event_lookup",
    "event",
    "count",
    "create",
    "ended",
    "ready",
    "waiter",
    "wake",
    "wake_all",
    "gather",
    "running",
    "claimable",
    "anywhere",
    "job",
    "sound",
    "ending",
    "release",
    "give_back",
    "claim",
    "inspect",
    "lane",
    "newest",
    "scope",
    "visible",
    "job_record",
    "covered",
    "exhausted",
)

_LIMITS_IN_LUA = {
    "MAX_ATTEMPTS": "attempts",
    "MAX_GRANTS": "grants",
    "MAX_PARTICIPANTS": "participants",
    "STAR_PROJECTS": "star_projects",
    "REPLAY_LIBRARY": "replay_library",
    "REPLAY_CALLER": "replay_caller",
    "REPLAY_SHELF": "replay_bucket",
    "LIMITED_KINDS": "limited_kinds",
    "WAIT_LOOK": "wait_poll",
    "WAIT_STAY": "waiter_ttl",
    "MAX_DRAINED": "drained",
}
# Constants, each defined in the scripts that mention it.
NUMBERS_IN_LUA = {**{lua: limit(name) for lua, name in _LIMITS_IN_LUA.items()}, "SCHEMA": keys.SCHEMA}

# Profiles whose scripts this process loads from another folder. Tests use it to substitute the clock.
folder_overrides: dict[str, Path | None] = {}

_MODULES_LINE = re.compile(r"^-- Pieces: +(.+(?:\n-- {10}.+)*)$", re.MULTILINE)


@dataclass(frozen=True)
class Script:
    """A composed script. ``origin`` has the source file and line number of each line of ``text``."""

    name: str
    text: str
    origin: tuple[tuple[str, int], ...]

    @cached_property
    def sha(self) -> str:
        """The digest that EVALSHA takes."""
        return hashlib.sha1(self.text.encode(), usedforsecurity=False).hexdigest()

    @cached_property
    def plain(self) -> Script:
        """This script with its ``#!lua`` line commented out, because fakeredis rejects that line."""
        return Script(self.name, "--" + self.text, self.origin)

    @cached_property
    def writes(self) -> bool:
        """Whether the script lacks the ``no-writes`` flag."""
        return "no-writes" not in self.text.partition("\n")[0]

    def locate(self, message: str) -> str:
        """Map the ``user_script:N`` in an error message to ``file:line``. Fall back to the script's file name."""
        match = re.search(r"user_script:(\d+)", message)
        if match and 0 < int(match[1]) <= len(self.origin):
            file, line = self.origin[int(match[1]) - 1]
            return f"{file}:{line}"
        return f"{self.name}.lua"


def folder() -> Path:
    """Return the Lua folder: inside the package in a wheel, next to it in a checkout."""
    packaged = Path(__file__).parents[1] / "lua"
    return packaged if packaged.is_dir() else Path(__file__).parents[2] / "lua"


@cache
def script(name: str, source: Path | None = None) -> Script:
    """Compose the script ``name`` from the files in ``source``, by default `folder`."""
    source = source or folder()
    body = (source / f"{name}.lua").read_text("utf-8")
    match = _MODULES_LINE.search(body)
    required = re.findall(r"\w+", match[1]) if match else []
    modules = {module: (source / f"_{module}.lua").read_text("utf-8") for module in PIECES if module in required}
    combined = "\n".join((*modules.values(), body))
    shebang, _, rest = body.partition("\n")
    limits = "".join(f"local {lua} = {number}\n" for lua, number in NUMBERS_IN_LUA.items() if lua in combined)
    parts = [
        ("keys.py", limits + keys.lua_functions(combined)),
        *((f"_{module}.lua", text) for module, text in modules.items()),
    ]
    lines, origin = [shebang], [(f"{name}.lua", 1)]
    for file, text in parts:
        lines += text.splitlines()
        origin += [(file, n) for n in range(1, len(text.splitlines()) + 1)]
    lines += rest.splitlines()
    origin += [(f"{name}.lua", n) for n in range(2, len(rest.splitlines()) + 2)]
    return Script(name, "\n".join(lines) + "\n", tuple(origin))


def names() -> list[str]:
    """Return the names of all scripts, sorted."""
    return sorted(path.stem for path in folder().glob("*.lua") if not path.name.startswith("_"))


def digest() -> str:
    """Return a short digest of all scripts, to check whether two clients run the same Lua."""
    shas = "".join(script(name).sha for name in names())
    return hashlib.sha1(shas.encode(), usedforsecurity=False).hexdigest()[:12]
