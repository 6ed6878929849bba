"""Move slots between the nodes of a cluster under load, and look what became of every job."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from benchmarks.cluster import NODES, Cluster, cluster, slot_of
from benchmarks.scale_gauge import sides
from benchmarks.scale_processes import peopled
from shampoo_queue import Shampoo

PROCESSES = 2
PAGE = 1_000  # events
GAP = 0.05  # seconds of work between two moves
FOUND = ("jobs", "lost", "twice", "untold", "claimed_again", "findings")


@dataclass(frozen=True)
class Way:
    """How slots are moved: ``whole`` in one step, ``paused`` key by key while the profile is paused, ``unpaused`` when
    it is not.
    """

    name: str
    program: str


WAYS = (Way("whole", "valkey"), Way("paused", "valkey"), Way("paused", "redis"), Way("unpaused", "redis"))


def measure(ways: dict[Way, str], profiles: int, moves: int, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Make so many moves in each way, given with its server program; tell what became of every job."""
    rows = []
    for way, program in ways.items():
        say(f"{moves} slots move {way.name} on {way.program}, under load on {profiles} profiles")
        with cluster(program) as running:
            rows.append({"server": running.version, "way": way.name, **_moved(running, way.name, profiles, moves)})
    return rows


def _moved(running: Cluster, way: str, profiles: int, moves: int) -> dict[str, Any]:
    names = [f"live-{number:02}" for number in range(profiles)]
    for name in names:
        peopled(running.url, name)
    with ExitStack() as stack:
        opened = {
            name: stack.enter_context(Shampoo.connect(running.url, profile=name, operator="bench")) for name in names
        }
        busy = stack.enter_context(sides(running.as_server(), "live", PROCESSES))
        for n, side in enumerate(busy):
            side.ask(names[n::PROCESSES])
        for side in busy:
            side.answer()
        chance, took = random.Random(moves), []
        for n in range(moves):
            took.append(_move(running, way, opened[names[n % profiles]], names[n % profiles], chance))
            time.sleep(GAP)
        for side in busy:
            side.ask()
        told: dict[str, dict[str, Any]] = {}
        for side in busy:
            told |= side.answer()
        found = [_judged(opened[name], told[name]) for name in names]
    return {
        "profiles": profiles,
        "moves": moves,
        "move_ms": round(sorted(took)[len(took) // 2], 1),
        "longest_call_ms": max(one["longest_ms"] for one in told.values()),
        "refused": sum((Counter(one["refused"]) for one in told.values()), Counter()),
        **{name: sum(one[name] for one in found) for name in FOUND},
    }


def _move(running: Cluster, way: str, shampoo: Shampoo, profile: str, chance: random.Random) -> float:
    """Move a profile's slot to another node; give the milliseconds."""
    slot = slot_of(profile)
    to = (running.owners()[slot] + chance.randrange(1, NODES)) % NODES
    began = time.monotonic()
    match way:
        case "whole":
            running.move_whole(slot, to)
        case "paused":
            shampoo.ops.pause_profile("its slot moves")
            running.move_by_keys(slot, to)
            shampoo.ops.resume_profile()
        case "unpaused":
            running.move_by_keys(slot, to)
    return (time.monotonic() - began) * 1000


def _judged(shampoo: Shampoo, told: dict[str, Any]) -> dict[str, int]:
    """Hold what the callers were told against the history, and what is stored against it.

    ``lost`` jobs were created, as a caller was told or an event tells, and were not completed; ``twice`` completed
    more than once; ``untold`` completions were told to a worker, and no event tells of them.
    """
    events = _events(shampoo)
    created, completed = set(told["created"]), set(told["completed"])
    every = created | {job_id for name, job_id in events if name == "job.created"}
    counts = (
        len(every),
        sum(events["job.created", job_id] != 1 or not events["job.completed", job_id] for job_id in every),
        sum(many > 1 for (name, _), many in events.items() if name == "job.completed"),
        sum(not events["job.completed", job_id] for job_id in completed),
        sum(many > 1 for (name, _), many in events.items() if name == "job.claimed"),
        _findings(shampoo),
    )
    return dict(zip(FOUND, counts, strict=True))


def _events(shampoo: Shampoo) -> Counter[tuple[str, str]]:
    found: Counter[tuple[str, str]] = Counter()
    after: int | str | None = None
    while page := shampoo.history(after=after, limit=PAGE):
        found.update((event["event"], event["entity_id"]) for event in page)
        after = page[-1]["id"]
    return found


def _findings(shampoo: Shampoo) -> int:
    """Give how much ``shampoo verify`` and ``shampoo doctor`` find."""
    page = shampoo.ops.verify_page()
    while page.cursor is not None:
        page = shampoo.ops.verify_page(page)
    drifts, looked = 0, shampoo.ops.doctor_page()
    while True:
        drifts += len(looked.drifts)
        if looked.cursor is None:
            return page.found + drifts
        looked = shampoo.ops.doctor_page(looked.cursor)
