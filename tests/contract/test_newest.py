"""The newest lane of each quorum, by which ``lane_list`` puts off looks: it spares commands, no answer rests on it."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from redis import Redis

from shampoo_queue import Client, admin
from shampoo_queue.contract import LANE_STATES
from tests.conftest import REAL
from tests.contract.helpers import PROJECT, create_lane, quorum_with
from tests.support.queue import Queue

every_engine = pytest.mark.parametrize("engine", ["memory", *REAL], indirect=True)
MANY = 12  # quorums, more than are opened without a look at the key
STEPS = {state: ("in_progress", state) for state in ("done", "failed")} | {
    "open": (),
    "in_progress": ("in_progress",),
    "cancelled": ("cancelled",),
}


def known(queue: Queue) -> dict[str, float]:
    """Read the key: the number of each quorum's newest lane, and under '' how many lanes it knows of."""
    kind, content, _ = queue.snapshot().get(queue.key("newest"), ("zset", [], -1))
    assert kind == "zset"
    return dict(content)


def mend(queue: Queue) -> None:
    """Let the doctor make the key right, which the audit after every test asks for."""
    admin.doctor(queue.shampoo, repair=True)


def listed(client: Client, **filters: Any) -> list[str]:
    given: dict[str, Any] = {"limit": 100} | filters
    return [entry.lane_id for entry in client.lane_list(**given).lanes]


def worker_in(queue: Queue, quorums: int) -> tuple[Client, Client, list[str]]:
    """Give a conductor, a worker who joined so many quorums, and these."""
    conductor = queue.principal("c", PROJECT, conductor=True)
    worker = queue.principal("w", PROJECT)
    return conductor, worker, [quorum_with(queue, "w") for _ in range(quorums)]


# What is listed ---------------------------------------------------------------------------------------------------


class World:
    """Quorums, lanes and callers at random, and what each caller must be shown."""

    def __init__(self, queue: Queue, seed: int) -> None:
        self.queue, self.chance = queue, random.Random(seed)
        self.conductor = queue.principal("c", "p", "q", conductor=True)
        self.grants = {"a": {"p"}, "b": {"p", "q"}, "d": {"q"}}
        self.callers = {name: queue.principal(name, *grants) for name, grants in self.grants.items()}
        self.quorums: dict[str, tuple[str, set[str]]] = {}
        for _ in range(26):
            project = self.chance.choice("ppq")
            joined = {name for name in self.callers if self.chance.random() < 0.7}
            self.quorums[quorum_with(queue, *joined, project=project)] = project, joined
        self.lanes: list[tuple[str, str, str]] = []  # oldest first: lane_id, quorum_id, state

    def create(self, count: int) -> None:
        """Create lanes, most of them in few quorums, and move some lanes on."""
        names = list(self.quorums)
        for _ in range(count):
            quorum_id = names[min(self.chance.randrange(len(names)), self.chance.randrange(len(names)))]
            state = self.chance.choice(LANE_STATES)
            lane_id = self.conductor.lane_create(quorum_id=quorum_id).lane_id
            for step in STEPS[state]:
                self.conductor.lane_set_state(lane_id=lane_id, state=step)
            self.lanes.append((lane_id, quorum_id, state))

    def expected(self, caller: str, limit: int, **filters: str) -> list[str]:
        found = []
        for lane_id, quorum_id, state in reversed(self.lanes):
            project, joined = self.quorums[quorum_id]
            facts = {"project": project, "state": state, "quorum_id": quorum_id}
            if caller in joined and project in self.grants[caller] and filters.items() <= facts.items():
                found.append(lane_id)
        return found[:limit]

    def asked(self) -> Iterator[dict[str, Any]]:
        for limit in (1, 7, 100):
            yield {"limit": limit}
            yield {"limit": limit, "project": self.chance.choice("pq")}
            yield {"limit": limit, "state": self.chance.choice(LANE_STATES)}
        yield {"limit": 20, "quorum_id": self.chance.choice(list(self.quorums))}
        yield {"limit": 20, "project": "p", "state": self.chance.choice(LANE_STATES)}

    def check(self) -> None:
        for (name, client), filters in itertools.product(self.callers.items(), self.asked()):
            assert listed(client, **filters) == self.expected(name, **filters), (name, filters)


def _another_type(queue: Queue) -> None:
    queue.command("DEL", queue.key("newest"))
    queue.command("SET", queue.key("newest"), "x")


WAYS: dict[str, Callable[[Queue], object]] = {
    "another type": _another_type,
    "lost": lambda queue: queue.command("DEL", queue.key("newest")),
    "more lanes than there are": lambda queue: queue.command("ZINCRBY", queue.key("newest"), 1, ""),
    "fewer lanes than there are": lambda queue: queue.command("ZINCRBY", queue.key("newest"), -1, ""),
    "no number of lanes": lambda queue: queue.command("ZREM", queue.key("newest"), ""),
}


