"""Spell and read the names of keys and of index entries as the scripts do."""

from __future__ import annotations

import re

from shampoo_queue.admin.doctor.looking import Shown
from shampoo_queue.storage import keys

_ANY = len(keys.prefix("p"))
SEQ = 13  # how an entry of an index begins: twelve digits of the job's seq and a colon

PASSING = ("replay", "waiting", "waiter", "wake", "watched", "maintenance")
"""Families whose keys expire by themselves. Losing one changes no state: an answer is not remembered, an idle caller
looks again in seconds, another process prunes. What they hold is therefore not held against anything."""


def key(family: str, *parts: str) -> str:
    """Spell a key after its profile's prefix."""
    return keys.build_key("p", family, *parts)[_ANY:]


def split(name: str) -> tuple[str, list[str]] | None:
    """Read a key after its profile's prefix: its family and its parts; None when it is in no table."""
    family, colon, rest = name.partition(":")
    found = keys.BY_NAME.get(family)
    if found is None or bool(colon) != bool(found.parts):
        return None
    parts = rest.split(":", len(found.parts) - 1) if found.parts else []
    if len(parts) != len(found.parts):
        return None
    return family, [*(unescaped(part) for part in parts[:-1]), *parts[-1:]]


def unescaped(part: str) -> str:
    return part.replace("%3A", ":").replace("%25", "%")


def entry(seq: str, name: str) -> str:
    """Spell an entry of `ready` and of the indexes above it."""
    return f"{int(seq):012d}:{name}"


def is_number(value: Shown) -> bool:
    """Tell whether a stored text is a whole number as the scripts write them."""
    return isinstance(value, str) and value.isascii() and value.isdigit() and len(value) < 19


def is_link(value: Shown) -> bool:
    """Tell whether a stored text is a digest as the links are."""
    return isinstance(value, str) and re.fullmatch("[0-9a-f]{40}", value) is not None


def score(shown: Shown) -> float | None:
    """Read a score; None where there is no entry."""
    return None if shown is None else float(shown)


def facts(shown: Shown) -> dict[str, str]:
    """Read a whole hash."""
    if not isinstance(shown, list):
        return {}
    return dict(zip(shown[::2], shown[1::2], strict=True))
