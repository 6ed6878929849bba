"""Compute SVG geometry for the overview's charts from per-minute statistics, oldest first."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Any

WIDTH, HEIGHT = 600, 120  # viewBox units
_MINUTES_PER_ROW = 5
_COUNTERS = ("created", "claimed", "completed", "failed")
_SAMPLE_COUNTERS = {"wait_ms": ("claimed",), "run_ms": ("completed", "failed")}  # the events behind each duration
_AXIS_STEPS = (10, 12, 15, 20, 25, 30, 40, 50, 60, 80, 100)

Minutes = Sequence[Mapping[str, Any]]


class Summary:
    """The job counts and mean durations of some minutes. ``exact`` is false if events were sampled."""

    def __init__(self, minutes: Minutes) -> None:
        self.totals = {name: sum(minute[name] for minute in minutes) for name in _COUNTERS}
        self.means = {field: _average(minutes, field) for field in _SAMPLE_COUNTERS}
        self.exact = all(minute["sampled"] == minute["events"] for minute in minutes)


class ThroughputChart(Summary):
    """A polyline for ``created`` jobs, and SVG paths for bars of ``failed`` jobs stacked on ``completed`` ones."""

    def __init__(self, minutes: Minutes) -> None:
        super().__init__(minutes)
        self.empty = not any(self.totals.values())
        self.axis_max = _choose_axis_max([max(each["created"], each["completed"] + each["failed"]) for each in minutes])
        self.created = "".join(_plot_lines(minutes, "created", self.axis_max))
        self.completed = self.failed = ""
        for index, minute in enumerate(minutes):
            left, right = index * WIDTH // len(minutes) + 1, (index + 1) * WIDTH // len(minutes) - 1
            completed, failed = (minute[name] / self.axis_max * HEIGHT for name in ("completed", "failed"))
            self.completed += f"M{left} {HEIGHT}H{right}v-{completed:.1f}H{left}z"
            self.failed += f"M{left} {HEIGHT - completed:.1f}H{right}v-{failed:.1f}H{left}z"


class DurationChart:
    """Polylines of the mean ``wait_ms`` or ``run_ms`` per minute."""

    def __init__(self, minutes: Minutes, field: str) -> None:
        values = [minute[field] for minute in minutes if minute[field] is not None]
        self.empty = not values
        self.axis_max_ms = _choose_axis_max(values)
        self.last_ms = values[-1] if values else None
        self.mean_ms = _average(minutes, field)
        self.lines = list(_plot_lines(minutes, field, self.axis_max_ms))


def tabulate(minutes: Minutes) -> dict[str, Summary]:
    """Return the charts' data as table rows of five minutes each, by start time."""
    starts = range(0, len(minutes), _MINUTES_PER_ROW)
    return {minutes[start]["at"]: Summary(minutes[start : start + _MINUTES_PER_ROW]) for start in starts}


def _average(minutes: Minutes, field: str) -> float | None:
    """Average a duration over minutes, weighted by the number of jobs in each."""
    measured = [minute for minute in minutes if minute[field] is not None]
    weights = [sum(minute[name] for name in _SAMPLE_COUNTERS[field]) or 1 for minute in measured]
    return fmean([minute[field] for minute in measured], weights) if measured else None


def _plot_lines(minutes: Minutes, field: str, axis_max: int) -> Iterator[str]:
    """Yield the points of a polyline for each run of minutes that have data."""
    for has_data, run in groupby(enumerate(minutes), lambda item: item[1][field] is not None):
        if has_data:
            points = [(index + 0.5, minute[field] / axis_max) for index, minute in run]
            if len(points) == 1:  # a single point would be invisible, so widen it to a dash
                points = [(x + offset, y) for x, y in points for offset in (-0.5, 0.5)]
            yield " ".join(f"{x / len(minutes) * WIDTH:.1f},{(1 - y) * HEIGHT:.1f}" for x, y in points)


def _choose_axis_max(values: list[float]) -> int:
    """Return the smallest round number that no value exceeds."""
    peak = max([1, *values])
    if peak <= 10:
        return math.ceil(peak)
    scale: int = 10 ** int(math.log10(peak) - 1)
    return next(step * scale for step in _AXIS_STEPS if step * scale >= peak)