@every_engine
@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 20))])
def test_whatever_the_key_says_the_same_lanes_are_listed(queue: Queue, seed: int) -> None:
    world = World(queue, seed)
    world.check()
    world.create(40)
    world.check()
    right = known(queue)
    assert right[""] == 40
    for spoil in WAYS.values():
        spoil(queue)
        world.check()
        queue.command("DEL", queue.key("newest"))
        queue.command(
            "ZADD", queue.key("newest"), *(part for name, at in right.items() for part in (f"{at:.0f}", name))
        )
    world.check()
    queue.command("DEL", queue.key("newest"))
    world.create(20)
    world.check()
    mend(queue)
    world.check()
    world.create(5)
    world.check()


# What the key knows -----------------------------------------------------------------------------------------------


@every_engine
def test_a_fresh_profile_knows_of_every_lane(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = quorum_with(queue), quorum_with(queue)
    assert known(queue) == {}
    for many, quorum_id in enumerate((first, first, second, first), 1):
        lane_id = create_lane(queue, conductor, quorum_id=quorum_id)
        seq = float(queue.command("HGET", queue.key("lane", lane_id), "seq"))
        has = known(queue)
        assert (has[""], has[quorum_id]) == (many, seq)
    assert set(known(queue)) == {"", first, second}


@every_engine
def test_a_lost_lane_and_an_unknown_one_do_not_make_up_for_each_other(queue: Queue) -> None:
    conductor, worker, quorums = worker_in(queue, MANY)
    made = [create_lane(queue, conductor, quorum_id=quorum_id) for quorum_id in quorums]
    lost = queue.key("lanes", "open", "all", "")
    seq = queue.command("ZSCORE", lost, made[4])
    queue.command("ZREM", lost, made[4])
    made += [create_lane(queue, conductor, quorum_id=quorum_id) for quorum_id in (quorums[0], quorum_with(queue, "w"))]
    assert listed(worker) == made[::-1]
    queue.command("ZADD", lost, int(seq), made[4])
    assert listed(worker) == made[::-1]
    mend(queue)


@every_engine
def test_a_key_of_another_type_stops_no_lane(queue: Queue) -> None:
    conductor, worker, quorums = worker_in(queue, MANY)
    _another_type(queue)
    made = [create_lane(queue, conductor, quorum_id=quorum_id) for quorum_id in quorums]
    assert listed(worker) == made[::-1]
    assert queue.command("GET", queue.key("newest")) == b"x"
    mend(queue)
    assert known(queue)[""] == MANY


# What it spares ---------------------------------------------------------------------------------------------------


def commands(queue: Queue, call: Callable[[], object]) -> dict[str, int]:
    """Count the commands that the server runs for a call; nobody else uses it meanwhile."""
    call()  # the script is known to the server
    with Redis.from_url(queue.engine.url) as server:
        before = server.info("commandstats")
        call()
        after = server.info("commandstats")
    many = {name: row["calls"] - before.get(name, {"calls": 0})["calls"] for name, row in after.items()}
    return {name.removeprefix("cmdstat_"): times for name, times in many.items() if times and name != "cmdstat_info"}


@pytest.mark.parametrize("engine", ["redis7"], indirect=True)
def test_a_thousand_quorums_are_asked_for_in_one_command(queue: Queue) -> None:
    conductor, worker, quorums = worker_in(queue, 1000)
    made = [create_lane(queue, conductor, quorum_id=quorum_id) for quorum_id in quorums]
    for limit in (1, 50, 100):
        counted = commands(queue, partial(worker.lane_list, limit=limit))
        assert counted["zmscore"] == 1
        assert counted["zrange"] <= 6 * limit
        assert sum(counted.values()) <= 7 * limit + 20
        in_state = commands(queue, partial(worker.lane_list, limit=limit, state="open"))
        assert sum(in_state.values()) <= 3 * limit + 20
    # None of the state: each quorum has to be opened, in one index.
    assert sum(commands(queue, partial(worker.lane_list, state="failed")).values()) <= 1000 + 20
    queue.command("ZINCRBY", queue.key("newest"), 1, "")
    assert commands(queue, worker.lane_list)["zrange"] >= 5000
    queue.command("ZINCRBY", queue.key("newest"), -1, "")
    made += [create_lane(queue, conductor, quorum_id=quorum_with(queue, "w")) for _ in range(3)]
    assert commands(queue, worker.lane_list)["zmscore"] == 2
    assert listed(worker) == made[:-101:-1]


@pytest.mark.parametrize("engine", ["redis7"], indirect=True)
def test_few_quorums_are_opened_at_once(queue: Queue) -> None:
    conductor, worker, quorums = worker_in(queue, 8)
    create_lane(queue, conductor, quorum_id=quorums[0])
    assert commands(queue, worker.lane_list).keys().isdisjoint({"zscore", "zmscore", "zcard"})
