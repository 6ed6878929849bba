"""Measure how fast jobs are created and worked off, and what a job costs server and processes, beside other queues.

``python -m benchmarks.throughput --out results.json`` prints tables and writes every figure; see README.md beside this
file.
"""

from __future__ import annotations

import argparse
import json
import logging
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from benchmarks import depth, memory
from benchmarks.contestants import BARE, PEERS, Contestant, choose, ours_draining
from benchmarks.environments import Environments, machine, versions
from benchmarks.job_costs import summed_up
from benchmarks.load import Gauge, created, drained, floor
from benchmarks.processes import Entry
from benchmarks.report import tables
from benchmarks.servers import Server, started
from benchmarks.turns import in_turns

STEPS = ("create", "drain", "contract", "depth", "memory")


@dataclass(frozen=True)
class Size:
    """How much is measured, the same for every contestant.

    A backlog is of ``jobs``; the first ``creates`` of them are created by one call each, and ``ended`` are worked off.
    """

    rounds: int
    creates: int
    jobs: int
    ended: int
    floor_seconds: float
    depths: tuple[int, ...]  # jobs queued
    depth_jobs: int
    depth_rounds: int
    memory_jobs: int


# A turn of the fastest is to last a second or more.
LONG = Size(8, 10_000, 60_000, 40_000, 1.0, (10_000, 500_000), 20_000, 5, 20_000)
FULL = Size(3, 8_000, 40_000, 20_000, 0.5, (10_000, 500_000), 8_000, 3, 5_000)
QUICK = Size(1, 1_500, 6_000, 3_000, 0.2, (10_000, 100_000), 4_000, 1, 1_000)


def run(
    size: Size,
    contestants: Sequence[Contestant],
    environments: Environments,
    steps: Sequence[str] = STEPS,
    deep_peers: bool = False,
) -> dict[str, Any]:
    """Measure the contestants in one run; return everything found, ready to be written as JSON.

    Who fails is left out from there on, with the reason under ``left_out``.
    """
    began = time.monotonic()

    def say(what: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {what}", file=sys.stderr, flush=True)

    left_out: dict[str, str] = {}
    found: dict[str, Any] = {"size": asdict(size), "machine": machine(), "left_out": left_out}
    with ExitStack() as stack:
        servers = {engine: stack.enter_context(started(engine)) for engine in sorted({c.engine for c in contestants})}
        found["versions"] = versions(servers, {one.env for one in contestants} - {""}, environments)
        drains = {one for one in contestants if ("contract" if one.is_loop else "drain") in steps}
        field = [one for one in contestants if one in drains or "create" in steps]

        def turn(one: Contestant, number: int) -> dict[str, Any]:
            say(f"round {number} of {size.rounds}: {one.label}")
            return {"round": number, **_turn(one, servers[one.engine], environments, size, one in drains)}

        if field:
            turns, failed = in_turns(field, size.rounds, turn)
            found |= {name: rows for name, rows in summed_up(turns).items() if rows}
            left_out |= failed
        standing = [one for one in contestants if one.label not in left_out and not one.is_loop]
        if "depth" in steps:
            engine = "redis" if "redis" in servers else "embedded"
            deep = [one for one in standing if one.engine == engine and (one.ours or deep_peers)]
            found["depth"], failed = depth.measure(
                deep,
                servers,
                environments,
                size.depths,
                size.depth_jobs,
                size.depth_rounds,
                size.floor_seconds,
                say,
            )
            left_out |= failed
        if "memory" in steps:
            weighed = {(one.queue, one.engine): one for one in standing}  # all forms of a queue leave the same
            found["memory"], failed = memory.measure(
                list(weighed.values()), servers, environments, size.memory_jobs, say
            )
            left_out |= failed
    say("done")
    return found


def _turn(
    contestant: Contestant, server: Server, environments: Environments, size: Size, drains: bool
) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, Gauge(server, contestant.left) as gauge:
        entry = Entry(contestant, server, environments, Path(folder), BENCH_STAMPS="")
        entry.clear()
        before = floor(server, size.floor_seconds)
        spent = created(entry, gauge, size.creates, size.jobs - size.creates)
        if drains:
            spent["drain"] = drained(entry, gauge, size.ended)
        return {**spent, "floors": [before, floor(server, size.floor_seconds)]}


def field_of(names: str | None, environments: Environments, install: bool) -> tuple[list[Contestant], dict[str, str]]:
    """Give all that take part, and the peers left out with the reason; ``names`` as the command line has them."""
    able = [peer.name for peer in PEERS if peer.drain]
    if names and (unable := sorted({peer.name for peer in PEERS} & set(names.split(",")) - set(able))):
        raise ValueError(f"no part is taken by {', '.join(unable)}; there are {', '.join(able)}")
    peers, left_out = choose(",".join(able) if names is None else names, environments, install)
    return [*ours_draining("redis"), *ours_draining("embedded"), BARE, *peers], left_out


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.throughput", description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, help="write every figure to this file as JSON")
    parser.add_argument("--quick", action="store_true", help="a small run of a few minutes, that installs nothing")
    parser.add_argument("--long", action="store_true", help="more of everything, an hour or two")
    parser.add_argument("--rounds", type=int, help="turns that each contestant takes")
    parser.add_argument("--peers", help="only these, separated by commas; an empty text for none")
    parser.add_argument("--steps", help=f"some of {','.join(STEPS)}; all unless given")
    parser.add_argument("--deep-peers", action="store_true", help="let the peers take part in the depth step, too")
    parser.add_argument("--envs", type=Path, help="the folder of the peers' environments")
    given = parser.parse_args()
    steps = given.steps.split(",") if given.steps else list(STEPS)
    if unknown := sorted(set(steps) - set(STEPS)):
        parser.error(f"no step is called {', '.join(unknown)}; there are {', '.join(STEPS)}")
    # That the private server keeps nothing on disk need not be said at every turn.
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    if shutil.which("redis-server") is None:
        parser.exit(2, "redis-server is not on PATH\n")
    environments = Environments(given.envs)
    try:
        contestants, left_out = field_of(given.peers, environments, install=not given.quick)
        size = QUICK if given.quick else LONG if given.long else FULL
        size = replace(size, rounds=given.rounds or size.rounds)
        found = run(size, contestants, environments, steps, given.deep_peers)
    except (ValueError, RuntimeError) as error:
        parser.exit(2, f"{error}\n")
    found["left_out"] |= left_out
    found["command"] = command("benchmarks.throughput")
    print(tables(found))
    if given.out:
        given.out.write_text(json.dumps(found, indent=1, ensure_ascii=False) + "\n")


def command(module: str) -> str:
    """Give the command line of this process, without the paths that change nothing of what is measured."""
    words = iter(sys.argv[1:])
    told = [word for word in words if word not in ("--out", "--envs") or not next(words, "")]
    return shlex.join(["python", "-m", module, *told])


if __name__ == "__main__":
    main()
