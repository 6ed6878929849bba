"""A worker, a pump and an HTTP server run through failovers together, and finish every job.

The retention limits are so low that jobs are deleted throughout.
"""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from shampoo_queue.storage.keys import GLOBAL_PROFILE
from tests.support.cluster import move_slot, owns_slot
from tests.support.queue import Queue
from tests.support.retention import set_retention, stored_job_ids
from tests.support.servers import Cluster, SentinelTrio, Server, wait_until
from tests.system.faults.helpers import OpenScenario, wait_for_replication
from tests.system.faults.services import Services

# A frozen process stands for a lost machine, which does not even reset its connections.
pytestmark = pytest.mark.parametrize(
    ("binary", "fault"),
    [
        pytest.param("valkey", Server.kill, marks=pytest.mark.integration),
        pytest.param("redis", Server.pause, marks=pytest.mark.slow),
    ],
    indirect=["binary"],
)
Fault = Callable[[Server], None]
MAX_STORED_JOBS = 50  # of 72; one step follows the 200th event


def start_services(queue: Queue, folder: Path, cleanup: ExitStack) -> Services:
    set_retention(queue, keep_jobs=3, keep_history=10)
    return Services(queue, folder, cleanup)


def run_jobs(services: Services) -> None:
    services.wait_until_ready()  # A load balancer sends no request before this.
    services.create_jobs()
    services.wait_until_finished()


def lose_primary_while_busy(services: Services, fault: Fault, primary: Server, replica: Server) -> None:
    with services.busy():
        services.create_jobs(20)
        wait_for_replication(replica, primary)
        fault(primary)
    run_jobs(services)
    services.stop()


def test_sentinel(binary: str, fault: Fault, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario) -> None:
    sentinel = cleanup.enter_context(SentinelTrio(binary, tmp_path))
    queue = open_scenario(sentinel.url).queue
    services = start_services(queue, tmp_path, cleanup)
    run_jobs(services)

    wait_for_replication(sentinel.replica, sentinel.primary)
    sentinel.failover()
    wait_for_replication(sentinel.replica, sentinel.primary)
    run_jobs(services)

    lose_primary_while_busy(services, fault, sentinel.primary, sentinel.replica)
    assert len(stored_job_ids(queue)) <= MAX_STORED_JOBS


def test_cluster(binary: str, fault: Fault, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario) -> None:
    cluster = cleanup.enter_context(Cluster(binary, tmp_path, replicas=1))
    queue = open_scenario(cluster.url).queue
    # The failing node stores the profile and also the keys that the HTTP server shares between profiles.
    first = next(node for node in cluster.nodes if owns_slot(node, node.call("CLUSTER", "KEYSLOT", GLOBAL_PROFILE)))
    second = cluster.nodes[cluster.nodes.index(first) + 3]
    while not owns_slot(first, queue.slot):
        move_slot(cluster, queue.slot)
    services = start_services(queue, tmp_path, cleanup)
    run_jobs(services)

    second.call("CLUSTER", "FAILOVER")
    wait_until(lambda: owns_slot(second, queue.slot), "the replica takes over")
    run_jobs(services)

    lose_primary_while_busy(services, fault, second, first)
    assert len(stored_job_ids(queue)) <= MAX_STORED_JOBS
