"""Servers forget scripts at any time; every call loads what it needs and acts once."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from shampoo_queue.transport import scripts
from tests.conftest import REAL
from tests.support.queue import Clock, Queue
from tests.support.servers import Cluster, SentinelTrio, Server
from tests.system.faults.cases import Stage, call_every_tool
from tests.system.faults.conftest import Open, Start, closing_all_of
from tests.system.faults.flavours import Asyncio, Blocking

Connect = Callable[..., Blocking | Asyncio]


def known(queue: Queue) -> int:
    """How many of the scripts the server of the profile knows at the moment."""
    every = [queue.script(name).sha for name in scripts.names()]
    return sum(queue.command("SCRIPT", "EXISTS", *every))


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_every_tool_acts_once_after_a_flush_before_each_call(queue: Queue, clock: Clock, connect: Connect) -> None:
    """Field report 13: SCRIPT FLUSH, then each of the nine tools."""
    mode = connect(queue, queue.engine.url)
    call_every_tool(mode, Stage(queue), lambda: queue.command("SCRIPT", "FLUSH"))


def test_every_tool_acts_once_after_a_restart_of_the_server(start: Start, opened: Open, connect: Connect) -> None:
    """Field report 13: the server is restarted with its data; the open connections are dead and no script is known."""
    server = start("--appendonly", "yes")
    queue = opened(server.url)
    queue.stop_clock()
    stage = Stage(queue)
    mode = connect(queue, server.url)
    call_every_tool(mode, stage)
    server.restart()
    assert known(queue) == 0
    call_every_tool(mode, stage)
    assert known(queue) > 0


def test_a_move_cut_by_a_restart_of_the_server_is_made_once(start: Start, opened: Open, connect: Connect) -> None:
    """Field report 13: a connection of the pool breaks between any two calls; the call itself is not refused."""
    server = start("--appendonly", "yes", "--appendfsync", "always")
    queue = opened(server.url)
    stage, mode = Stage(queue), connect(queue, server.url)
    jobs = []
    for _ in range(3):
        jobs.append(mode.tool("c", "job_create", kind="k", project="p")["job_id"])
        server.kill()
        server.revive()
    for job_id in jobs:
        assert mode.tool("w", "job_claim")["job_id"] == job_id
    assert stage.events_after(0).count("job.created") == len(jobs)


def test_every_tool_acts_once_after_a_failover(trio: SentinelTrio, opened: Open, connect: Connect) -> None:
    """Field report 13: the new primary never saw a script."""
    queue = opened(trio.url)
    queue.stop_clock()
    stage, mode = Stage(queue), connect(queue, trio.url)
    call_every_tool(mode, stage)
    trio.failover()
    trio.primary.call("SCRIPT", "FLUSH")  # it may have been primary in another test
    call_every_tool(mode, stage)


def test_every_tool_acts_once_on_a_cluster_whose_nodes_forget(cluster: Cluster, opened: Open, connect: Connect) -> None:
    """Field report 13: flush each node of a cluster before each of the nine tools."""
    queue = opened(cluster.url)
    queue.stop_clock()

    def flush() -> None:
        for node in cluster.nodes:
            node.call("SCRIPT", "FLUSH")

    call_every_tool(connect(queue, cluster.url), Stage(queue), flush)


def test_every_tool_acts_once_after_the_profile_moved_to_another_node(
    cluster: Cluster, opened: Open, connect: Connect
) -> None:
    """Field report 13: the slot moves while nobody calls; the new node knows no script, and the old one redirects."""
    queue = opened(cluster.url)
    queue.stop_clock()
    stage, mode = Stage(queue), connect(queue, cluster.url)
    call_every_tool(mode, stage)
    slot = queue.slot
    there = move_slot(cluster, slot)
    there.call("SCRIPT", "FLUSH")
    call_every_tool(mode, stage)
    assert there.call("CLUSTER", "COUNTKEYSINSLOT", slot) == len(queue.snapshot())


def test_closing_leaves_no_connection_to_the_node_that_held_the_profile(
    cluster: Cluster, opened: Open, connect: Connect
) -> None:
    """Field report 13: nor to the one that holds it now."""
    queue = opened(cluster.url)
    stage = Stage(queue)
    slot = queue.slot
    with closing_all_of(cluster.nodes):
        mode = connect(queue, cluster.url)
        mode.tool("c", "lane_list")
        move_slot(cluster, slot)
        mode.tool("c", "lane_list")
        mode.close()
    assert stage.events_after(0)  # and the other clients found it too


def move_slot(
    cluster: Cluster, slot: int, at_once: int = 100, meanwhile: Callable[[], object] = lambda: None
) -> Server:
    """Move a slot with its keys to the next node, as an operator does, and give that node.

    Something may be done between each number of keys and the next, and before the first.
    """
    nodes = cluster.nodes[:3]
    holder = next(n for n, node in enumerate(nodes) if node.call("CLUSTER", "COUNTKEYSINSLOT", slot))
    here, there = nodes[holder], nodes[(holder + 1) % 3]
    ids = {node: str(node.call("CLUSTER", "MYID")) for node in (here, there)}
    there.call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[here])
    here.call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[there])
    meanwhile()
    while keys := here.call("CLUSTER", "GETKEYSINSLOT", slot, at_once):
        here.call("MIGRATE", there.host, there.port, "", 0, 5000, "KEYS", *keys)
        meanwhile()
    for node in (there, here, *nodes):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", ids[there])
    return there
