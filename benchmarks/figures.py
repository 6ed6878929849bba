"""Hold what the suite found against the aims and the other queues, and lay it out as text."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.report import table, tables
from benchmarks.tally import over

MARKERS = ("<!-- figures: suite -->", "<!-- figures: end -->")
COLUMNS = ("figure", "shampoo", "form", "aim", "reached", "best in Python", "which", "BullMQ on Node")
PACKAGES = ("huey", "taskiq", "taskiq-redis", "bullmq", "rq", "dramatiq", "arq", "saq", "celery")
NODE = "bullmq-node"
RANKED = "shampoo worker-thread"  # of this project's forms, wherever several do the same: what most people run


@dataclass(frozen=True)
class Figure:
    """One line of the table: the row of a part that is called ``form``, by one of its columns.

    ``aim`` is a bound, or a multiple of the same figure of the peer ``of``. Other forms of this project stand below
    the line, and are held against nothing.
    """

    title: str
    part: str
    column: str
    aim: float
    more_is_better: bool = False
    form: str = RANKED
    of: str = ""

    @property
    def best(self) -> Callable[..., Any]:
        return max if self.more_is_better else min


FIGURES = (
    Figure("create, one call a job, x floor", "create", "x_floor", 0.65, True, "shampoo"),
    Figure("create, 500 jobs a call, x floor", "bulk", "x_floor", 4.0, True, "shampoo"),
    Figure("drain, one process, x floor", "drain", "x_floor", 1.5, True),
    Figure("drain by job_claim and job_complete, x floor", "contract", "x_floor", 0.30, True, "shampoo loop"),
    Figure("CPU us a job of the draining process", "drain", "client_us", 60),
    Figure("server us a job, created in bulk and drained", "both", "server_us", 55),
    Figure("create to start, p50 ms", "latency", "p50_ms", 1.0, of="huey"),
    Figure("create to start, p99 ms", "latency", "p99_ms", 1.5, of="huey"),
    Figure("bytes a queued job", "memory", "queued", 650, form="shampoo"),
    Figure("bytes an ended job, with three events", "memory", "ended", 850, form="shampoo"),
    Figure("deepest over least: drain rate", "depth", "rate_x_least", 0.91, True),
    Figure("deepest over least: server us", "depth", "server_x_least", 1.05),
    Figure("claim and complete over HTTP, x bare route", "doors", "x_bare", 0.6, True, "shampoo serve"),
)


def parts(found: dict[str, Any]) -> dict[str, list[dict[str, Any]]]:
    """Give the rows of each part by its name, those on Redis and at the greatest depth."""
    every = {
        **found["throughput"],
        "latency": found["wake"]["latency"],
        "doors": found.get("doors", {}).get("doors", []),
    }
    engine = "redis" if "redis" in found["throughput"]["versions"]["engines"] else "embedded"
    rows = {
        figure.part: [row for row in every.get(figure.part, []) if row.get("engine", engine) == engine]
        for figure in FIGURES
    }
    deepest = max((row["depth"] for row in rows["depth"]), default=0)
    return rows | {"depth": [row for row in rows["depth"] if row["depth"] == deepest]}


def summary(found: dict[str, Any]) -> list[dict[str, Any]]:
    """Hold each figure against its aim and against the best of the others; None where there is nothing to tell."""
    rows = parts(found)
    return [held(figure, rows[figure.part]) for figure in FIGURES]


def held(figure: Figure, rows: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Hold one figure against its aim and the best of the others."""
    values = {str(row["name"]): row[figure.column] for row in rows}
    others = {name: value for name, value in values.items() if not name.startswith(("shampoo", "("))}
    mine = {name: value for name, value in values.items() if name.startswith("shampoo")}
    value, aim = mine.pop(figure.form, None), _aim(figure, others)
    python = figure.best((name for name in others if name != NODE), key=others.__getitem__, default=None)
    return {
        "figure": figure.title,
        "part": figure.part,
        "column": figure.column,
        "shampoo": value,
        "form": _form(figure.form),
        "aim": aim,
        "reached": None if value is None or aim is None else figure.best(value, aim) == value,
        "also": {
            _form(name): also for name, also in values.items() if name.startswith("shampoo") and name != figure.form
        },
        "best in Python": python and others[python],
        "which": python,
        "BullMQ on Node": others.get(NODE),
    }


