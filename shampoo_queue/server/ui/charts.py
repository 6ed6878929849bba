"""Compute SVG geometry for charts from the buckets of `read_rates` or `read_kind_rates`, oldest first."""

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Any

from shampoo_queue.operations.reports.rates import JOB_COUNTERS

# In viewBox units.
WIDTH = 600
HEIGHT = 120
OUTCOMES = ("completed", "retried", "failed")  # the order of a stacked bar's segments, from the bottom up
_TABLE_ROWS = 12
# Maps each mean duration of a bucket to the field that counts the jobs measured. An average over several buckets is
# weighted by that count.
_WEIGHTS = {"wait_ms": "claimed", "run_ms": "runs"}
# The top of a duration axis is a round number of milliseconds, minutes or hours: for example 20 minutes, rather than
# 1,000 seconds.
_UNITS_MS = (1, 60_000, 3_600_000)
_AXIS_STEPS = (10, 12, 15, 20, 25, 30, 40, 50, 60, 80, 100)
# The length of one bucket in words, keyed by the window and its number of buckets.
_PERIODS = {("hour", 60): "minute", ("hour", 12): "5 minutes", ("day", 24): "hour"}

Buckets = Sequence[Mapping[str, Any]]


class Summary:
    """The job counts and mean durations of some buckets."""

    def __init__(self, buckets: Buckets) -> None:
        self.totals = {name: sum(bucket[name] for bucket in buckets) for name in JOB_COUNTERS}
        self.means = {field: _average(buckets, field) for field in _WEIGHTS}
        failed_attempts = self.totals["failed"] + self.totals["retried"] - sum(each["cancelled"] for each in buckets)
        attempts = failed_attempts + self.totals["completed"]
        self.failure_rate = failed_attempts / attempts if attempts else None


class ThroughputChart(Summary):
    """A polyline for ``created`` jobs, and SVG paths for the stacked ``bars`` of `OUTCOMES`."""

    def __init__(self, buckets: Buckets) -> None:
        super().__init__(buckets)
        self.empty = not any(self.totals.values())
        created = [bucket["created"] for bucket in buckets]
        finished = [sum(bucket[name] for name in OUTCOMES) for bucket in buckets]
        self.axis_max = _choose_axis_max(created + finished)
        self.created = "".join(_plot_lines(buckets, "created", self.axis_max))
        self.bars = dict.fromkeys(OUTCOMES, "")
        for index, bucket in enumerate(buckets):
            left = index * WIDTH // len(buckets) + 1
            right = (index + 1) * WIDTH // len(buckets) - 1
            bottom: float = HEIGHT
            for name in OUTCOMES:
                height = bucket[name] / self.axis_max * HEIGHT
                self.bars[name] += f"M{left} {bottom:.1f}H{right}v-{height:.1f}H{left}z"
                bottom -= height


class DurationChart:
    """Polylines of the mean ``wait_ms`` or ``run_ms`` per bucket."""

    def __init__(self, buckets: Buckets, field: str) -> None:
        values = [bucket[field] for bucket in buckets if bucket[field] is not None]
        self.empty = not values
        unit_ms = max(unit for unit in _UNITS_MS if unit <= max([1, *values]))
        self.axis_max_ms = unit_ms * _choose_axis_max([value / unit_ms for value in values])
        self.last_ms = values[-1] if values else None
        self.mean_ms = _average(buckets, field)
        self.lines = list(_plot_lines(buckets, field, self.axis_max_ms))


class Activity:
    """All that `_charts.html` shows for a window."""

    def __init__(self, buckets: Buckets, window: str) -> None:
        self.window = window
        self.period = _PERIODS[window, len(buckets)]
        self.throughput = ThroughputChart(buckets)
        self.wait_times = DurationChart(buckets, "wait_ms")
        self.run_times = DurationChart(buckets, "run_ms")
        self.rows = tabulate(buckets)


def tabulate(buckets: Buckets) -> dict[str, Summary]:
    """Return the charts' data as a few table rows, by start time."""
    size = max(1, len(buckets) // _TABLE_ROWS)
    return {buckets[start]["at"]: Summary(buckets[start : start + size]) for start in range(0, len(buckets), size)}


def _average(buckets: Buckets, field: str) -> float | None:
    """Average a duration over buckets, weighted by the number of jobs in each."""
    measured = [bucket for bucket in buckets if bucket[field] is not None]
    if not measured:
        return None
    weights = [bucket[_WEIGHTS[field]] for bucket in measured]
    return fmean([bucket[field] for bucket in measured], weights)


def _plot_lines(buckets: Buckets, field: str, axis_max: int) -> Iterator[str]:
    """Yield the points of a polyline for each run of buckets that have data."""
    for has_data, run in groupby(enumerate(buckets), lambda item: item[1][field] is not None):
        if has_data:
            points = [(index + 0.5, bucket[field] / axis_max) for index, bucket in run]
            if len(points) == 1:  # a single point would be invisible, so widen it to a dash
                points = [(x + offset, y) for x, y in points for offset in (-0.5, 0.5)]
            yield " ".join(f"{x / len(buckets) * WIDTH:.1f},{(1 - y) * HEIGHT:.1f}" for x, y in points)


def _choose_axis_max(values: list[float]) -> int:
    """Return the smallest round number that no value exceeds."""
    peak = max([1, *values])
    if peak <= 10:
        return math.ceil(peak)
    scale: int = 10 ** int(math.log10(peak) - 1)
    return next(step * scale for step in _AXIS_STEPS if step * scale >= peak)
