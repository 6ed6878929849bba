"""Read throughput and latency, which the scripts count as jobs change state, and so for every executor.

`read_rates` reads the buckets of ``throughput.lua``, `read_kind_rates` those of ``kind_rates.lua``, and `read_totals`
the totals of ``metrics.lua``.
"""

import math
from collections import Counter, defaultdict
from typing import Literal, TypedDict

from shampoo_queue.contract import limit
from shampoo_queue.operations.calls.arguments import check_name
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import decode_int, decode_text, format_timestamp
from shampoo_queue.storage.protocol import Operation

Window = Literal["hour", "day"]

OUTCOMES = ("completed", "failed", "released", "expired", "deferred", "cancelled")
JOB_COUNTERS = ("created", "claimed", "completed", "failed", "retried")  # fields of a `Bucket`
BUCKETS_MS = (5, 25, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000, 3_600_000)

MAX_NAMED_KINDS = 100
"""How many kinds `read_totals` lists by name. Kinds that appeared later are added up as ``other``."""

# For each window: the time unit of a bucket, a bucket's length in milliseconds, and the number of buckets.
_WINDOWS = {"hour": ("minute", 60_000, 60), "day": ("hour", 3_600_000, 24)}
_KIND_WINDOWS = {"hour": (300_000, 12), "day": (3_600_000, 24)}
_ROW_COUNTERS = (
    *("created", "claimed", "completed", "failed", "cancelled", "completed_untimed"),
    *("claimed_ms", "completed_ms", "failed_ms", "retried", "released", "released_ms"),
)


class Bucket(TypedDict):
    """Activity in the period that starts at ``at``. ``failed`` includes the ``cancelled`` jobs.

    ``retried`` counts the failed attempts that did not fail their job: it was released, or its lease expired.

    ``wait_ms`` is the mean time from claimable to claimed. ``run_ms`` is the mean time of the ``runs``: the attempts
    that their owners completed, failed or released. When an attempt with an expired lease ended is not known.
    """

    at: str
    created: int
    claimed: int
    completed: int
    failed: int
    cancelled: int
    retried: int
    runs: int
    wait_ms: float | None
    run_ms: float | None


def read_rates(scope: Scope, window: Window = "hour") -> Operation[list[Bucket]]:
    """Return the activity in the scope's projects: the last hour by minute, or the last day by hour.

    The oldest bucket comes first, and the last is still in progress.
    """
    period, period_ms, length = _WINDOWS[window]
    sums: dict[int, Counter[str]] = defaultdict(Counter)
    cursor = b""
    while True:
        now, cursor, rows = yield from run_query(scope, "queue_rates", period, cursor.decode())
        for row in rows:
            _add_row(sums, row)
        if not cursor:
            break
    return _build_buckets(sums, int(now), period_ms, length)


def read_kind_rates(scope: Scope, window: Window = "hour", kind: str = "") -> Operation[dict[str, list[Bucket]]]:
    """Like `read_rates`, but by kind: for ``kind`` if it is given, or else for every kind that was active.

    The last hour has buckets of five minutes.
    """
    sums: dict[str, dict[int, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    if kind:
        sums[check_name("kind", kind, max_length=limit("kind"))] = defaultdict(Counter)
    cursor = ""
    while True:
        now, next_index, rows = yield from run_query(scope, "kind_rates", window, kind, cursor)
        for name, row in zip(rows[::2], rows[1::2], strict=True):
            _add_row(sums[decode_text(name)], row)
        if not next_index:
            break
        cursor = str(next_index)
    return {name: _build_buckets(by_index, int(now), *_KIND_WINDOWS[window]) for name, by_index in sums.items()}


def _add_row(sums: dict[int, Counter[str]], row: bytes) -> None:
    index, _, values = decode_text(row).partition(" ")
    counters = zip(_ROW_COUNTERS, map(decode_int, values.split()), strict=False)
    sums[decode_int(index)].update(dict(counters))


def _build_buckets(sums: dict[int, Counter[str]], now_ms: int, period_ms: int, length: int) -> list[Bucket]:
    current = now_ms // period_ms
    return [_build_bucket(index * period_ms, sums[index]) for index in range(current - length + 1, current + 1)]


def _build_bucket(start_ms: int, sums: Counter[str]) -> Bucket:
    runs = sums["completed"] + sums["failed"] + sums["released"]
    return Bucket(
        at=format_timestamp(start_ms),
        created=sums["created"],
        claimed=sums["claimed"],
        completed=sums["completed"] + sums["completed_untimed"],
        failed=sums["failed"] + sums["cancelled"],
        cancelled=sums["cancelled"],
        retried=sums["retried"],
        runs=runs,
        wait_ms=sums["claimed_ms"] / sums["claimed"] if sums["claimed"] else None,
        run_ms=(sums["completed_ms"] + sums["failed_ms"] + sums["released_ms"]) / runs if runs else None,
    )


def read_totals(operator: Operator) -> Operation[dict[str, Counter[str]]]:
    """Return each kind's totals, named ``<outcome>``, ``<histogram> <upper bound>`` and ``<histogram> sum``.

    The first `MAX_NAMED_KINDS` kinds to appear are listed by name, and the rest as ``other``. That order is fixed, so
    no kind moves into or out of ``other``, and no total ever falls.
    """
    stored = yield from run_query(operator, "metric_totals")
    by_kind: dict[str, Counter[str]] = defaultdict(Counter)
    order: dict[str, int] = {}
    for field, value in zip(stored[::2], stored[1::2], strict=True):
        series, _, rest = decode_text(field).partition(" ")
        bucket, _, kind = rest.partition(" ")
        amount = decode_int(value)
        if series == "order":
            order[kind] = amount
            continue
        histogram = "wait" if series == "wait" else "run"
        if bucket != "-":
            by_kind[kind][f"{histogram} {bucket}"] += amount
        if bucket != "sum" and series in OUTCOMES:
            by_kind[kind][series] += amount
    totals: dict[str, Counter[str]] = defaultdict(Counter)
    for rank, kind in enumerate(sorted(by_kind, key=lambda kind: order.get(kind, math.inf))):
        totals[kind if rank < MAX_NAMED_KINDS else "other"].update(by_kind[kind])
    return dict(totals)
