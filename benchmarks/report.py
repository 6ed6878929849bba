"""Write results into ``docs/performance.md``, and draw the chart that it and the README show."""

import math
import os
import platform
import re
import statistics
import subprocess
from collections.abc import Iterator
from datetime import date
from html import escape
from typing import NamedTuple

from benchmarks.harness import Options, Table, format_number, format_table, run_server
from benchmarks.queues import HERE, QUEUES
from shampoo_queue import __version__

DOCS = HERE.parent / "docs"
MEMORY_TOLERANCE = 0.02  # our setups share a row if their memory differs by less than this


class Conditions(NamedTuple):
    """How a benchmark was run."""

    environment: str  # the commit and the machine, which the page states once
    settings: str  # what differs between benchmarks, and follows each table


class Metric(NamedTuple):
    """A column of the comparison that gets a panel in the chart."""

    column: str
    title: str
    unit: str
    lower_is_better: bool = False

    def rank(self, table: Table) -> dict[str, float]:
        """Return the values of the queues that have one, best first."""
        values = [(name, row[self.column]) for name, row in table.items() if self.column in row]
        return dict(sorted(values, key=lambda item: item[1], reverse=not self.lower_is_better))


METRICS = (
    Metric("drain/s", "Drain a backlog", "jobs per second in one worker process"),
    Metric("p50 ms", "Create-to-start latency", "median milliseconds on an idle queue", lower_is_better=True),
    Metric("create/s", "Create one by one", "jobs per second"),
    Metric("bulk create/s", "Create in bulk", "jobs per second, for queues with a bulk call"),
)

PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH = 480, 225, 180
MARGIN, HEADING_HEIGHT, ROW_HEIGHT = 20, 46, 23
OUTLIER_FACTOR = 10  # a latency this far above the median is cut off, or it would flatten the other bars
# The chart has its own background, because a page's theme need not match the system's.
STYLE = """
text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2328 } .title { font-size: 15px; font-weight: bold }
.background { fill: #fff } .note { fill: #59636e } .peer { fill: #8c959f } .ours { fill: #0969da }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .background { fill: #0d1117 } .note { fill: #9198a1 }
  .peer { fill: #656c76 } .ours { fill: #58a6ff }
}
"""


def describe_run(options: Options) -> Conditions:
    """Return the date, commit, versions and machine of a run that is about to start."""
    commit = _read_output("git", "rev-parse", "--short", "HEAD") or "unknown"
    changes = _read_output("git", "status", "--porcelain", "shampoo_queue", "lua", "benchmarks")
    with run_server(options.server) as server:
        environment = (
            f"version {__version__} at commit `{commit}`{' with local changes' if changes else ''}, on {date.today()}, "
            f"with {server.version}, Python {platform.python_version()} "
            f"and {platform.system()} on {os.cpu_count()} cores."
        )
    load = os.getloadavg()[0]
    settings = f"Run with `--scale {options.scale:g} --rounds {options.rounds}`, at an initial load of {load:.1f}."
    return Conditions(environment, settings)


def publish(benchmark: str, table: Table | str, conditions: Conditions) -> None:
    """Replace the text between the benchmark's markers, if the page has them, and record where it was measured."""
    path = DOCS / "performance.md"
    page = path.read_text("utf-8")
    if f"<!-- results: {benchmark} -->" not in page:
        return
    if benchmark == "memory" and isinstance(table, dict):
        table = _summarize_memory(table)
    results = format_table(table)
    settings = conditions.settings
    if benchmark == "peers" and isinstance(table, dict):
        charted = {name: row for name, row in table.items() if QUEUES[name].charted}
        (DOCS / "images" / "benchmarks.svg").write_text("\n".join(_draw_chart(charted)) + "\n", "utf-8")
        rows = {QUEUES[name].label: row for name, row in table.items()}
        results = f"{format_table(rows)}\n\n{_list_losses(table)}"
        if "bullmq" in table:
            settings += f" BullMQ ran on Node {_read_output('node', '--version')}."
    page = _replace_section(page, benchmark, f"{results}\n\n{settings}")
    environments = _read_environments(page) | {benchmark: conditions.environment}
    page = _replace_section(page, "environment", _list_environments(environments))
    path.write_text(page, "utf-8")


