"""Per-minute throughput and latency, computed from the event history.

Events never change, so totals are cached and each query reads only new events. A minute with too many unread events
is estimated from a sample until later queries have caught up.
"""

from __future__ import annotations

import threading
from collections.abc import Hashable
from dataclasses import dataclass
from typing import NamedTuple, TypedDict

from cachetools import LRUCache

from shampoo_queue.operations.queries import Scope, clamp, parse_time, run_query
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.storage.commands import Operation

_MINUTE_MS = 60_000
_BATCH_SIZE = 500  # The most events that event_count reads.
_SAMPLE_SIZE = 2 * _BATCH_SIZE


class MinuteRates(TypedDict):
    """Activity in the minute that starts at ``at``.

    ``events`` is exact. The other values are extrapolated from ``sampled`` events, so they are exact when the two are
    equal. ``wait_ms`` is the mean time from creation or release to claim, and ``run_ms`` from claim to completion.
    """

    at: str
    events: int
    sampled: int
    created: float
    claimed: float
    completed: float
    failed: float
    wait_ms: float | None
    run_ms: float | None


@dataclass(frozen=True, slots=True)
class Rates:
    """Recent minutes, oldest first; the last is still in progress.

    Event IDs span all projects, so for a narrower scope ``available`` is false and there are no minutes.
    """

    minutes: tuple[MinuteRates, ...]
    available: bool
    now: str


class _Totals(NamedTuple):
    """Sums over a range of events, in the order ``event_count`` returns them."""

    events: int = 0
    created: int = 0
    claimed: int = 0
    completed: int = 0
    failed: int = 0
    waits: int = 0
    wait_ms: int = 0
    runs: int = 0
    run_ms: int = 0

    def add(self, other: _Totals) -> _Totals:
        return _Totals(*map(sum, zip(self, other, strict=True)))


class _ScopeNarrowed(Exception):
    """The caller lost its wildcard grant during the query."""


# Maps a minute to the ID of its first uncounted event and the totals so far. Shared by all profiles in the process.
_cache: LRUCache[Hashable, tuple[int, _Totals]] = LRUCache(maxsize=4_096)
_cache_lock = threading.Lock()


def read_rates(scope: Scope, *, minutes: int = 60, catch_up_calls: int = 60) -> Operation[Rates]:
    """Return the activity of the last ``minutes`` minutes, clamped to 1..60.

    ``catch_up_calls`` limits the script calls used to count minutes with over 1,000 unread events exactly.
    """
    now, profile_key, end, starts = yield from run_query(scope, "queue_rates", str(clamp("minutes", minutes, 60)))
    counter = _EventCounter(scope, catch_up_calls)
    rows: list[MinuteRates] = []
    try:
        # Newest first, so the catch-up budget goes to the minutes that stay in the window longest.
        for age, (start, fingerprint) in enumerate(reversed(starts)):
            minute = int(now) // _MINUTE_MS - age
            # The first event's fingerprint separates same-named profiles on different servers.
            key = (profile_key, minute, start, fingerprint)
            totals = yield from counter.count(key, int(start), int(end), finished=age > 0)
            rows.append(_extrapolate(minute, int(end) - int(start), totals))
            end = start
    except _ScopeNarrowed:
        rows.clear()
    return Rates(tuple(reversed(rows)), bool(rows), parse_time(now))


class _EventCounter:
    """Counts events for one query. Calls are not pipelined, so other clients can run between them."""

    def __init__(self, scope: Scope, catch_up_calls: int) -> None:
        self._scope = scope
        self._catch_up_calls = catch_up_calls

    def count(self, key: Hashable, start: int, end: int, *, finished: bool) -> Operation[_Totals]:
        """Return the totals of the events in ``[start, end)``, continuing from those cached under ``key``.

        Falls back to a sample when the catch-up calls run out. The sample is cached only for a ``finished`` minute.
        """
        with _cache_lock:
            position, totals = _cache.get(key, (start, _Totals()))
        if position > end:  # The server's clock went backwards.
            position, totals = start, _Totals()
        catching_up = end - position > _SAMPLE_SIZE
        while position < end:
            if catching_up:
                if not self._catch_up_calls:
                    return (yield from self._sample((key, end), start, end, cache=finished))
                self._catch_up_calls -= 1
            batch_end = min(position + _BATCH_SIZE, end)
            totals = totals.add((yield from self._read(position, batch_end)))
            position = batch_end
            with _cache_lock:
                _cache[key] = position, totals
        return totals

    def _sample(self, key: Hashable, start: int, end: int, *, cache: bool) -> Operation[_Totals]:
        """Return the totals of a sample of the events in ``[start, end)``."""
        with _cache_lock:
            position, totals = _cache.get(key, (start, _Totals()))
        if position < end:
            middle = (start + end) // 2
            totals = yield from self._read(start, middle)
            totals = totals.add((yield from self._read(middle, end)))
            if cache:
                with _cache_lock:
                    _cache[key] = end, totals
        return totals

    def _read(self, start: int, end: int) -> Operation[_Totals]:
        """Return the totals of ``[start, end)`` from one script call, which samples a range over `_BATCH_SIZE`."""
        sums = yield from run_query(self._scope, "event_count", str(start), str(end))
        if not sums:
            raise _ScopeNarrowed
        return _Totals(*map(int, sums))


def _extrapolate(minute: int, events: int, totals: _Totals) -> MinuteRates:
    """Scale sampled totals up to the minute's actual number of events."""
    scale = events / totals.events if totals.events else 0.0
    return MinuteRates(
        at=format_timestamp(minute * _MINUTE_MS),
        events=events,
        sampled=totals.events,
        created=totals.created * scale,
        claimed=totals.claimed * scale,
        completed=totals.completed * scale,
        failed=totals.failed * scale,
        wait_ms=totals.wait_ms / totals.waits if totals.waits else None,
        run_ms=totals.run_ms / totals.runs if totals.runs else None,
    )
