"""Per-minute throughput and latency, computed from the event history.

Events never change, so totals are cached and each query reads only new events. A minute with too many unread events
is estimated from a sample until later queries have caught up.
"""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Hashable
from itertools import pairwise
from typing import TypedDict

from cachetools import LRUCache

from shampoo_queue.contract.errors import Denied
from shampoo_queue.operations.queries import Scope, clamp, run_query
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.storage.commands import Operation

_MINUTE_MS = 60_000
_BATCH_SIZE = 500  # The most events that event_count reads.
_SAMPLE_SIZE = 2 * _BATCH_SIZE
_TOTALS = ("events", "created", "claimed", "completed", "failed", "waits", "wait_ms", "runs", "run_ms")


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


# Maps a minute to the ID of its first uncounted event and the totals so far. Shared by all profiles in the process.
_cache: LRUCache[Hashable, tuple[int, Counter[str]]] = LRUCache(maxsize=4_096)
_cache_lock = threading.Lock()


def read_rates(scope: Scope, *, minutes: int = 60, catch_up_calls: int = 60) -> Operation[list[MinuteRates]]:
    """Return the activity of the last ``minutes`` minutes (1..60), oldest first. The last is still in progress.

    Event IDs span all projects, so the list is empty for a narrower scope.
    ``catch_up_calls`` limits the script calls used to count minutes with over 1,000 unread events exactly.
    """
    now, profile_key, end, starts = yield from run_query(scope, "queue_rates", str(clamp("minutes", minutes, 60)))
    rows: list[MinuteRates] = []
    # Newest first, so the catch-up budget goes to the minutes that stay in the window longest.
    for age, (start, fingerprint) in enumerate(reversed(starts)):
        minute = int(now) // _MINUTE_MS - age
        # The first event's fingerprint separates same-named profiles on different servers.
        key = (profile_key, minute, start, fingerprint)
        start, end = int(start), int(end)
        position, totals = _get_cached(key, start, end)
        stop = end
        if end - position > _SAMPLE_SIZE:
            calls = min(catch_up_calls, math.ceil((end - position) / _BATCH_SIZE))
            catch_up_calls -= calls
            stop = min(end, position + calls * _BATCH_SIZE)
        totals = yield from _count(scope, key, totals, [*range(position, stop, _BATCH_SIZE), stop])
        if stop < end:  # Not caught up yet, so sample each half of the minute.
            position, totals = _get_cached((key, end), start, end)
            if position < end:
                totals = yield from _count(scope, (key, end), totals, [start, (start + end) // 2, end])
        rows.append(_extrapolate(minute, end - start, totals))
        end = start
    return rows[::-1]


def _get_cached(key: Hashable, start: int, end: int) -> tuple[int, Counter[str]]:
    with _cache_lock:
        cached = _cache.get(key)
    return cached if cached and cached[0] <= end else (start, Counter())  # A minute shrinks if the clock goes back.


def _count(scope: Scope, key: Hashable, totals: Counter[str], bounds: list[int]) -> Operation[Counter[str]]:
    """Add the events between each pair of ``bounds`` to the totals, and cache the sum. A long range is sampled."""
    for start, end in pairwise(bounds):  # Not pipelined, so that other clients can run in between.
        sums = yield from run_query(scope, "event_count", str(start), str(end))
        if not sums:
            raise Denied("the grant for all projects was revoked during the query")
        totals = totals + Counter(dict(zip(_TOTALS, sums, strict=True)))
    with _cache_lock:
        _cache[key] = bounds[-1], totals
    return totals


def _extrapolate(minute: int, events: int, totals: Counter[str]) -> MinuteRates:
    """Scale sampled totals up to the minute's actual number of events."""
    scale = events / totals["events"] if totals["events"] else 0.0
    return MinuteRates(
        at=format_timestamp(minute * _MINUTE_MS),
        events=events,
        sampled=totals["events"],
        created=totals["created"] * scale,
        claimed=totals["claimed"] * scale,
        completed=totals["completed"] * scale,
        failed=totals["failed"] * scale,
        wait_ms=totals["wait_ms"] / totals["waits"] if totals["waits"] else None,
        run_ms=totals["run_ms"] / totals["runs"] if totals["runs"] else None,
    )
