"""Write results into the pages of the manual, and draw the chart of the drain."""

import math
import os
import platform
import re
import subprocess
from collections.abc import Iterator
from datetime import date
from html import escape
from typing import NamedTuple

from benchmarks.drain import RATE, Drains
from benchmarks.harness import Options, Table, format_number, format_table, median_row, run_server
from benchmarks.queues import HERE, QUEUES, Queue
from shampoo_queue import __version__

DOCS = HERE.parent / "docs"
PAGES = ("performance.md", "reference/benchmarks.md")
MEMORY_TOLERANCE = 0.02  # our setups share a row if their memory differs by less than this

type Results = Table | Drains | str


class Conditions(NamedTuple):
    """How a benchmark was run."""

    environment: str  # the commit and the machine, which the page states once
    settings: str  # what differs between benchmarks, and follows each table


class Metric(NamedTuple):
    """A column of the comparison in which faster peers are named."""

    column: str
    title: str
    lower_is_better: bool = False

    def rank(self, table: Table) -> dict[str, float]:
        """Return the values of the queues that have one, best first."""
        values = [(name, row[self.column]) for name, row in table.items() if self.column in row]
        return dict(sorted(values, key=lambda item: item[1], reverse=not self.lower_is_better))


METRICS = (
    Metric("p50 ms", "Create-to-start latency", lower_is_better=True),
    Metric("create/s", "Create one by one"),
    Metric("bulk create/s", "Create in bulk"),
)

CHART_WIDTH, LABEL_WIDTH, BAR_WIDTH = 640, 225, 320
MARGIN, HEADING_HEIGHT, ROW_HEIGHT = 20, 46, 23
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


def format_results(results: Results) -> str:
    """Return a benchmark's results as Markdown."""
    return format_table(results) if isinstance(results, dict) else str(results)


def publish(benchmark: str, results: Results, conditions: Conditions) -> None:
    """Replace the text between the benchmark's markers, if a page has them, and record where it was measured."""
    for path in (DOCS / name for name in PAGES):
        page = path.read_text("utf-8")
        if f"<!-- results: {benchmark} -->" in page:
            page = _replace_section(page, benchmark, f"{_prepare(benchmark, results)}\n\n{conditions.settings}")
            environments = _read_environments(page) | {benchmark: conditions.environment}
            path.write_text(_replace_section(page, "environment", _list_environments(environments)), "utf-8")


def _prepare(benchmark: str, results: Results) -> str:
    """Return the results as the manual shows them. For the drain, also write its chart."""
    if isinstance(results, Drains):
        rounds = {queue: rows for queue, rows in results.rounds.items() if not queue.checkout}
        rates = {queue: median_row(rows)[RATE] for queue, rows in rounds.items()}
        (DOCS / "images" / "benchmarks.svg").write_text("\n".join(_draw_chart(rates)) + "\n", "utf-8")
        node = f"\n\nBullMQ ran on Node {_read_output('node', '--version')}." if QUEUES["bullmq"] in rounds else ""
        return f"{Drains(rounds)}{node}"
    if benchmark == "memory" and isinstance(results, dict):
        return format_table(_summarize_memory(results))
    if benchmark in ("transactions", "workflows") and isinstance(results, dict):
        return format_table(_divide_by_first_row(results))
    if benchmark == "peers" and isinstance(results, dict):
        rows = {QUEUES[name].label: row for name, row in results.items()}
        return f"{format_table(rows)}\n\n{_list_losses(results)}"
    return format_results(results)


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


def _divide_by_first_row(table: Table) -> Table:
    """Return times as multiples of ours. The `outbox` and `resume` benchmarks publish our own in microseconds."""
    first = next(iter(table.values()))
    return {
        label: {column.replace("µs", "time"): value / first[column] for column, value in row.items()}
        for label, row in table.items()
    }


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


def _draw_chart(rates: dict[Queue, float]) -> Iterator[str]:
    width, height = CHART_WIDTH, 2 * MARGIN + HEADING_HEIGHT + ROW_HEIGHT * len(rates)
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    yield f"<title>Drain rates of Redis queues</title><style>{STYLE}</style>"
    yield '<rect class="background" width="100%" height="100%" rx="8"/>'
    yield f'<g transform="translate({MARGIN} {MARGIN})">'
    yield '<text class="title" y="14">Drain a backlog</text>'
    yield '<text class="note" y="33">jobs per second in one worker process; higher is better</text>'
    for index, (queue, rate) in enumerate(sorted(rates.items(), key=lambda item: -item[1])):
        style, label = ("peer", queue.title) if queue.requirements else ("ours", f"{queue.title}, {queue.setup}")
        top, length = HEADING_HEIGHT + index * ROW_HEIGHT, max(1, round(BAR_WIDTH * rate / max(rates.values())))
        yield f'<text x="{LABEL_WIDTH - 8}" y="{top + 13}" text-anchor="end">{escape(label)}</text>'
        yield f'<rect class="{style}" x="{LABEL_WIDTH}" y="{top}" width="{length}" height="17" rx="2"/>'
        yield f'<text x="{LABEL_WIDTH + length + 6}" y="{top + 13}">{format_number(rate)}</text>'
    yield "</g></svg>"


def _read_output(*command: str) -> str:
    try:
        return subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        return ""
