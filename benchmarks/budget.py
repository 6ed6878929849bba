"""Tell where the time of a job goes: the client by part, the wire, the server's scripts and their commands.

``python -m benchmarks.budget --out benchmarks/budget.json`` measures, in less than four minutes; ``--docs`` writes the
figures of that file into docs/performance.md. ``--images docs/images`` draws the flame graphs of the same run.
"""

from __future__ import annotations

import argparse
import json
import logging
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

from benchmarks import budget_pieces, budget_ways
from benchmarks.budget_docs import documented, tables
from benchmarks.budget_flame import drawn
from benchmarks.budget_stacks import ENV, Stack, by_part, ready, sampled, scaled, spent
from benchmarks.budget_window import DIRECT, Road, deep_enough, floored, working
from benchmarks.contestants import BATCH, THREADS
from benchmarks.environments import Environments, machine
from benchmarks.servers import Server, started

STEPS = ("roads", "pieces", "ways")
MEASURED = Path(__file__).parent / "budget.json"
PAGE = Path(__file__).parents[1] / "docs" / "performance.md"
ROADS = (
    Road("create", "`job_create`", "create"),
    Road("bulk", "`create_many` of 500", "bulk"),
    Road("loop", "`job_claim`, `job_complete`", "work loop 1", 4_000),
    Road("turn", f"`turn` of {BATCH}", f"work batch {BATCH}", 15_000),
    Road("worker", f"worker, {THREADS} threads", f"work worker-thread {THREADS}", 15_000),
    Road("wait", "`claim_wait`, idle", "work sync", waits=True),
)
FLAMES = {"create": "job_create, one call a job", "worker": f"a worker of {THREADS} threads that drains a backlog"}


@dataclass(frozen=True)
class Size:
    """How much is measured; lengths in seconds. A process is looked into for ``sampled`` of them, in the last round."""

    rounds: int
    window: float
    warm: float
    sampled: int
    floor: float
    way_rounds: int
    way_window: float


FULL = Size(3, 1.5, 0.4, 5, 0.2, 2, 1.0)
Stacks = dict[str, Mapping[Stack, float]]


