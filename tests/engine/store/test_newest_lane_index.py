"""The index of each quorum's newest lane makes ``lane_list`` cheaper but never changes its result."""

import itertools
import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from redis import Redis

from shampoo_queue import Client
from shampoo_queue.contract import LANE_STATES
from tests.contract.helpers import PROJECT, create_lane, quorum_with
from tests.support.queue import Queue

STEPS = {state: ("in_progress", state) for state in ("done", "failed")} | {
    "open": (),
    "in_progress": ("in_progress",),
    "cancelled": ("cancelled",),
}


def list_ids(client: Client, **filters: Any) -> list[str]:
    options: dict[str, Any] = {"limit": 100} | filters
    return [entry.lane_id for entry in client.lane_list(**options).lanes]


def worker_in(queue: Queue, quorums: int) -> tuple[Client, Client, list[str]]:
    """Return a conductor, a worker, and the IDs of the new quorums the worker participates in."""
    conductor = queue.principal("c", PROJECT, conductor=True)
    worker = queue.principal("w", PROJECT)
    return conductor, worker, [quorum_with(queue, "w") for _ in range(quorums)]


class Model:
    """Random quorums, lanes and callers, with the listing each caller should get."""

    def __init__(self, queue: Queue, seed: int) -> None:
        self.queue, self.rng = queue, random.Random(seed)
        self.conductor = queue.principal("c", "p", "q", conductor=True)
        self.grants = {"a": {"p"}, "b": {"p", "q"}, "d": {"q"}}
        self.callers = {name: queue.principal(name, *grants) for name, grants in self.grants.items()}
        self.quorums: dict[str, tuple[str, set[str]]] = {}
        for _ in range(26):
            project = self.rng.choice("ppq")
            joined = {name for name in self.callers if self.rng.random() < 0.7}
            self.quorums[quorum_with(queue, *joined, project=project)] = project, joined
        self.lanes: list[tuple[str, str, str]] = []  # oldest first: lane_id, quorum_id, state

    def create(self, count: int) -> None:
        """Create lanes in random states, skewed towards the first quorums."""
        names = list(self.quorums)
        for _ in range(count):
            quorum_id = names[min(self.rng.randrange(len(names)), self.rng.randrange(len(names)))]
            state = self.rng.choice(LANE_STATES)
            lane_id = self.conductor.lane_create(quorum_id=quorum_id).lane_id
            for step in STEPS[state]:
                self.conductor.call("lane_set_state", {"lane_id": lane_id, "state": step})
            self.lanes.append((lane_id, quorum_id, state))

    def expected(self, caller: str, limit: int, **filters: str) -> list[str]:
        result = []
        for lane_id, quorum_id, state in reversed(self.lanes):
            project, joined = self.quorums[quorum_id]
            fields = {"project": project, "state": state, "quorum_id": quorum_id}
            if caller in joined and project in self.grants[caller] and filters.items() <= fields.items():
                result.append(lane_id)
        return result[:limit]

    def sample_filters(self) -> Iterator[dict[str, Any]]:
        for limit in (1, 7, 100):
            yield {"limit": limit}
            yield {"limit": limit, "project": self.rng.choice("pq")}
            yield {"limit": limit, "state": self.rng.choice(LANE_STATES)}
        yield {"limit": 20, "quorum_id": self.rng.choice(list(self.quorums))}
        yield {"limit": 20, "project": "p", "state": self.rng.choice(LANE_STATES)}

    def check(self) -> None:
        for (name, client), filters in itertools.product(self.callers.items(), self.sample_filters()):
            assert list_ids(client, **filters) == self.expected(name, **filters), (name, filters)


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 4))])
def test_listing_matches_the_model(queue: Queue, seed: int) -> None:
    model = Model(queue, seed)
    model.check()
    model.create(40)
    model.check()


def count_commands(queue: Queue, call: Callable[[], object]) -> dict[str, int]:
    """Count the commands the server runs during a call."""
    call()  # load the script first
    with Redis(unix_socket_path=queue.connection_options["path"]) as server:
        before = server.info("commandstats")
        call()
        after = server.info("commandstats")
    count = {name: row["calls"] - before.get(name, {"calls": 0})["calls"] for name, row in after.items()}
    return {name.removeprefix("cmdstat_"): times for name, times in count.items() if times and name != "cmdstat_info"}


@pytest.mark.slow
def test_listing_cost_depends_on_the_limit_not_the_quorums(queue: Queue) -> None:
    conductor, worker, quorums = worker_in(queue, 1000)
    created = [create_lane(queue, conductor, quorum_id=quorum_id) for quorum_id in quorums]
    for limit in (1, 50, 100):
        counted = count_commands(queue, partial(worker.lane_list, limit=limit))
        assert counted["zmscore"] == 1
        assert counted["zrange"] <= 6 * limit
        assert sum(counted.values()) <= 7 * limit + 20
        in_state = count_commands(queue, partial(worker.lane_list, limit=limit, state="open"))
        assert sum(in_state.values()) <= 3 * limit + 20
    # With no lane in this state, one index per quorum has to be read.
    assert sum(count_commands(queue, partial(worker.lane_list, state="failed")).values()) <= 1000 + 20
    created += [create_lane(queue, conductor, quorum_id=quorum_with(queue, "w")) for _ in range(3)]
    assert count_commands(queue, worker.lane_list)["zmscore"] == 2
    assert list_ids(worker) == created[:-101:-1]