def _aim(figure: Figure, others: dict[str, float]) -> float | None:
    if not figure.of:
        return figure.aim
    return round(figure.aim * others[figure.of], 3) if figure.of in others else None


def _form(name: str) -> str:
    return name.removeprefix("shampoo").strip()


def verdict(found: dict[str, Any]) -> list[str]:
    """Name the scripts of this project that took too long."""
    return over(slow for slow in found["slow"] if slow["script"])


def text(found: dict[str, Any]) -> str:
    """Lay out the table, with what it was taken on, who was left out, and the scripts that took too long."""
    foreign = [slow["ms"] for slow in found["slow"] if not slow["script"]]
    return "\n\n".join(
        [
            _conditions(found),
            table(COLUMNS, _cells(found["summary"])),
            *(f"left out: {name}: {why}" for name, why in found["left_out"].items()),
            "\n".join(verdict(found)) or "no script of this project took over 5 ms",
            f"scripts of other queues over 5 ms: {len(foreign)}, the longest {max(foreign, default=0)} ms",
        ]
    )


def _conditions(found: dict[str, Any]) -> str:
    machine, load, woken = (found[name] for name in ("machine", "load", "woken"))
    where = [f"{machine['cores']} cores", machine["system"], f"Python {machine['python']}"]
    busy = " and ".join(f"{average:.1f}" for average in found["busy"])
    return "\n".join(
        [
            f"{', '.join(where)}; {', '.join(found['versions']['engines'].values())}",
            f"load average of the machine before and after: {busy}",
            f"rounds {load['rounds']}, in each for everybody: a backlog of {load['jobs']:,} jobs, of which"
            f" {load['creates']:,} are created by one call each, and {load['ended']:,} are drained",
            f"create to start, rounds {woken['rounds']}, in each: {woken['jobs']} jobs, but {woken['few']} of"
            f" {' and '.join(woken['slow'])}",
            "lines `also` are this project's other forms",
        ]
    )


def _cells(lines: Iterable[dict[str, Any]]) -> Iterable[list[str]]:
    for line in lines:
        yield [_cell(line[name]) for name in COLUMNS]
        for form, value in line["also"].items():
            yield [_cell(cell) for cell in ("  also", value, form, *[None] * (len(COLUMNS) - 3))]


def _cell(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3g}"
    return str(value) if value not in (None, "") else "-"


def publish(results: Path, readme: Path) -> None:
    """Write the tables of a results file between the markers of a page; raise ValueError when there are none."""
    found = json.loads(results.read_text())
    page = readme.read_text()
    before, begin, rest = page.partition(MARKERS[0])
    _, end, after = rest.partition(MARKERS[1])
    if not begin:
        raise ValueError(f"{readme.name} has no line {MARKERS[0]}")
    readme.write_text(f"{before}{begin}\n{page_text(found)}\n{MARKERS[1]}{after if end else rest}")


def page_text(found: dict[str, Any]) -> str:
    """Give the text for the page: versions, the table, and the rows of each part."""
    versions = found["versions"]
    peers = [
        f"{name} {number}{' on Node ' + versions['node'] if env == 'node' else ''}"
        for env, pinned in versions["peers"].items()
        for name, number in pinned.items()
        if name in PACKAGES
    ]
    packages = [f"{name} {number}" for name, number in versions["ours"].items()]
    return "\n\n".join(
        [
            f"\nTaken {found['began_at'][:10]} by `{found['command']}`: {', '.join([*packages, *peers])}.",
            f"```\n{text(found)}\n```",
            f"```\n{tables(found['throughput'] | {'latency': found['wake']['latency']})}\n```\n",
        ]
    )
