"""Hold keys against each other at one instant, and mend what disagrees only while it still does.

A *check* is a generator without I/O: it yields looks at keys, is sent what they showed, and returns drifts. All looks
of one yield are taken at one instant, inside one script; what a check returns rests on its last yield alone, so a drift
was there, whatever moved before and after. A mend carries that last yield with it: the script takes it again and writes
only where it shows the very same.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from shampoo_queue.operations.arguments import creation_digest, is_unicode
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Operation, ScriptCall

# A command of the piece `inspect`, the key after the profile's prefix, and what else the command takes.
Look = tuple[str, ...]
# What a look shows: text, a number, None where there is nothing, or a list of these.
Shown = Any
# A command of `doctor_mend`, the key after the profile's prefix, and what else the command takes.
Write = tuple[str, ...]

ANOTHER_TYPE = "a key of another type"
LOOKS_TOGETHER = 300
PARTS_TOGETHER = 40
_WORDS_TOGETHER = 6_000
_SAID = 512


@dataclass(frozen=True, slots=True)
class Drift:
    """One disagreement: what kind of it, the key it is at, a sentence, and what became of it.

    ``mend`` says what mends it; empty when nothing here does, and ``beyond`` then says what an operator can do.
    ``mended`` says that it was mended just now.
    """

    code: str
    key: str
    says: str
    mend: str = ""
    beyond: str = ""
    mended: bool = False
    writes: tuple[Write, ...] = field(default=(), repr=False)


Check = Generator[list[Look], list[Shown], list[Drift]]


@dataclass(slots=True)
class Judged:
    """What one check came to: its drifts, with the looks that they rest on and what these showed."""

    drifts: list[Drift]
    looks: list[Look]
    shown: list[Shown]


def look_at(operator: Operator, looks: Sequence[Look]) -> Operation[list[Shown]]:
    """Take looks at one instant, at most a thousand."""
    if not looks:
        return []
    caller = (operator.operator, "", "", "", "", "")
    reply = yield ScriptCall("doctor_look", tuple(as_bytes(part) for part in (*caller, *_spelled(looks))))
    return [readable(shown) for shown in reply]


def judge(operator: Operator, checks: Iterable[Check]) -> Operation[list[Judged]]:
    """Run checks side by side to their ends; what each is sent after a yield was seen at one instant."""
    waiting = [(check, Judged([], [], [])) for check in checks]
    order = [judged for _, judged in waiting]
    asked: list[tuple[Check, Judged, list[Look]]] = []
    for check, judged in waiting:
        _step(check, judged, None, asked)
    while asked:
        together: list[tuple[Check, Judged, list[Look]]] = []
        size = 0
        while asked and (not together or size + len(asked[0][2]) <= LOOKS_TOGETHER):
            size += len(asked[0][2])
            together.append(asked.pop(0))
        shown = yield from look_at(operator, [look for _, _, looks in together for look in looks])
        for check, judged, looks in together:
            judged.looks, judged.shown = looks, shown[: len(looks)]
            shown = shown[len(looks) :]
            _step(check, judged, judged.shown, asked)
    return order


def _step(
    check: Check, judged: Judged, shown: list[Shown] | None, asked: list[tuple[Check, Judged, list[Look]]]
) -> None:
    try:
        looks = next(check) if shown is None else check.send(shown)
    except StopIteration as ended:
        judged.drifts = ended.value
    else:
        asked.append((check, judged, looks))


# Mending ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Part:
    """The mend of one check as `doctor_mend` reads it."""

    judged: Judged
    says: str
    spelled: tuple[str, ...]


def mend(operator: Operator, judged: Iterable[Judged]) -> Operation[list[Drift]]:
    """Mend what can be mended of checks; give every drift, saying which were mended.

    The drifts of one check are mended together or not at all: not at all when something has changed since.
    """
    told: list[Drift] = []
    parts: list[_Part] = []
    for one in judged:
        part = _part(one)
        if part is None:
            told += one.drifts
        else:
            parts.append(part)
    for together in _cut(parts):
        digits = yield from operator.run_script("doctor_mend", *(p for part in together for p in part.spelled))
        for part, digit in zip(together, decode_text(digits), strict=True):
            told += [replace(drift, mended=digit == "1" and bool(drift.writes)) for drift in part.judged.drifts]
    return told


def _part(judged: Judged) -> _Part | None:
    """Spell the mend of one check; None when it has none, or names bytes that are no UTF-8, which no event can tell."""
    drifts = [drift for drift in judged.drifts if drift.writes]
    writes = [write for drift in drifts for write in drift.writes]
    says = "; ".join(dict.fromkeys(f"{drift.key}: {drift.mend}" for drift in drifts))[:_SAID]
    spelled = [str(len(judged.looks)), *_spelled(judged.looks), digest(judged.shown), says]
    spelled += [str(len(writes)), *_spelled(writes)]
    try:
        "".join(spelled).encode()
    except UnicodeEncodeError:
        return None
    return _Part(judged, says, tuple(spelled)) if writes else None


def _cut(parts: list[_Part]) -> Iterable[list[_Part]]:
    """Cut parts into mends of bounded size, each with no more than its one event has room to say."""
    together: list[_Part] = []
    for part in parts:
        says = {other.says for other in (*together, part)}
        size = sum(len(other.spelled) for other in (*together, part))
        room = sum(len(what) + len("; (100 times)") for what in says)
        if together and (len(together) == PARTS_TOGETHER or size > _WORDS_TOGETHER or room > _SAID):
            yield together
            together = []
        together.append(part)
    if together:
        yield together


# Spelling -----------------------------------------------------------------------------------------------------


def _spelled(commands: Iterable[tuple[str, ...]]) -> list[str]:
    return [part for command in commands for part in (str(len(command) - 2), *command)]


def digest(shown: Sequence[Shown]) -> str:
    """Give the digest of what looks showed, as `doctor_mend` reckons it."""
    return hashlib.sha1(
        "".join(map(_flat, shown)).encode("utf-8", "surrogateescape"), usedforsecurity=False
    ).hexdigest()


def _flat(shown: Shown) -> str:
    if shown is None:
        return "-"
    if isinstance(shown, list):
        return f"[{''.join(map(_flat, shown))}]"
    size = len(shown.encode("utf-8", "surrogateescape"))
    return f"{size}:{shown},"


def readable(shown: Any) -> Shown:
    """Read a reply so that it can be spelled again byte for byte; numbers as text."""
    if shown is None or isinstance(shown, str):
        return shown
    if isinstance(shown, list):
        return [readable(part) for part in shown]
    return shown.decode("utf-8", "surrogateescape") if isinstance(shown, bytes) else str(shown)


def as_bytes(part: str) -> bytes:
    """Spell a text as it was read by `readable`."""
    return part.encode("utf-8", "surrogateescape")


def is_digest(digest: str | None, *facts: str) -> bool:
    """Tell whether an entry was created with these facts; with bytes that are no UTF-8 none was."""
    return is_unicode("".join(facts)) and creation_digest(*facts) == digest