def run(
    size: Size,
    environments: Environments,
    steps: Sequence[str] = STEPS,
    roads: Sequence[Road] = ROADS,
    groups: Sequence[str] = tuple(budget_ways.GROUPS),
) -> tuple[dict[str, Any], Stacks]:
    """Measure; give everything found, ready to be written as JSON, and the stacks of each road."""
    began = time.monotonic()

    def say(what: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {what}", file=sys.stderr, flush=True)

    ready(environments)
    ours = {name: version(name) for name in ("shampoo_queue", "redis", "hiredis")}
    found: dict[str, Any] = {
        "began_at": datetime.now(UTC).isoformat(timespec="seconds"),
        "size": asdict(size),
        "machine": machine(),
        "versions": {**ours, **environments.versions(ENV)},
    }
    stacks: Stacks = {}
    with started("redis") as server:
        found["server"] = server.version
        if "roads" in steps:
            found["roads"] = [_road(road, server, environments, size, stacks, say) for road in roads]
        if "pieces" in steps:
            say("pieces by themselves")
            found["pieces"] = budget_pieces.measure(server)
    if "ways" in steps:
        found["ways"] = budget_ways.measure(size.way_rounds, size.way_window, size.warm, environments, say, groups)
    say("done")
    return found, stacks


def _road(
    road: Road, server: Server, environments: Environments, size: Size, stacks: Stacks, say: Callable[[str], None]
) -> dict[str, Any]:
    """Take turns; give the one whose rate over the floor is in the middle, with what its client spent by part."""
    turns = []
    for number in range(1, size.rounds + 1):
        say(f"{road.title}, round {number} of {size.rounds}")
        turns.append(_turn(road, server, environments, size, number == size.rounds))
    last, looks = turns[-1], turns[-1].pop("looks")
    turn = sorted(turns, key=_over_floor)[len(turns) // 2]
    stacks[road.name] = scaled(spent(looks, last["wall_us"], last["client_us"]), turn["client_us"])
    return {"name": road.name, "title": road.title, **laid_out(turn, by_part(stacks[road.name])), "turns": turns}


def _turn(road: Road, server: Server, environments: Environments, size: Size, sampling: bool) -> dict[str, Any]:
    seconds = size.window + (size.sampled + 1.5 if sampling else 0.0)

    def taken(deep: Road) -> dict[str, Any]:
        with working(deep, server, environments, seconds, size.warm) as at_work:
            found = at_work.window(size.window)
            return found | ({"looks": sampled(at_work.pid, size.sampled, environments)} if sampling else {})

    return floored(server, size.floor, lambda: deep_enough(road, taken))


def _over_floor(turn: Mapping[str, Any]) -> float:
    return float(turn["jobs"] / turn["seconds"] / floor_of(turn, "rate"))


def floor_of(turn: Mapping[str, Any], what: str) -> float:
    """Give the mean of the floors before and after a turn."""
    before, after = (one[what] for one in turn["floors"])
    return float(before + after) / 2


def laid_out(turn: Mapping[str, Any], client: Mapping[str, float]) -> dict[str, Any]:
    """Give one turn as a budget, in microseconds a job, whose parts add up to the time by the clock.

    What neither the client nor the server spent is ``elsewhere``: the network, and waking up who waits. What both
    spent at the same time is ``at_once``.
    """
    server = server_parts(turn)
    own, theirs = sum(client.values()), sum(server.values())
    over = turn["wall_us"] - own - theirs
    return {
        "jobs": turn["jobs"],
        "rate": turn["jobs"] / turn["seconds"],
        "x_floor": _over_floor(turn),
        "floor": {name: floor_of(turn, name) for name in ("rate", "server_us", "client_us")},
        "wall_us": turn["wall_us"],
        "client_us": own,
        "client": dict(client),
        "server_us": theirs,
        "server": server,
        "elsewhere_us": max(0.0, over),
        "at_once_us": max(0.0, -over),
        "calls": turn["calls"],
        **{name: turn[name] for name in ("commands", "round_trips", "bytes_in", "bytes_out")},
    }


def server_parts(turn: Mapping[str, Any]) -> dict[str, float]:
    """Give what the server's main thread spent on a job, by part.

    The server times its commands by the clock, those that a script calls beside the whole script: what is left of the
    script is Lua. What is left of the processor time is reading requests, writing replies and the event loop.
    """
    of_command = {name: us for name, (_, us) in turn["calls"].items()}
    inside = sum(us for name, us in of_command.items() if name not in DIRECT)
    direct = sum(us for name, us in of_command.items() if name in DIRECT - {"evalsha"})
    lua = max(0.0, of_command["evalsha"] - inside)
    return {
        "Lua": lua,
        "commands in scripts": inside,
        "commands by themselves": direct,
        "network and event loop": max(0.0, turn["server_us"] - lua - inside - direct),
    }


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.budget", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--out", type=Path, help="write every figure to this file as JSON")
    parser.add_argument("--images", type=Path, help="draw the flame graphs into this folder")
    parser.add_argument("--steps", default=",".join(STEPS), help="some of %(default)s")
    parser.add_argument("--envs", type=Path, help="the folder of the environment that py-spy is installed into")
    parser.add_argument("--docs", action="store_true", help="measure nothing; write budget.json into the page")
    given = parser.parse_args()
    if given.docs:
        PAGE.write_text(documented(PAGE.read_text("utf-8"), json.loads(MEASURED.read_text("utf-8"))), "utf-8")
        return
    steps = given.steps.split(",")
    if unknown := sorted(set(steps) - set(STEPS)):
        parser.error(f"no step is called {', '.join(unknown)}; there are {', '.join(STEPS)}")
    # That the private servers keep nothing on disk need not be said at every turn.
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    if shutil.which("redis-server") is None:
        parser.exit(2, "redis-server is not on PATH\n")
    try:
        found, stacks = run(FULL, Environments(given.envs), steps)
    except RuntimeError as error:
        parser.exit(2, f"{error}\n")
    print(tables(found))
    if given.out:
        given.out.write_text(json.dumps(_rounded(found), indent=1, ensure_ascii=False) + "\n", "utf-8")
    if given.images:
        for name in FLAMES.keys() & stacks.keys():
            Path(given.images, f"flame-{name}.svg").write_text(drawn(FLAMES[name], stacks[name]), "utf-8")


def _rounded(found: Any) -> Any:
    """Give figures without the digits that mean nothing."""
    if isinstance(found, float):
        return round(found, 3)
    if isinstance(found, dict):
        return {name: _rounded(one) for name, one in found.items()}
    return [_rounded(one) for one in found] if isinstance(found, list | tuple) else found


if __name__ == "__main__":
    main()
