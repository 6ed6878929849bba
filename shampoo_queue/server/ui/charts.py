"""Compute SVG geometry for the overview's charts from per-minute statistics, oldest first."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Any, NamedTuple

from shampoo_queue.server.ui.filters import format_count, format_milliseconds

WIDTH, HEIGHT = 600, 120  # viewBox units
_MINUTES_PER_ROW = 5
_COUNTERS = ("created", "completed", "failed")
_SAMPLE_COUNTERS = {"wait_ms": ("claimed",), "run_ms": ("completed", "failed")}  # the events behind each duration
_AXIS_STEPS = (10, 12, 15, 20, 25, 30, 40, 50, 60, 80, 100)

Minutes = Sequence[Mapping[str, Any]]


class Bar(NamedTuple):
    """One minute's failed jobs stacked on its completed jobs."""

    x: float
    width: float
    completed_y: float
    completed_height: float
    failed_y: float
    failed_height: float


class ThroughputChart:
    """Bars for finished jobs and a polyline for created jobs. ``exact`` is false if events were sampled."""

    def __init__(self, minutes: Minutes) -> None:
        self.totals = {name: sum(minute[name] for minute in minutes) for name in (*_COUNTERS, "claimed")}
        self.empty = not any(self.totals.values())
        self.exact = _is_exact(minutes)
        self.axis_max = _choose_axis_max([max(each["created"], each["completed"] + each["failed"]) for each in minutes])
        self.created = "".join(_plot_lines(minutes, "created", self.axis_max))
        self.bars: list[Bar] = []
        step = WIDTH / max(1, len(minutes))
        for index, minute in enumerate(minutes):
            completed, failed = (minute[name] / self.axis_max * HEIGHT for name in ("completed", "failed"))
            if completed or failed:
                shape = (index * step + 1, step - 2, HEIGHT - completed, completed, HEIGHT - completed - failed, failed)
                self.bars.append(Bar(*(round(value, 1) for value in shape)))


class DurationChart:
    """Polylines of the mean ``wait_ms`` or ``run_ms`` per minute."""

    def __init__(self, minutes: Minutes, field: str) -> None:
        values = [minute[field] for minute in minutes if minute[field] is not None]
        self.empty = not values
        self.exact = _is_exact(minutes)
        self.axis_max_ms = _choose_axis_max(values)
        self.last_ms = values[-1] if values else None
        self.mean_ms = _average(minutes, field)
        self.lines = list(_plot_lines(minutes, field, self.axis_max_ms))


def tabulate(minutes: Minutes) -> list[dict[str, str]]:
    """Return the charts' data as formatted table rows of five minutes each."""
    rows = []
    for start in range(0, len(minutes), _MINUTES_PER_ROW):
        group = minutes[start : start + _MINUTES_PER_ROW]
        exact = _is_exact(group)
        counts = {name: format_count(sum(minute[name] for minute in group), exact) for name in _COUNTERS}
        durations = {field: format_milliseconds(_average(group, field), exact) for field in _SAMPLE_COUNTERS}
        rows.append({"at": group[0]["at"], **counts, **durations})
    return rows


def _is_exact(minutes: Minutes) -> bool:
    return all(minute["sampled"] == minute["events"] for minute in minutes)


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
    scale = 1
    while peak > 100 * scale:
        scale *= 10
    return next(step * scale for step in _AXIS_STEPS if step * scale >= peak)
