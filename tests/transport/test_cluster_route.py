"""Cluster routing, on a single node."""

from __future__ import annotations

import pytest
import redis
import redis.asyncio
from redis.exceptions import AskError, MovedError

from shampoo_queue import EngineError, Shampoo
from shampoo_queue.transport import topology
from tests.support.servers import HOST
from tests.transport.helpers import (
    StartServer,
)


def test_moved_is_followed_and_ask_is_not(start_server: StartServer) -> None:
    server = start_server("--cluster-enabled", "yes")
    route = topology.resolve_route(f"redis+cluster://{HOST}:1,{HOST}:{server.port}", "p")
    server.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    slot = server.call("CLUSTER", "KEYSLOT", "p")
    route.start()
    route.recover(AskError(f"{slot} other:2"))
    assert route.node == (HOST, server.port)
    route.recover(MovedError(f"{slot} other:2"))
    assert (route.node, route.global_node) == (("other", 2), (HOST, server.port))
    route.recover(redis.ConnectionError())
    assert route.node == (HOST, server.port)


def test_unassigned_slot_is_reported(start_server: StartServer) -> None:
    server = start_server("--cluster-enabled", "yes")
    with pytest.raises(EngineError, match="no node owns slot"):
        Shampoo.connect(f"redis+cluster://{HOST}:{server.port}")
