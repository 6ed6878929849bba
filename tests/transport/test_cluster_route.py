"""Cluster routing, on single nodes."""

import asyncio

import pytest
from redis.exceptions import AskError, ClusterDownError, MovedError

from shampoo_queue import AsyncShampoo, Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.transport import topology
from tests.support.servers import HOST, Server, wait_until
from tests.transport.helpers import (
    StartServer,
    spin,
)


@pytest.mark.costly
def test_moved_is_followed_and_ask_is_not(start_server: StartServer) -> None:
    server = start_server("--cluster-enabled", "yes")
    server.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    slot = server.call("CLUSTER", "KEYSLOT", "p")
    with Shampoo.connect(f"redis+cluster://{HOST}:1,{HOST}:{server.port}", profile="p") as shampoo:
        route = shampoo.transport.route
        wait_until(lambda: not route.is_searching(), "the search ends")
        route.recover(AskError(f"{slot} other:2"))
        assert route.node == (HOST, server.port)
        route.recover(MovedError(f"{slot} {HOST}:2"))
        assert (route.node, route.global_node) == ((HOST, 2), (HOST, server.port))
        shampoo.registry.add_principal("c")
        assert route.node == (HOST, server.port)


@pytest.fixture
def nodes(start_server: StartServer) -> list[Server]:
    """Two nodes that each claim every slot, like an old and a new primary on two sides of a partition."""
    nodes = [start_server("--cluster-enabled", "yes") for _ in range(2)]
    for node in nodes:
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    return nodes


@pytest.mark.costly
def test_isolated_node_is_left(nodes: list[Server]) -> None:
    old, new = nodes
    route = topology.resolve_route(f"redis+cluster://{HOST}:{old.port},{HOST}:{new.port}", "p")
    route.search()
    wait_until(lambda: route.node == (HOST, old.port) and not route.is_searching(), "the search ends")
    route.recover(ClusterDownError("The cluster is down"))
    wait_until(lambda: route.node == (HOST, new.port), "the route changes")


@pytest.mark.costly
def test_silent_node_is_left_although_the_caller_gave_up(nodes: list[Server]) -> None:
    old, new = nodes

    async def run() -> None:
        async with AsyncShampoo.connect(f"redis+cluster://{HOST}:{old.port},{HOST}:{new.port}") as shampoo:
            old.pause()
            call = asyncio.create_task(shampoo.client("c").lane_list())
            await spin()
            call.cancel()
            old.kill()  # Quicker than waiting for the socket to time out.
            route = shampoo.transport.route
            await asyncio.to_thread(wait_until, lambda: route.node == (HOST, new.port), "the route changes", 10)

    asyncio.run(run())


def test_unassigned_slot_is_reported(start_server: StartServer) -> None:
    server = start_server("--cluster-enabled", "yes")
    with pytest.raises(Unavailable, match="no node owns slot"):
        Shampoo.connect(f"redis+cluster://{HOST}:{server.port}", retry_seconds=0)
