"""Clients follow a profile to another cluster node after a slot migration or a failover."""

from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from shampoo_queue import admin
from tests.support.client_modes import MODES, ClientMode
from tests.support.cluster import move_slot, owns_slot
from tests.support.load import Load, RetryingLoad
from tests.support.retention import set_retention, stored_job_ids
from tests.support.servers import Cluster, wait_until
from tests.support.writes import Session, call_every_tool
from tests.system.faults.helpers import OpenScenario, both_servers, no_leaked_connections

pytestmark = pytest.mark.slow


def test_clients_follow_a_migrated_slot_without_leaking_connections(
    binary: str, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario
) -> None:
    cluster = cleanup.enter_context(Cluster(binary, tmp_path))
    scenario = open_scenario(cluster.url)
    queue = scenario.queue
    for name in MODES:
        with closing(ClientMode(name)) as mode:
            session = Session(mode.open(queue))
            node = move_slot(cluster, queue.slot)
            call_every_tool(session, scenario, partial(node.call, "FUNCTION", "FLUSH"))
            assert node.call("CLUSTER", "COUNTKEYSINSLOT", queue.slot) == len(queue.snapshot())
        with no_leaked_connections(cluster.nodes), closing(ClientMode(name)) as mode:
            client = mode.open(queue).client("c")
            move_slot(cluster, queue.slot)
            client.lane_list()


@both_servers
def test_load_survives_a_manual_failover_and_then_a_crash(
    binary: str, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario
) -> None:
    cluster = cleanup.enter_context(Cluster(binary, tmp_path, replicas=1))
    queue = open_scenario(cluster.url).queue
    first = next(node for node in cluster.nodes if owns_slot(node, queue.slot))
    second = next(node for node in cluster.nodes if node.call("INFO", "replication").get("master_port") == first.port)

    with Load(cluster.url, queue.profile) as load:
        second.call("CLUSTER", "FAILOVER")
        wait_until(lambda: owns_slot(second, queue.slot), "the replica takes over")
        load.wait_for_progress()
    load.drain_and_check(queue)

    with RetryingLoad(cluster.url, queue.profile, durability="replicated:1") as replicated_load:
        second.kill()
        wait_until(lambda: owns_slot(first, queue.slot), "the replica takes over")
        second.start()
        replicated_load.wait_for_progress()
    replicated_load.created += load.created
    replicated_load.drain_and_check(queue)


@both_servers
def test_deletion_continues_after_a_failover(
    binary: str, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario
) -> None:
    cluster = cleanup.enter_context(Cluster(binary, tmp_path, replicas=1))
    queue = open_scenario(cluster.url).queue
    set_retention(queue, keep_jobs=5, keep_history=10)
    primary = next(node for node in cluster.nodes if owns_slot(node, queue.slot))
    replica = cluster.nodes[cluster.nodes.index(primary) + 3]

    # One thread, because others could get a job deleted before the retry of its completion.
    with Load(cluster.url, queue.profile, threads=1) as load:
        load.wait_for_progress(rounds=50)
        replica.call("CLUSTER", "FAILOVER")
        wait_until(lambda: owns_slot(replica, queue.slot), "the replica takes over")
        load.wait_for_progress(rounds=50)

    assert (load.errors, load.completed) == ([], load.created)
    stored = stored_job_ids(queue)
    assert set(load.created[-5:]) <= stored <= set(load.created[-40:])
    assert admin.doctor(queue.shampoo) == []
