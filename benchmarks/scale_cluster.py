"""See how evenly the names of profiles spread over a cluster, and what its nodes do under load on many of them."""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from math import sqrt
from typing import Any

from benchmarks.cluster import NODES, SLOTS, Cluster, slot_of
from benchmarks.scale_gauge import Gauge, sides
from benchmarks.scale_processes import peopled
from shampoo_queue.storage.keys import KEYS, build_key

NAMES = 1_000
RANGES = 64  # equal ranges of slots, among which the spread is judged too
PROCESSES = 2
HOSTILE = "a:b}{c"  # in every part of a key


def named(count: int) -> dict[str, list[str]]:
    """Give so many names of profiles, numbered and drawn at random."""
    numbered = [f"team-{number:04}" for number in range(count)]
    return {"numbered": numbered, "random": [secrets.token_hex(8) for _ in range(count)]}


def spread(cluster: Cluster, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Give for each way to name profiles how they share the nodes and the slots; the cluster computes each slot."""
    rows = []
    for way, names in named(NAMES).items():
        say(f"slots of {len(names)} names, {way}")
        for profile in names:
            _in_one_slot(cluster, profile)
        slots = [slot_of(name) for name in names]
        nodes = _owners(cluster, slots)
        by_range = Counter(slot * RANGES // SLOTS for slot in slots)
        by_node = [nodes.count(node) for node in range(NODES)]
        rows.append(
            {
                "names": way,
                "profiles": len(names),
                "by_node": by_node,
                "distinct_slots": len(set(slots)),
                "most_in_a_slot": max(Counter(slots).values()),
                "families": len(KEYS),
                "chi2_nodes": judged(by_node),
                "chi2_ranges": judged([by_range[n] for n in range(RANGES)]),
            }
        )
    return rows


def judged(counts: Sequence[int]) -> dict[str, float]:
    """Give chi-square against an even spread, with its mean and deviation when chance alone spreads."""
    even, freedom = sum(counts) / len(counts), len(counts) - 1
    value = sum((count - even) ** 2 for count in counts) / even
    return {"value": round(value, 2), "mean": freedom, "deviation": round(sqrt(2 * freedom), 2)}


def _owners(cluster: Cluster, slots: Iterable[int]) -> list[int]:
    owners = cluster.owners()
    return [owners[slot] for slot in slots]


def _in_one_slot(cluster: Cluster, profile: str) -> None:
    """Hold every family of keys to the slot of the profile; raise RuntimeError for one that lives elsewhere."""
    wanted = slot_of(profile)
    spelled = [build_key(profile, key.name, *(HOSTILE for _ in key.parts)) for key in KEYS]
    for key, slot in zip(KEYS, cluster.slots(spelled), strict=True):
        if slot != wanted:
            raise RuntimeError(f"{key.pattern()} of {profile} is in slot {slot}, the profile in {wanted}")


def loaded(cluster: Cluster, profiles: int, seconds: float, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Let two processes create, claim and complete by batches in many profiles; give what each node did.

    A move is an event of a history: a creation, a claim, a completion.
    """
    names = named(profiles)["numbered"]
    say(f"load on {profiles} profiles for {seconds:.0f} seconds")
    for name in names:
        peopled(cluster.url, name)
    with ExitStack() as stack:
        busy = stack.enter_context(sides(cluster.as_server(), "turns", PROCESSES))
        for n, side in enumerate(busy):
            side.ask(names[n::PROCESSES])
        for side in busy:
            side.answer()
        time.sleep(min(1.0, seconds))
        gauges = [Gauge(member) for member in cluster.members]
        before = _events(cluster, names)
        with ExitStack() as measured:
            for gauge in gauges:
                measured.enter_context(gauge)
            time.sleep(seconds)
        after = _events(cluster, names)
        for side in busy:
            side.ask()
        for side in busy:
            side.answer()
    moves, held = [0] * NODES, [0] * NODES
    for name, node in zip(names, _owners(cluster, map(slot_of, names)), strict=True):
        held[node] += 1
        moves[node] += after[name] - before[name]
    return [_row(*found) for found in zip(gauges, held, moves, strict=True)]


def _row(gauge: Gauge, profiles: int, moves: int) -> dict[str, Any]:
    return {
        "profiles": profiles,
        "moves_a_second": round(moves / gauge.seconds, 1),
        "scripts_a_second": round(gauge.scripts / gauge.seconds, 1),
        "redis_us_a_move": round(gauge.cpu_us / moves, 2) if moves else 0.0,
        "redis_busy": round(gauge.busy, 3),
    }


def _events(cluster: Cluster, names: Sequence[str]) -> dict[str, int]:
    """Give the number of the newest event of each profile."""
    owners = _owners(cluster, map(slot_of, names))
    return {
        name: int(cluster.call(node, "HGET", build_key(name, "profile"), "seq") or 0)
        for name, node in zip(names, owners, strict=True)
    }
