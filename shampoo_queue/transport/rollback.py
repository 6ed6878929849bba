"""Notice that a queue went back: a failover or a restore lost events that this process had seen.

Events have consecutive numbers, so a queue that tells a smaller number than before went back. One that has grown again
meanwhile shows another event under a number that was seen. A look costs a few microseconds of the server; it travels
ahead of a write that goes anyway, once in `LOOK_SECONDS` and with the first write on a connection just made.
"""

from __future__ import annotations

import hashlib
import logging
import threading
import time
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from shampoo_queue.storage import keys
from shampoo_queue.transport.retry import error_word

log = logging.getLogger("shampoo_queue")

LOOK_SECONDS = 2.0

Spelled = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Rollback:
    """A queue that went back. ``seen`` is the newest event that was seen, ``found`` the newest that is there.

    ``lost`` counts the events in between; None when others have taken their numbers since. ``epoch_before`` and
    ``epoch_after`` are the replication ids of the servers, ``noticed_at`` is a time of this machine, in seconds.
    """

    profile: str
    seen: int
    found: int
    lost: int | None
    epoch_before: str
    epoch_after: str
    noticed_at: float


@dataclass(frozen=True, slots=True)
class Place:
    """How far a queue had come: the newest number seen, and one event with its digest; ``era`` counts rollbacks."""

    number: int = 0
    event: int = 0
    digest: str = ""
    epoch: str = ""
    era: int = 0


class Watch:
    """Keep the place that a profile's feed had reached. Safe to share between threads."""

    def __init__(self, profile: str) -> None:
        self.rollbacks: list[Rollback] = []
        self._profile = profile
        self._key, self._history = keys.build_key(profile, "profile"), keys.build_key(profile, "history")
        self._place = Place()
        self._newer = self._off = False
        self._due_at = 0.0
        self._changing = threading.Lock()
        self._met: weakref.WeakSet[Any] = weakref.WeakSet()

    @property
    def due(self) -> bool:
        """Whether it is time to look again."""
        return time.monotonic() >= self._due_at and not self._off

    def soon(self) -> None:
        """Look with the next write: something happened to a connection."""
        self._due_at = 0.0

    def rest(self) -> None:
        """Look no sooner than after the usual time."""
        self._due_at = time.monotonic() + LOOK_SECONDS

    def meet(self, connection: Any, look: bool = False) -> None:
        """Get to know a connection of redis-py: when it is made anew, the server behind it may be another.

        ``look`` asks for a look also where the connection is met for the first time, which is mostly one more of many.
        """
        if connection not in self._met:
            if look:
                self.soon()
            self._met.add(connection)
            connection.register_connect_callback(self._connected)

    def _connected(self, _connection: Any) -> None:
        self.soon()

    @property
    def place(self) -> Place:
        """What is known now; to be taken before the look is sent, which is then held against it."""
        return self._place

    def look(self, place: Place) -> list[Spelled]:
        """Spell a look. The time of the next one counts from here."""
        self.rest()
        return [
            ("HMGET", self._key, "seq", "schema"),
            ("XREVRANGE", self._history, "+", "-", "COUNT", "1"),
            ("XRANGE", self._history, f"{place.event}-0", f"{place.event}-0"),
            ("INFO", "replication"),
        ]

    def glance(self) -> Spelled:
        """Spell the short look behind a write whose safety is waited for: only the number."""
        return ("HMGET", self._key, "seq")

    def glanced(self, place: Place, reply: Any) -> None:
        """Take in the reply to a glance. A smaller number asks for a whole look."""
        number = number_in(reply, 0)
        if number < place.number:
            self.soon()
        with self._changing:
            if self._place.era == place.era and number > self._place.number:
                self._place = replace(self._place, number=number)

    def looked(self, place: Place, replies: Sequence[Any]) -> None:
        """Hold the replies to a look against what was known before it was sent."""
        profile, newest, seen, info = replies[:4]
        if refused := [reply for reply in replies[:4] if isinstance(reply, Exception)]:
            self._refused(refused)
            return
        self._read_schema(profile)
        event, digest = _event(newest)
        number = max(number_in(profile, 0), event)
        now = Place(number, event, digest, _facts(info).get("master_replid", ""), place.era)
        _, seen_digest = _event(seen)
        other = bool(place.digest and seen_digest and seen_digest != place.digest)
        with self._changing:
            if self._place.era != place.era:
                return  # another look has told of it
            back = number < place.number or other
            if back:
                self._place = replace(now, era=place.era + 1)
            elif number >= self._place.number:
                self._place = now
        if not back:
            return
        self._tell(place, now, None if number >= place.number else place.number - number)

    def _refused(self, refused: list[Exception]) -> None:
        if any(error_word(error) == "NOPERM" for error in refused):
            self._off = True
            log.warning(
                "profile %s: this Redis user may not look whether the queue went back, so nobody does", self._profile
            )
        else:
            self.soon()  # it loads, or has moved

    def _read_schema(self, reply: Any) -> None:
        """Say once that others have moved the profile on, to what this version does not know."""
        stored = number_in(reply, 1)
        if stored > keys.SCHEMA and not self._newer:
            self._newer = True
            log.warning(
                "profile %s has schema %d, newer than this version knows (%d): upgrade",
                self._profile,
                stored,
                keys.SCHEMA,
            )

    def _tell(self, before: Place, now: Place, lost: int | None) -> None:
        self.rollbacks.append(
            Rollback(self._profile, before.number, now.number, lost, before.epoch, now.epoch, time.time())
        )
        log.warning(
            "the queue went back: profile=%s seen=%d found=%d lost=%s epoch=%s before=%s "
            "(a failover or a restore lost events; what they told of is undone)",
            self._profile,
            before.number,
            now.number,
            "unknown" if lost is None else lost,
            now.epoch or "unknown",
            before.epoch or "unknown",
        )


def number_in(reply: Any, place: int) -> int:
    """Read a number out of HMGET's reply; 0 when it is not there, or edited beyond use."""
    digits = reply[place] if isinstance(reply, list) and len(reply) > place else None
    return int(digits) if isinstance(digits, bytes) and digits.isdigit() else 0


def _event(reply: Any) -> tuple[int, str]:
    """Read the first entry of a stream's range: its number, and a digest of all that it says."""
    if not isinstance(reply, list) or not reply:
        return 0, ""
    entry, fields = reply[0]
    told = b"".join(b"%d:%b," % (len(part), part) for part in fields)
    return int(entry.partition(b"-")[0]), hashlib.sha1(told, usedforsecurity=False).hexdigest()


def _facts(info: Any) -> Mapping[str, str]:
    text = info.decode("utf-8", "replace") if isinstance(info, bytes) else ""
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