def _replace_section(page: str, name: str, text: str) -> str:
    return re.sub(f"(?<=<!-- results: {name} -->).*?(?=<!-- end -->)", f"\n\n{text}\n\n", page, flags=re.DOTALL)


def _read_environments(page: str) -> dict[str, str]:
    """Return each benchmark's environment, from the lines that `_list_environments` wrote."""
    lines = re.findall(r"^Results of (.+) \(Benchmarks: (.+)\.\)$", page, re.MULTILINE)
    return {benchmark: environment for environment, names in lines for benchmark in names.split(", ")}


def _list_environments(environments: dict[str, str]) -> str:
    """State each environment once. A benchmark that was not repeated stays under its old commit."""
    groups: dict[str, list[str]] = {}
    for benchmark, environment in sorted(environments.items()):
        groups.setdefault(environment, []).append(benchmark)
    return "\n\n".join(f"Results of {each} (Benchmarks: {', '.join(names)}.)" for each, names in groups.items())


def _summarize_memory(table: Table) -> Table:
    """Round to whole bytes. One of our setups gets its own row only if it differs from the default one."""
    default = table["shampoo"]
    rows = {QUEUES["shampoo"].title: default}
    for name, row in table.items():
        queue = QUEUES[name]
        if queue.requirements:
            rows[queue.title] = row
        elif not all(math.isclose(row[column], default[column], rel_tol=MEMORY_TOLERANCE) for column in row):
            rows[f"{queue.title}, {queue.setup}"] = row
    return {label: {column: round(size) for column, size in row.items()} for label, row in rows.items()}


def _list_losses(table: Table) -> str:
    lines = ["Peers that beat shampoo_queue with its default of 8 threads:", ""]
    for metric in METRICS:
        values = metric.rank(table)
        names, ours = list(values), values["shampoo"]
        ahead = [
            f"{QUEUES[name].title} ({max(values[name] / ours, ours / values[name]):.2f} times as fast)"
            for name in names[: names.index("shampoo")]
            if QUEUES[name].requirements
        ]
        lines.append(f"- **{metric.title}:** {', '.join(ahead) or 'none'}")
    return "\n".join(lines)


def _draw_chart(table: Table) -> Iterator[str]:
    panel_height = HEADING_HEIGHT + ROW_HEIGHT * len(table) + MARGIN
    width, height = MARGIN + 2 * PANEL_WIDTH, MARGIN + 2 * panel_height
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    yield f"<title>Throughput and latency of Redis queues</title><style>{STYLE}</style>"
    yield '<rect class="background" width="100%" height="100%" rx="8"/>'
    for index, metric in enumerate(METRICS):
        row, column = divmod(index, 2)
        yield f'<g transform="translate({MARGIN + column * PANEL_WIDTH} {MARGIN + row * panel_height})">'
        yield from _draw_panel(metric, metric.rank(table))
        yield "</g>"
    yield "</svg>"


def _draw_panel(metric: Metric, values: dict[str, float]) -> Iterator[str]:
    yield f'<text class="title" y="14">{metric.title}</text>'
    yield f'<text class="note" y="33">{metric.unit}; {"lower" if metric.lower_is_better else "higher"} is better</text>'
    cutoff = OUTLIER_FACTOR * statistics.median(values.values())
    full_scale = max(value for value in values.values() if value <= cutoff or not metric.lower_is_better)
    for index, (name, value) in enumerate(values.items()):
        queue = QUEUES[name]
        style, label = ("peer", queue.title) if queue.requirements else ("ours", f"{queue.title}, {queue.setup}")
        top, length = HEADING_HEIGHT + index * ROW_HEIGHT, max(1, round(BAR_WIDTH * min(1, value / full_scale)))
        yield f'<text x="{LABEL_WIDTH - 8}" y="{top + 13}" text-anchor="end">{escape(label)}</text>'
        yield f'<rect class="{style}" x="{LABEL_WIDTH}" y="{top}" width="{length}" height="17" rx="2"/>'
        yield f'<text x="{LABEL_WIDTH + length + 6}" y="{top + 13}">{format_number(value)}</text>'
        if value > full_scale:
            yield f'<path class="background" d="M{LABEL_WIDTH + length - 20} {top}h6l-6 17h-6z"/>'
            yield f'<text x="{LABEL_WIDTH + 6}" y="{top + 13}">off the scale</text>'


def _read_output(*command: str) -> str:
    try:
        return subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        return ""
