"""Measure how fast the first jobs of a backlog end, and what the server spends on them, as the backlog grows."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.contestants import Contestant
from benchmarks.environments import Environments
from benchmarks.load import Gauge, cost, drained, floor
from benchmarks.processes import Entry
from benchmarks.servers import Server
from benchmarks.turns import FAILURES


def measure(
    contestants: Sequence[Contestant],
    servers: Mapping[str, Server],
    environments: Environments,
    depths: Sequence[int],
    jobs: int,
    rounds: int,
    floor_seconds: float,
    say: Callable[[str], None],
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Let one worker end the first jobs at each depth; give the figures, and who failed and why.

    Those of one producer work off the same backlog in turn, in a new order each round; it is filled up again before
    each turn. So the depths are visited in the same order in each round, from the least on.
    """
    turns: dict[Contestant, list[dict[str, Any]]] = {contestant: [] for contestant in contestants}
    failed: dict[str, str] = {}
    for number in range(rounds):
        for group in _of_one_producer(contestants):
            Entry(group[0], servers[group[0].engine], environments, Path()).clear()
            for depth in depths:
                for contestant in random.sample(group, len(group)):
                    if contestant.label in failed:
                        continue
                    say(f"depth {depth:,}, round {number + 1} of {rounds}: {contestant.label}")
                    server = servers[contestant.engine]
                    try:
                        turn = _turn(contestant, server, environments, depth, jobs, floor_seconds)
                    except FAILURES as error:
                        failed[contestant.label] = str(error)
                    else:
                        turns[contestant].append({"depth": depth, **turn})
    return rows({one: those for one, those in turns.items() if one.label not in failed}), failed


def _of_one_producer(contestants: Sequence[Contestant]) -> list[list[Contestant]]:
    groups: dict[tuple[str, str], list[Contestant]] = {}
    for contestant in contestants:
        groups.setdefault((contestant.queue, contestant.engine), []).append(contestant)
    return list(groups.values())


def _turn(
    contestant: Contestant, server: Server, environments: Environments, depth: int, jobs: int, floor_seconds: float
) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, Gauge(server, contestant.left) as gauge:
        entry = Entry(contestant, server, environments, Path(folder), BENCH_STAMPS="")
        if (missing := depth - gauge.left()) > 0:
            with entry.loading() as order:
                order("bulk" if contestant.bulk else "create", missing)
        before = floor(server, floor_seconds)
        spent = drained(entry, gauge, min(jobs, depth))
        return {**spent, "floors": [before, floor(server, floor_seconds)]}


def rows(turns: Mapping[Contestant, Sequence[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Give the medians of each contestant at each depth, and their ratios to those at the least depth."""
    found = []
    for contestant, those in turns.items():
        least: dict[str, float] | None = None
        for depth in sorted({turn["depth"] for turn in those}):
            here = [turn for turn in those if turn["depth"] == depth]
            costs = [cost(turn, turn["floors"]) for turn in here]
            medians = {name: median(one[name] for one in costs) for name in costs[0]}
            least = least or medians
            found.append(
                {
                    "name": contestant.name,
                    "engine": contestant.engine,
                    "depth": depth,
                    "jobs": sum(turn["jobs"] for turn in here),
                    **{name: round(value, 3) for name, value in medians.items()},
                    "rate_x_least": round(medians["x_floor"] / least["x_floor"], 3),
                    "server_x_least": round(medians["server_us"] / least["server_us"], 3),
                    "turns": here,
                }
            )
    return found
