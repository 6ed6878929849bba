"""Totals of outcomes, queue wait and run time by kind. They come from the history, so they cover every executor."""

from __future__ import annotations

import json
from collections import Counter
from typing import NamedTuple

from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.queries import run_query
from shampoo_queue.storage.codec import decode_hash, decode_int
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key

OUTCOMES = ("completed", "failed", "released", "expired", "deferred", "cancelled")
BUCKETS_MS = (5, 25, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000, 3_600_000)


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
