"""Measure whether moves stay as cheap as they are: a claim beside millions of jobs, `lane_list` beside a million lanes.

``python -m benchmarks.flat`` gives each scene a server of its own, fills it, and prints the server's microseconds and
commands for a call, each also as a ratio to the smallest case of its group, and every script over 5 ms; it exits with 1
when there was one.
"""

from __future__ import annotations

import argparse
import json
import logging
import shutil
import sys
import time
from dataclasses import asdict, replace
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import Any

from benchmarks import flat_claims, flat_lanes
from benchmarks.environments import machine
from benchmarks.flat_rows import Row, Run, Size
from benchmarks.pages import filled
from benchmarks.report import table
from benchmarks.servers import started
from benchmarks.tally import over

KEPT, README = (Path(__file__).with_name(name) for name in ("flat.json", "README.md"))
DEEP = 5_000_000
FLAT = 1.2  # times the smallest case of a group
LANE_LIST_US, LANE_LIST_QUORUMS = 2_000.0, 100
COLUMNS = ("group", "case", "us_median", "us_least", "x_us", "commands", "x_commands", "p50_ms", "p99_ms", "longest_ms")
PARTS = {"claims": flat_claims.measure, "lanes": flat_lanes.measure}

QUICK = Size(
    depths=(1_000, 100_000),
    finished=10_000,
    exhausted=5_000,
    leased=10_000,
    foreign=20_000,
    projects=(1, 10, 100),
    kinds=(1, 10, 100),
    joined=(1, 10, 100),
    lanes=(6_000, 30_000),
    quorums=1_000,
    each=150,
    calls=100,
    batches=5,
)


def run(size: Size, engine: str, parts: list[str], quiet: bool = False) -> dict[str, Any]:
    """Measure everything; give every figure, with ``left_out`` and the ``verdict``, ready to be written as JSON."""
    began = time.monotonic()

    def say(what: str) -> None:
        if not quiet:
            print(f"{time.monotonic() - began:6.0f} s  {what}", file=sys.stderr, flush=True)

    under_way = Run(size, engine, say)
    for part in parts:
        PARTS[part](under_way)
    with started(engine) as server:
        version = server.version
    rows = [one for _, group in groupby(_in_groups(under_way.rows), lambda row: row.group) for one in _beside(group)]
    return {
        "date": f"{datetime.now(UTC):%Y-%m-%d}",
        "machine": machine(),
        "server": version,
        "size": asdict(size),
        "rows": rows,
        "filled": under_way.filled,
        "left_out": under_way.left_out,
        "minutes": round((time.monotonic() - began) / 60, 1),
        "long": _longest_of_each(under_way.long),
        "long_filling": _longest_of_each(under_way.long_filling),
        "verdict": verdict(rows),
    }


def _longest_of_each(long: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Keep the longest run of each script in each place."""
    by_length = sorted(long, key=lambda one: one["ms"])
    return list({(one["where"], one["script"]): one for one in by_length}.values())


def _in_groups(rows: list[Row]) -> list[Row]:
    """Bring rows of a group together, groups and cases in the order in which they came."""
    order = list(dict.fromkeys(row.group for row in rows))
    return sorted(rows, key=lambda row: order.index(row.group))


def _beside(group: Any) -> list[dict[str, Any]]:
    """Give each row of a group with its ratios to the first."""
    rows = list(group)
    first = rows[0]
    return [
        asdict(row)
        | {
            "x_us": round(row.us_least / first.us_least, 2),
            "x_commands": round(row.commands / first.commands, 2),
        }
        for row in rows
    ]


def verdict(rows: list[dict[str, Any]]) -> list[str]:
    """Say what is not flat, or slow, a line each; none when all is well.

    Commands tell whether a move is flat: on a machine that others use, times go up and down by more than that.
    """
    found = []
    for row in rows:
        where = f"{row['group']}, {row['case']}"
        if row["x_commands"] > FLAT and not row["may_grow"]:
            found.append(f"not flat: {where}: {row['x_commands']} × the commands of the smallest case")
        listed = row["group"].removeprefix("lane_list, ")
        joined = int(listed.removeprefix("joined ").replace(",", "")) if listed.startswith("joined ") else 0
        if listed != row["group"] and joined <= LANE_LIST_QUORUMS and row["us_least"] > LANE_LIST_US:
            found.append(f"slow: {where}: {row['us_least']:,.0f} µs")
    return found


def text(found: dict[str, Any]) -> str:
    """Lay out what was found as tables in plain text."""
    facts = found["machine"]
    parts = [f"{facts['cores']} cores, {facts['system']}, Python {facts['python']}; {found['server']}"]
    parts.append(table(COLUMNS, ([str(row[name]) for name in COLUMNS] for row in found["rows"])))
    filled = ("scene", "what", "count", "a_second", "memory_mib", "longest_ms", "longest_script")
    parts.append(table(filled, ([str(row[name]) for name in filled] for row in found["filled"])))
    parts += [f"left out: {name}: {why}" for name, why in found["left_out"].items()]
    parts.append("\n".join(found["verdict"]) or "everything is flat")
    parts.append("\n".join(over(found["long"])) or "no script took over 5 ms")
    parts += ["while filling, by more processes than there may be cores:", "\n".join(over(found["long_filling"]))]
    parts.append(f"{found['minutes']} minutes")
    return "\n\n".join(parts)


def documented(page: str, found: dict[str, Any]) -> str:
    """Put what was found into the page, between its marks."""
    facts = found["machine"]
    taken = f"Taken {found['date']} on {facts['cores']} cores, {found['server']}, in {found['minutes']:.0f} minutes."
    shown = table(COLUMNS, ([str(row[name]) for name in COLUMNS] for row in found["rows"]))
    judged = "\n".join(verdict(found["rows"])) or "everything is flat"
    return filled(page, "flat", {"rows": f"{taken}\n\n```\n{shown}\n\n{judged}\n```"})


def main() -> None:
    """Measure what the line asks for and print it."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.flat", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--out", type=Path, help="write every figure to this file as JSON")
    parser.add_argument("--quick", action="store_true", help="queues of at most 100,000 jobs, in a minute")
    parser.add_argument("--deep", action="store_true", help="a queue of 5 million jobs too, which needs 8 GiB")
    parser.add_argument("--engine", choices=("redis", "embedded"), default="redis")
    parser.add_argument("--docs", action="store_true", help="measure nothing; write flat.json into README.md")
    parser.add_argument("--parts", default=",".join(PARTS), help=f"some of {','.join(PARTS)}; all unless given")
    given = parser.parse_args()
    if given.docs:
        README.write_text(documented(README.read_text("utf-8"), json.loads(KEPT.read_text("utf-8"))), "utf-8")
        return
    parts = given.parts.split(",")
    if unknown := sorted(set(parts) - set(PARTS)):
        parser.error(f"no part is called {', '.join(unknown)}; there are {', '.join(PARTS)}")
    if given.engine == "redis" and shutil.which("redis-server") is None:
        parser.exit(2, "redis-server is not on PATH\n")
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)  # that this server keeps nothing on disk is known
    size = QUICK if given.quick else Size()
    if given.deep:
        size = replace(size, depths=(*size.depths, DEEP))
    found = run(size, given.engine, parts)
    print(text(found))
    if given.out:
        given.out.write_text(json.dumps(found, indent=1, ensure_ascii=False) + "\n", "utf-8")
    if found["long"]:
        parser.exit(1)


if __name__ == "__main__":
    main()
