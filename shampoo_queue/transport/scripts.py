"""Find the Lua files, compose each with the pieces its head names, and address it by its digest.

A composed script is: the ``#!lua`` line of the move, the limits and key functions that its text uses, the shared
pieces named in its head (in a fixed order), and the move itself. Pieces include nothing.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

from shampoo_queue.contract import limit
from shampoo_queue.storage import keys

# The order in which pieces stand in a composed script; a piece may use those before it.
PIECES = (
    "clock",
    "call",
    "operator",
    "profile",
    "unpaused",
    "token",
    "caller",
    "replay",
    "feed",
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
    "sight",
    "visible",
    "shown",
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
# The numbers that a script may name, each given to those whose text does.
NUMBERS_IN_LUA = {**{lua: limit(of) for lua, of in _LIMITS_IN_LUA.items()}, "SCHEMA": keys.SCHEMA}

# Profiles whose scripts this process loads from another folder. Tests use it to substitute the clock.
folder_overrides: dict[str, Path | None] = {}

_PIECES_LINE = re.compile(r"^-- Pieces: +(.+(?:\n-- {10}.+)*)$", re.MULTILINE)


@dataclass(frozen=True)
class Script:
    """One move as the server sees it. ``origin`` tells, for each line, the file and line it came from."""

    name: str
    text: str
    origin: tuple[tuple[str, int], ...]

    @cached_property
    def sha(self) -> str:
        return hashlib.sha1(self.text.encode(), usedforsecurity=False).hexdigest()

    @cached_property
    def plain(self) -> Script:
        """The same script without its ``#!lua`` line, for the in-memory engine, which takes none."""
        return Script(self.name, "--" + self.text, self.origin)

    @cached_property
    def writes(self) -> bool:
        """Whether the script lacks the ``no-writes`` flag."""
        return "no-writes" not in self.text.partition("\n")[0]

    def locate(self, message: str) -> str:
        """Name the file and line behind a server's ``user_script:N``, or say only the move."""
        found = re.search(r"user_script:(\d+)", message)
        if found and 0 < int(found[1]) <= len(self.origin):
            file, line = self.origin[int(found[1]) - 1]
            return f"{file}:{line}"
        return f"{self.name}.lua"


def folder() -> Path:
    """Give the folder of the Lua files: beside the package in a checkout, inside it in a wheel."""
    inside = Path(__file__).parents[1] / "lua"
    return inside if inside.is_dir() else Path(__file__).parents[2] / "lua"


@cache
def script(name: str, source: Path | None = None) -> Script:
    """Compose one move from its file and the pieces its head names."""
    source = source or folder()
    body = (source / f"{name}.lua").read_text("utf-8")
    found = _PIECES_LINE.search(body)
    named = re.findall(r"\w+", found[1]) if found else []
    pieces = {piece: (source / f"_{piece}.lua").read_text("utf-8") for piece in PIECES if piece in named}
    whole = "\n".join((*pieces.values(), body))
    shebang, _, rest = body.partition("\n")
    limits = "".join(f"local {lua} = {number}\n" for lua, number in NUMBERS_IN_LUA.items() if lua in whole)
    parts = [
        ("keys.py", limits + keys.lua_functions(whole)),
        *((f"_{piece}.lua", text) for piece, text in pieces.items()),
    ]
    lines, origin = [shebang], [(f"{name}.lua", 1)]
    for file, text in parts:
        lines += text.splitlines()
        origin += [(file, n) for n in range(1, len(text.splitlines()) + 1)]
    lines += rest.splitlines()
    origin += [(f"{name}.lua", n) for n in range(2, len(rest.splitlines()) + 2)]
    return Script(name, "\n".join(lines) + "\n", tuple(origin))


def names() -> list[str]:
    """List every move, by file name."""
    return sorted(path.stem for path in folder().glob("*.lua") if not path.name.startswith("_"))


def digest() -> str:
    """Return a short digest of all scripts, to check whether two clients run the same Lua."""
    shas = "".join(script(name).sha for name in names())
    return hashlib.sha1(shas.encode(), usedforsecurity=False).hexdigest()[:12]
