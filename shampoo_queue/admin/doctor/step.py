"""What every step of the walk has: who asks, what is remembered, how keys are scanned, and how drifts are told."""

from __future__ import annotations

from typing import Any

from shampoo_queue.admin.doctor.holding import EDGES, edges
from shampoo_queue.admin.doctor.looking import (
    ANOTHER_TYPE,
    LOOKS_TOGETHER,
    Check,
    Drift,
    Judged,
    judge,
    look_at,
    mend,
    readable,
)
from shampoo_queue.admin.doctor.names import is_number, key
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation

TYPES = ("hash", "zset", "string", "stream", "list", "set")
SCANNED = 300
_MOST_KNOWN = 1_000
# What a walk that pruning or trimming has overtaken may name although it is not there.
OVERTAKEN = frozenset(("events_missing", "event_altered", "untold_entry", "entry_lost", "off_its_events"))
Cursor = dict[str, Any]


class Stepping:
    """One step of a walk; ``cursor`` is what the walk remembers from step to step."""

    def __init__(self, operator: Operator, profile: str, cursor: Cursor, repair: bool) -> None:
        self._operator, self._profile, self._repair = operator, profile, repair
        self.cursor = cursor
        self.drifts: list[Drift] = []
        self.looked = 0
        self.unjudged = 0

    def _judge(self, checks: list[Check]) -> Operation[list[Judged]]:
        judged = yield from judge(self._operator, checks)
        yield from self._tell(judged)
        return judged

    def _tell(self, judged: list[Judged]) -> Operation[None]:
        found = [one for one in judged if one.drifts]
        if any(drift.code in OVERTAKEN for one in found for drift in one.drifts):
            yield from self._spare(found)
        if self._repair and found:
            self.drifts += yield from mend(self._operator, found)
        else:
            self.drifts += [drift for one in found for drift in one.drifts]

    def _spare(self, found: list[Judged]) -> Operation[None]:
        """Leave out what pruning or trimming since the walk began may have made; bind the mends of the rest to that."""
        now, began = (yield from edges(self._operator)), self.cursor["edges"]
        for one in found:
            spared = [drift for drift in one.drifts if drift.code not in OVERTAKEN]
            if now != began:
                self.unjudged += len(one.drifts) - len(spared)
                one.drifts = spared
            elif len(spared) < len(one.drifts):
                one.looks, one.shown = [*one.looks, EDGES], [*one.shown, began]

    def _profile_key(self, name: str) -> str:
        return keys.prefix(self._profile) + name

    def _scan(self) -> Operation[list[str]]:
        """Give the next keys of the type at hand, after the profile's prefix; move on to the next type at the end."""
        start = keys.prefix(self._profile)
        glob = "".join(f"\\{c}" if c in "*?[]^\\" else c for c in start) + "*"
        kind = TYPES[self.cursor["type"]]
        command = ("SCAN", self.cursor["scan"], "MATCH", glob, "COUNT", str(SCANNED), "TYPE", kind)
        scan, found = yield Command(command)
        self.cursor["scan"] = decode_text(scan)
        if self.cursor["scan"] == "0":
            self.cursor["type"] += 1
        self.looked += len(found)
        return sorted({readable(name)[len(start) :] for name in found})

    def _more(self) -> bool:
        return bool(self.cursor["type"] < len(TYPES))

    def _looks(self, looks: list[Any]) -> Operation[list[Any]]:
        shown = []
        for n in range(0, len(looks), LOOKS_TOGETHER):
            shown += yield from look_at(self._operator, looks[n : n + LOOKS_TOGETHER])
        return shown

    def _also(self, what: str, name: str) -> None:
        known = self.cursor["known"].setdefault(what, [])
        if name not in known[-50:] and len(known) < _MOST_KNOWN and name not in known:
            known.append(name)

    def _is_of(self, schema: int) -> Operation[bool]:
        """Tell whether the profile is of a schema or a later one."""
        (shown,) = yield from look_at(self._operator, [("HMGET", key("profile"), "schema")])
        return shown != ANOTHER_TYPE and is_number(shown[0]) and int(shown[0]) >= schema


def members(reply: Any) -> list[str]:
    """Give the members or fields of one reply of ZSCAN or HSCAN, in any version of the protocol."""
    if isinstance(reply, dict):
        return [readable(member) for member in reply]
    if reply and isinstance(reply[0], list):
        return [readable(pair[0]) for pair in reply]
    return [readable(member) for member in reply[::2]]
