"""Measure how the queue scales out: worker processes, idle fleets, the nodes of a cluster, slots that move under load.

``python -m benchmarks.scale --out benchmarks/scale.json`` measures, ``python -m benchmarks.scale --docs`` writes the
figures of that file into docs/scale.md; see README.md beside this file.
"""

from __future__ import annotations

import argparse
import json
import logging
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

from benchmarks import scale_callers, scale_cluster, scale_processes, scale_slots
from benchmarks.cluster import cluster, programs
from benchmarks.environments import machine
from benchmarks.scale_docs import documented, tables
from benchmarks.scale_processes import CASES, Case
from benchmarks.scale_slots import WAYS, Way
from benchmarks.servers import slow_noted, started
from benchmarks.tally import over

STEPS = ("processes", "callers", "cluster", "slots")
MEASURED = Path(__file__).parent / "scale.json"
PAGE = Path(__file__).parents[1] / "docs" / "scale.md"


@dataclass(frozen=True)
class Size:
    """How much is measured; lengths in seconds."""

    jobs: int
    callers: int
    idle_seconds: float
    calls: int
    profiles: int
    load_seconds: float
    live_profiles: int
    slot_moves: int


FULL = Size(20_000, 1_000, 20.0, 2_000, 300, 10.0, 30, 50)
LONG = Size(50_000, 1_000, 60.0, 5_000, 300, 30.0, 30, 240)
QUICK = Size(2_000, 200, 8.0, 300, 30, 2.0, 30, 30)


def run(
    size: Size, steps: Sequence[str] = STEPS, cases: Sequence[Case] = CASES, ways: Sequence[Way] = WAYS
) -> dict[str, Any]:
    """Measure the steps; return everything found, ready to be written as JSON."""
    began = time.monotonic()

    def say(what: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {what}", file=sys.stderr, flush=True)

    ours = {name: version(name) for name in ("shampoo_queue", "redis", "hiredis")}
    began_at = datetime.now(UTC).isoformat(timespec="seconds")
    found: dict[str, Any] = {"began_at": began_at, "size": asdict(size), "machine": machine(), "versions": ours}
    with slow_noted() as found["slow"]:
        if "processes" in steps or "callers" in steps:
            found |= _one_server(size, steps, cases, say)
        if "cluster" in steps:
            found["cluster"] = _cluster(size, say)
        if "slots" in steps:
            there = programs()
            able = {way: there[way.program] for way in ways if way.program in there}
            found["slots"] = scale_slots.measure(able, size.live_profiles, size.slot_moves, say)
    say("done")
    return found


def _one_server(size: Size, steps: Sequence[str], cases: Sequence[Case], say: Callable[[str], None]) -> dict[str, Any]:
    with started("redis") as server:
        found: dict[str, Any] = {"server": server.version}
        if "processes" in steps:
            found["processes"] = scale_processes.measure(server, cases, size.jobs, say)
        if "callers" in steps:
            found["callers"], found["connections"] = scale_callers.measure(
                server, size.callers, size.idle_seconds, size.calls, say
            )
    return found


def _cluster(size: Size, say: Callable[[str], None]) -> dict[str, Any]:
    with cluster(programs()["redis"]) as running:
        return {
            "server": running.version,
            "spread": scale_cluster.spread(running, say),
            "nodes": scale_cluster.loaded(running, size.profiles, size.load_seconds, say),
        }


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scale", description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, help="write every figure to this file as JSON")
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--quick", action="store_true", help="a small run of three minutes, instead of eight")
    sizes.add_argument("--long", action="store_true", help="more of everything, half an hour")
    parser.add_argument("--steps", default=",".join(STEPS), help="some of %(default)s")
    parser.add_argument("--docs", action="store_true", help="measure nothing; write scale.json into docs/scale.md")
    given = parser.parse_args()
    if given.docs:
        PAGE.write_text(documented(PAGE.read_text("utf-8"), json.loads(MEASURED.read_text("utf-8"))), "utf-8")
        return
    steps = given.steps.split(",")
    if unknown := sorted(set(steps) - set(STEPS)):
        parser.error(f"no step is called {', '.join(unknown)}; there are {', '.join(STEPS)}")
    # That the private servers keep nothing on disk need not be said at every turn.
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    if "redis" not in programs():
        parser.exit(2, "redis-server is not on PATH\n")
    try:
        found = run(QUICK if given.quick else LONG if given.long else FULL, steps)
    except RuntimeError as error:
        parser.exit(2, f"{error}\n")
    print(tables(found))
    found["slow"] = over(found["slow"])
    print(*found["slow"], sep="\n")
    if given.out:
        given.out.write_text(json.dumps(found, indent=1, ensure_ascii=False) + "\n", "utf-8")


if __name__ == "__main__":
    main()
