"""Throughput and latency, computed from the event history so that they cover every executor.

`read_rates` reports by minute. Events never change, so it caches its sums and reads only new events. A minute with too
many unread events is estimated from a sample until later queries have caught up. The totals by kind are kept in Redis.
"""

from __future__ import annotations

import json
import math
import threading
from collections import Counter
from collections.abc import Hashable
from itertools import pairwise
from typing import NamedTuple, TypedDict

from cachetools import LRUCache

from shampoo_queue.contract.errors import Denied
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.queries import Scope, clamp, run_query
from shampoo_queue.storage.codec import decode_hash, decode_int, format_timestamp
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key

_MINUTE_MS = 60_000
_BATCH_SIZE = 500  # The most events that event_count reads.
_SAMPLE_SIZE = 2 * _BATCH_SIZE
_TOTALS = ("events", "created", "claimed", "completed", "failed", "waits", "wait_ms", "runs", "run_ms")

OUTCOMES = ("completed", "failed", "released", "expired", "deferred", "cancelled")
BUCKETS_MS = (5, 25, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000, 3_600_000)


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


class JobTotals(NamedTuple):
    """Each kind's totals, named as in ``metrics_update.lua``, and the time up to which they are complete."""

    kinds: dict[str, Counter[str]]
    counted_until_ms: int


def update_totals(operator: Operator) -> Operation[None]:
    """Count all new events, in short steps."""
    more = True
    while more:
        _, more = yield from run_query(operator, "metrics_update", *map(str, BUCKETS_MS))


def read_totals(profile: str) -> Operation[JobTotals]:
    """Return the totals of the events counted so far."""
    fields = decode_hash((yield Command(("HGETALL", build_key(profile, "metrics")))))
    kinds = {
        field.removeprefix("kind:"): Counter(json.loads(totals))
        for field, totals in fields.items()
        if field.startswith("kind:")
    }
    return JobTotals(kinds, decode_int(fields.get("counted_until", "")))
