"""Detect that a failover or a restore lost events that this client had seen.

Each new or reconnected connection is checked before its first write. Events are numbered consecutively, so a lower
number than before proves a rollback, and so does a different event under a known number. The client learns the newest
number from these checks and from durability checks; it cannot notice the loss of later events.
"""

import os
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from shampoo_queue.contract.errors import ACL_ADVICE
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_server
from shampoo_queue.transport.retry import error_code
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

RoundTrip = Callable[[list[tuple[str, ...]]], Awaitable[list[Any]]]

_lock = threading.RLock()
# A child must not inherit the lock while another thread holds it.
os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


@dataclass(frozen=True, slots=True)
class Rollback:
    """A loss of acknowledged events.

    Attributes:
        profile: The profile that lost them.
        seen: The newest event number that this client had seen.
        found: The newest event number on the server.
        lost: The difference, a lower bound on the loss. None if new events have reused all the numbers.
        epoch_before: The server's replication ID before the loss; empty where INFO is denied.
        epoch_after: Its replication ID afterwards.
        noticed_at: This machine's Unix time, in seconds.
    """

    profile: str
    seen: int
    found: int
    lost: int | None
    epoch_before: str
    epoch_after: str
    noticed_at: float


class Position(NamedTuple):
    """The number and fields of the newest event seen. ``generation`` counts earlier rollbacks."""

    sequence: int = 0
    entry_fields: list[bytes] | None = None
    epoch: str = ""
    generation: int = 0


class RollbackDetector:
    """Track a profile's position in its history. Safe to share between threads, event loops and forks."""

    def __init__(self, profile: str, enabled: bool) -> None:
        self.rollbacks: list[Rollback] = []
        self.position = Position()
        self._history = keys.build_key(profile, "history")
        # Reads the newest event. Trimming keeps that event, so trimming is never mistaken for a rollback.
        self.read_newest: tuple[str, ...] = ("XREVRANGE", self._history, "+", "-", "COUNT", "1")
        self._profile = profile
        self._enabled = enabled
        self._checked: weakref.WeakSet[Any] = weakref.WeakSet()

    def needs_check(self, connection: Any) -> bool:
        """Return whether a connection has not been checked since it last connected."""
        return self._enabled and connection not in self._checked

    async def check(self, connection: Any, round_trip: RoundTrip) -> None:
        """Check a connection. An inconclusive check is repeated before its next write."""
        # Note the position before sending the commands. Another thread or task may advance `self.position` while the
        # replies are in transit, and comparing them with that newer position could report a false rollback.
        known = self.position
        entry_id = f"0-{known.sequence}"
        newest_entry, known_entry, info, hello = await round_trip(
            [self.read_newest, ("XRANGE", self._history, entry_id, entry_id), ("INFO", "replication"), ("HELLO",)]
        )
        errors = [reply for reply in (newest_entry, known_entry) if isinstance(reply, Exception)]
        if errors:
            if "NOPERM" in map(error_code, errors):
                self._enabled = False
                reason = f"this Redis user lacks a permission; {ACL_ADVICE}"
                log.warning("profile %s: rollback detection is off: %s", self._profile, reason)
            return
        replication = decode_server(info, hello)
        # Do not check a replica, because replication lag would look like a rollback.
        if replication.get("role") in ("slave", "replica"):
            return
        self._checked.add(connection)
        connection.register_connect_callback(self._forget)

        current = Position(*_decode_entry(newest_entry), replication.get("master_replid", ""), known.generation)
        _, fields = _decode_entry(known_entry)
        # Do not count a missing entry as rewritten, because it may just have been trimmed from the stream.
        rewritten = fields is not None and fields != known.entry_fields
        with _lock:
            if self.position.generation != known.generation:
                return  # a concurrent check has reported this rollback
            if current.sequence >= known.sequence and not rewritten:
                if current.sequence >= self.position.sequence:
                    self.position = current
                return
            self.position = current._replace(generation=known.generation + 1)
        lost = known.sequence - current.sequence if current.sequence < known.sequence else None
        loss = Rollback(self._profile, known.sequence, current.sequence, lost, known.epoch, current.epoch, time.time())
        self.rollbacks.append(loss)
        log.warning("rollback detected: acknowledged data is gone after a failover, restore or restart: %s", loss)

    def advance(self, known: Position, reply: Any) -> None:
        """Record the reply to `read_newest`. ``known`` is the position before that command was sent."""
        sequence, fields = _decode_entry(reply)
        with _lock:
            if self.position.generation == known.generation and sequence > self.position.sequence:
                self.position = self.position._replace(sequence=sequence, entry_fields=fields)

    def _forget(self, connection: Any) -> None:
        self._checked.discard(connection)


def _decode_entry(reply: Any) -> tuple[int, list[bytes] | None]:
    """Return the number and fields of the only entry in a stream range, or 0 and None if there is none."""
    if not reply or isinstance(reply, Exception):
        return 0, None
    ((entry_id, fields),) = reply
    return int(entry_id.partition(b"-")[2]), fields
