"""Draw a run as SVG. A line breaks where its process was restarted."""

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from benchmarks.report import STYLE
from tests.endurance.checks import Fault, Sample, split_lives

Line = tuple[str, Sequence[tuple[float, float]]]  # a name in `COLORS`, and points of seconds and value

PANEL_WIDTH = 480
PANEL_HEIGHT = 190
PLOT_WIDTH = 400
PLOT_HEIGHT = 120
MARGIN = 20
LEGEND_HEIGHT = 50
MAX_POINTS = 240  # in a line
# By the first word of a process's name.
COLORS = {
    "redis": "#d1242f",
    "sentinel": "#bf8700",
    "worker": "#218bff",
    "pump": "#2da44e",
    "serve": "#a475f9",
    "producer": "#1b9aaa",
    "jobs": "#8c959f",
}
PLOT_STYLE = """
polyline { fill: none; stroke-width: 1.4; stroke-linejoin: round } .grid { stroke: #8c959f; stroke-opacity: .3 }
.failover { fill: #d1242f; fill-opacity: .2 } .kill { stroke: #8c959f } .warm-up { fill: #8c959f; fill-opacity: .12 }
"""


def draw(
    samples: Sequence[Sample], faults: Sequence[Fault], waits: Iterable[tuple[float, float]], steady_at: float | None
) -> Iterator[str]:
    """Yield the lines of the image. `waits` has the time and the wait of each probe."""
    stride = math.ceil(len(samples) / MAX_POINTS)
    shown = samples[::stride]
    seconds = samples[-1].at
    rates = [(new.at, (new.ran - old.ran) / (new.at - old.at)) for old, new in itertools.pairwise(shown)]
    longest: dict[float, float] = defaultdict(float)
    for at, wait in waits:
        bucket = min(seconds, at - at % (seconds / len(shown)))
        longest[bucket] = max(longest[bucket], wait)
    clients = ("worker", "pump", "serve", "producer", "sentinel")
    panels: dict[str, list[Line]] = {
        "Jobs run per second": [("jobs", rates)],
        "Longest wait of a probe outside faults, seconds": [("jobs", sorted(longest.items()))],
        "Redis: data, MiB": _select(shown, "data_mib", ("redis",)),
        "Redis: resident memory without replication buffers, MiB": _select(shown, "memory_mib", ("redis",)),
        "Others: resident memory without mapped files, MiB": _select(shown, "memory_mib", clients),
        "Acknowledged jobs that have yet to run": [("jobs", [(one.at, one.acknowledged - one.ran) for one in shown])],
        "Connections": _select(shown, "connections", ("redis", *clients)),
        "Threads": _select(shown, "threads", ("redis", *clients)),
    }
    width = MARGIN + 2 * PANEL_WIDTH
    height = MARGIN + LEGEND_HEIGHT + PANEL_HEIGHT * len(panels) // 2
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    yield f"<title>A fleet under faults for {seconds / 60:.0f} minutes</title><style>{STYLE}{PLOT_STYLE}</style>"
    yield '<rect class="background" width="100%" height="100%" rx="8"/>'
    yield from _draw_legend()
    for index, (title, lines) in enumerate(panels.items()):
        row, column = divmod(index, 2)
        left = MARGIN + 50 + column * PANEL_WIDTH
        yield f'<g transform="translate({left} {LEGEND_HEIGHT + 45 + row * PANEL_HEIGHT})">'
        yield f'<text class="title" x="-50" y="-14">{title}</text>'
        yield from _draw_time_axis(seconds, faults, steady_at or seconds)
        yield from _draw_lines(seconds, lines)
        yield "</g>"
    yield "</svg>"


def _select(samples: Sequence[Sample], metric: str, groups: Sequence[str]) -> list[Line]:
    lines: list[Line] = []
    for life, readings in split_lives(samples).items():
        group = life.name.partition("-")[0]
        if group in groups:
            lines.append((group, [(at, reading["levels"][metric]) for at, reading in readings]))
    return lines


def _draw_legend() -> Iterator[str]:
    for index, (name, color) in enumerate(COLORS.items()):
        yield f'<rect x="{MARGIN + 110 * index}" y="21" width="18" height="4" fill="{color}"/>'
        yield f'<text x="{MARGIN + 110 * index + 24}" y="27">{name}</text>'
    note = "Time in minutes. Gray area: retention fills up. Red bands: Redis fails over. Marks on the axis: kill -9."
    yield f'<text class="note" x="{MARGIN}" y="48">{note}</text>'


def _draw_time_axis(seconds: float, faults: Sequence[Fault], steady_at: float) -> Iterator[str]:
    scale = PLOT_WIDTH / seconds
    yield f'<rect class="warm-up" width="{steady_at * scale:.1f}" height="{PLOT_HEIGHT}"/>'
    for fault in faults:
        start = min(fault.start, seconds) * scale
        yield f'<path class="kill" d="M{start:.1f} {PLOT_HEIGHT}v5"/>'
        if fault.failover:
            width = min(fault.end, seconds) * scale - start
            yield f'<rect class="failover" x="{start:.1f}" width="{width:.1f}" height="{PLOT_HEIGHT}"/>'
    for minute in range(0, round(seconds / 60) + 1, math.ceil(_round_up(seconds / 60 / 6))):
        x = min(PLOT_WIDTH, minute * 60 * scale)
        yield f'<text class="note" x="{x:.1f}" y="{PLOT_HEIGHT + 20}" text-anchor="middle">{minute}</text>'


def _draw_lines(seconds: float, lines: Sequence[Line]) -> Iterator[str]:
    highest = max((value for _, points in lines for _, value in points), default=0) or 1
    step = _round_up(highest / 4)
    steps = math.ceil(highest / step)
    for index in range(steps + 1):
        y = PLOT_HEIGHT * (1 - index / steps)
        yield f'<path class="grid" d="M0 {y:.1f}h{PLOT_WIDTH}"/>'
        yield f'<text class="note" x="-6" y="{y + 4:.1f}" text-anchor="end">{index * step:,g}</text>'
    for name, points in lines:
        pairs = (
            f"{PLOT_WIDTH * at / seconds:.1f},{PLOT_HEIGHT * (1 - value / step / steps):.1f}" for at, value in points
        )
        yield f'<polyline stroke="{COLORS[name]}" points="{" ".join(pairs)}"/>'


def _round_up(value: float) -> float:
    """Return the next number that is 1, 2 or 5 times a power of ten."""
    power = 10.0 ** math.floor(math.log10(value))
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= value)
