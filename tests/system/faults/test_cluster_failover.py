"""A node of a cluster dies or hands over under load, and its replica goes on with the profile."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.project.deploy.load import Load, peopled
from tests.project.deploy.test_many_slots import judge
from tests.project.deploy.test_moving import holds
from tests.support.queue import Queue
from tests.support.servers import Cluster, Server, wait_until
from tests.system.faults.conftest import Open
from tests.system.faults.stubborn import Stubborn


@pytest.fixture(scope="module")
def cluster(many: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes that share the slots, each with a replica."""
    with Cluster(many, tmp_path_factory.mktemp("cluster"), replicas=1) as cluster:
        yield cluster


def pair(cluster: Cluster, queue: Queue) -> tuple[Server, Server]:
    """Give the node that holds a profile, and its replica."""
    holder = next(node for node in cluster.nodes if holds(node, queue.slot))
    return holder, next(
        node for node in cluster.nodes if node.call("INFO", "replication").get("master_port") == holder.port
    )


def test_a_node_hands_over_under_load_and_no_call_fails(cluster: Cluster, opened: Open) -> None:
    queue = opened(cluster.url)
    peopled(queue)
    with Load(cluster.url, queue.profile) as load:
        _, replica = pair(cluster, queue)
        replica.call("CLUSTER", "FAILOVER")
        wait_until(lambda: holds(replica, queue.slot), "the replica takes over")
        load.go_on()
    judge(queue, load)


def test_what_the_replica_confirmed_is_there_after_its_node_was_killed(cluster: Cluster, opened: Open) -> None:
    queue = opened(cluster.url)
    peopled(queue)
    node, replica = pair(cluster, queue)
    with Stubborn(cluster.url, queue.profile, durability="replicated:1") as load:
        node.kill()
        wait_until(lambda: holds(replica, queue.slot), "the replica takes over")
        node.start()
        load.go_on()
    judge(queue, load)
