"""Compute SVG geometry for the overview's charts from per-minute statistics, oldest first."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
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


@dataclass(frozen=True, slots=True)
class ThroughputChart:
    """Bars for finished jobs and a polyline for created jobs. ``exact`` is false if events were sampled."""

    bars: list[Bar]
    created: str
    axis_max: int
    totals: dict[str, float]
    exact: bool
    empty: bool


@dataclass(frozen=True, slots=True)
class DurationChart:
    """Polylines of the mean duration per minute, with gaps where there is no data."""

    lines: list[str]
    axis_max_ms: int
    last_ms: float | None
    mean_ms: float | None
    exact: bool
    empty: bool


def plot_throughput(minutes: Minutes) -> ThroughputChart:
    """Plot the jobs created, completed and failed per minute."""
    axis_max = _choose_axis_max([max(minute["created"], minute["completed"] + minute["failed"]) for minute in minutes])
    step = WIDTH / max(1, len(minutes))
    bars, created = [], []
    for index, minute in enumerate(minutes):
        created.append(((index + 0.5) * step, minute["created"] / axis_max))
        completed, failed = (minute[name] / axis_max * HEIGHT for name in ("completed", "failed"))
        if completed or failed:
            geometry = (index * step + 1, step - 2, HEIGHT - completed, completed, HEIGHT - completed - failed, failed)
            bars.append(Bar(*(round(value, 1) for value in geometry)))
    totals = {name: sum(minute[name] for minute in minutes) for name in (*_COUNTERS, "claimed")}
    empty = not any(totals.values())
    return ThroughputChart(bars, _format_points(created), axis_max, totals, _is_exact(minutes), empty)


def plot_durations(minutes: Minutes, field: str) -> DurationChart:
    """Plot ``wait_ms`` or ``run_ms``."""
    values = [minute[field] for minute in minutes if minute[field] is not None]
    axis_max = _choose_axis_max(values)
    step = WIDTH / max(1, len(minutes))
    segments: list[list[tuple[float, float]]] = [[]]
    for index, minute in enumerate(minutes):
        if minute[field] is None:
            segments.append([])
        else:
            segments[-1].append(((index + 0.5) * step, minute[field] / axis_max))
    for segment in segments:
        if len(segment) == 1:  # a single point would be invisible, so widen it to a dash
            x, fraction = segment.pop()
            segment.extend([(x - step / 2, fraction), (x + step / 2, fraction)])
    lines = [_format_points(segment) for segment in segments if segment]
    last_ms = values[-1] if values else None
    return DurationChart(lines, axis_max, last_ms, _average(minutes, field), _is_exact(minutes), empty=not values)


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


def _format_points(points: list[tuple[float, float]]) -> str:
    return " ".join(f"{x:.1f},{HEIGHT - fraction * HEIGHT:.1f}" for x, fraction in points)


def _choose_axis_max(values: list[float]) -> int:
    """Return the smallest round number that no value exceeds."""
    peak = max([1, *values])
    if peak <= 10:
        return math.ceil(peak)
    scale = 1
    while peak > 100 * scale:
        scale *= 10
    return next(step * scale for step in _AXIS_STEPS if step * scale >= peak)
