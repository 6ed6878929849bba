"""A profile's slot migrates between cluster nodes under load."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.conftest import program
from tests.support.cluster import move_slot, owns_slot
from tests.support.load import Load, open_queue
from tests.support.queue import Queue
from tests.support.servers import Cluster, wait_until
from tests.support.writes import Scenario


def everything(queue: Queue) -> Scenario:
    """Put something of every family that is moved into a profile, and more than one page of what can be long."""
    scenario = Scenario(queue)
    scenario.approve_lane()
    scenario.claim_job()
    conductor, shampoo = scenario.conductor, queue.shampoo
    conductor.create_many([{"kind": "k0", "project": "p", "payload": "x" * n} for n in range(540)])
    queue.create(conductor, 3, kind="k1", project="p")
    conductor.job_create(kind="in-a-lane", lane_id=scenario.lane)
    shampoo.registry.add_principal("many", grants=[f"project-{n}" for n in range(600)])
    shampoo.ops.limit_kind("k1", 3)
    shampoo.ops.change_project_setting("p", "max_jobs", 1_000_000)
    shampoo.ops.drain("holder", "host-7")
    shampoo.registry.issue_token("w")
    for _ in range(5):
        exhausting = scenario.worker.job_claim(kind="k0", lease_seconds=60)
        scenario.worker.release(exhausting)
    return scenario


@pytest.fixture(scope="module", params=["valkey"])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(program(request.param), tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def spread(cluster: Cluster) -> Iterator[Queue]:
    """A fresh profile in the cluster."""
    queue = open_queue(cluster.url)
    yield queue
    queue.close()


def move_atomically(cluster: Cluster, slot: int) -> None:
    """Let Valkey move a slot as a whole to the next node, and wait until it has."""
    holder = next(n for n, node in enumerate(cluster.nodes) if node.call("CLUSTER", "COUNTKEYSINSLOT", slot))
    here, there = cluster.nodes[holder], cluster.nodes[(holder + 1) % 3]
    here.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", there.call("CLUSTER", "MYID"))
    wait_until(
        lambda: bool(there.call("CLUSTER", "COUNTKEYSINSLOT", slot)) and owns_slot(there, slot), "the slot has moved"
    )


def test_a_slot_moves_as_a_whole_under_load(cluster: Cluster, spread: Queue) -> None:
    """Valkey 9 moves a slot atomically: nothing is paused, and no call fails."""
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile) as load:
        for _ in range(3):
            move_atomically(cluster, slot)
            load.wait_for_progress()
    load.check(spread)


@pytest.mark.parametrize("cluster", ["valkey", "redis"], indirect=True)
def test_a_slot_moves_key_by_key_while_its_profile_is_paused(cluster: Cluster, spread: Queue) -> None:
    """The classic way: a script never sees half a profile, for none runs meanwhile."""
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile) as load:
        for _ in range(2):
            spread.shampoo.ops.pause_profile("to another node")
            number = int(spread.command("HGET", spread.key("profile"), "seq"))
            move_slot(cluster, slot)
            assert int(spread.command("HGET", spread.key("profile"), "seq")) == number
            spread.shampoo.ops.resume_profile()
            load.wait_for_progress()
    load.check(spread)


@pytest.mark.slow
def test_a_slot_moves_to_and_fro_for_a_long_time_under_load(cluster: Cluster, spread: Queue) -> None:
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile, threads=4) as load:
        for n in range(12):
            if n % 2:
                move_atomically(cluster, slot)
            else:
                spread.shampoo.ops.pause_profile()
                move_slot(cluster, slot)
                spread.shampoo.ops.resume_profile()
            load.wait_for_progress(10)
    load.check(spread)
