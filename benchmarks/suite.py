"""Run the benchmarks that the project is judged by, and hold their figures against the aims and the other queues.

``python -m benchmarks.suite`` takes about four minutes, with ``--full`` about twenty, with ``--long`` hours; it prints
one table, writes every figure to ``results.json`` beside this file, and exits with 1 when a script of this project took
over 5 ms. ``--readme`` measures nothing: it writes that file's tables to README.md.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from benchmarks import doors, throughput, wake
from benchmarks.contestants import Contestant, choose, ours
from benchmarks.environments import Environments, machine
from benchmarks.figures import publish, summary, text, verdict
from benchmarks.plan import FULL, LONG, QUICK, SLOW_TO_START, Size, minutes, planned
from benchmarks.servers import slow_noted

HERE = Path(__file__).parent
RESULTS, README = HERE / "results.json", HERE / "README.md"


def run(
    size: Size,
    contestants: Sequence[Contestant],
    waking: Sequence[Contestant],
    environments: Environments,
    deep_peers: bool = False,
) -> dict[str, Any]:
    """Measure one part after the other; give everything found and the table, ready to be written as JSON."""
    began_at = datetime.now(UTC).isoformat(timespec="seconds")
    found: dict[str, Any] = {"began_at": began_at, "machine": machine(), "left_out": {}}
    busy = os.getloadavg()[0]
    with slow_noted() as slow:
        found["throughput"] = throughput.run(size.load, contestants, environments, deep_peers=deep_peers)
        found["wake"] = _woken(size, waking, environments)
        try:
            found["doors"] = doors.run(size.doors, lambda line: print(f"   door  {line}", file=sys.stderr, flush=True))
        except (ImportError, OSError, RuntimeError, ValueError, subprocess.SubprocessError) as error:
            found["left_out"]["doors"] = str(error) or type(error).__name__
    found["slow"], found["busy"] = slow, [busy, os.getloadavg()[0]]
    found["versions"] = found["throughput"]["versions"]
    found["load"] = asdict(size.load)
    found["woken"] = {**asdict(size.woken), "few": size.few, "slow": SLOW_TO_START}
    for part in ("throughput", "wake"):
        found["left_out"] |= found[part]["left_out"]
    found["summary"] = summary(found)
    return found


def _woken(size: Size, waking: Sequence[Contestant], environments: Environments) -> dict[str, Any]:
    """Measure the latency of all, those who are slow to start a job by themselves; give it as one part."""
    slow = [one for one in waking if one.name in SLOW_TO_START]
    found = wake.run(size.woken, [one for one in waking if one not in slow], environments, ["latency"])
    if slow:
        more = wake.run(replace(size.woken, jobs=size.few), slow, environments, ["latency"])
        found["latency"] = sorted([*found["latency"], *more["latency"]], key=lambda row: float(row["p50_ms"]))
        found["left_out"] |= more["left_out"]
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.suite", description=__doc__.splitlines()[0])
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--full", action="store_true", help="what is published, half an hour; installs missing peers")
    sizes.add_argument("--long", action="store_true", help="more of everything, hours; installs missing peers")
    sizes.add_argument("--readme", action="store_true", help="measure nothing; write that file's tables to README.md")
    parser.add_argument("--peers", help="only these, separated by commas; an empty text for none")
    parser.add_argument("--deep-peers", action="store_true", help="let the peers take part in the depth step, too")
    parser.add_argument("--envs", type=Path, help="the folder of the peers' environments")
    parser.add_argument("--out", type=Path, default=RESULTS, help="the file of every figure")
    given = parser.parse_args()
    try:
        if given.readme:
            publish(given.out, README)
        elif _measured(given):
            parser.exit(1)
    except (OSError, RuntimeError, ValueError) as error:
        parser.exit(2, f"{error}\n")


def _measured(given: argparse.Namespace) -> list[str]:
    """Measure, print and write; give the verdict."""
    # That the private server keeps nothing on disk need not be said at every turn.
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    if shutil.which("redis-server") is None:
        raise RuntimeError("redis-server is not on PATH")
    environments = Environments(given.envs)
    contestants, left_out = throughput.field_of(given.peers, environments, install=given.full or given.long)
    waking = [*ours("redis"), *choose(given.peers, environments, install=False)[0]]
    size = FULL if given.full else LONG if given.long else QUICK
    steps = minutes(size, contestants, waking, given.deep_peers)
    print(planned(steps), file=sys.stderr, flush=True)
    found = run(size, contestants, waking, environments, given.deep_peers)
    found["left_out"] |= left_out
    found["planned_minutes"] = steps
    found["command"] = throughput.command("benchmarks.suite")
    print(text(found))
    given.out.write_text(json.dumps(found, indent=1, ensure_ascii=False) + "\n")
    return verdict(found)


if __name__ == "__main__":
    main()
