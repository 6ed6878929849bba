"""Silent sentinels and nodes. The socket timeouts are so long that waiting for one would hang a test."""

import asyncio
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis
import redis.asyncio

from shampoo_queue import AsyncShampoo, Shampoo
from shampoo_queue.contract.errors import Unavailable
from tests.support.client_modes import ClientMode
from tests.support.servers import HOST, Server, wait_until
from tests.transport.helpers import Sentinel, StartServer, drop_connections, monitor, run_one_job

pytestmark = pytest.mark.integration

PATIENT = "socket_timeout=3600&socket_connect_timeout=3600"


@pytest.fixture
def silent_ports() -> Iterator[list[int]]:
    """More ports than one search asks, which accept connections and never reply."""
    with ExitStack() as stack:
        yield [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(20)]


def join(*ports: int) -> str:
    return ",".join(f"{HOST}:{port}" for port in ports)


def point_to(sentinel: Server, primary: Server) -> None:
    sentinel.call("SENTINEL", "REMOVE", "service")
    sentinel.call("SENTINEL", "MONITOR", "service", HOST, primary.port, 1)


@pytest.mark.parametrize("connected", [False, True])
def test_call_moves_to_a_primary_that_appears_while_it_waits(
    start_server: StartServer, silent_ports: list[int], mode: ClientMode, connected: bool
) -> None:
    old = start_server()
    new = start_server()
    sentinel = start_server(*monitor(old.port), server_class=Sentinel)
    url = f"redis+sentinel://{join(*silent_ports, sentinel.port)}/service?{PATIENT}"
    shampoo = mode.connect(url, retry_seconds=45) if connected else None
    old.pause()

    def fail_over() -> None:
        with sentinel.client() as client:
            before = client.info("stats")["total_connections_received"]
            wait_until(lambda: client.info("stats")["total_connections_received"] > before + 1, "it has asked twice")
        point_to(sentinel, new)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(fail_over)
        run_one_job(shampoo or mode.connect(url, retry_seconds=45))
    assert new.call("DBSIZE")


def test_new_connection_avoids_a_former_primary_that_is_still_up(start_server: StartServer, mode: ClientMode) -> None:
    old = start_server()
    new = start_server()
    sentinel = start_server(*monitor(old.port), server_class=Sentinel)
    shampoo = mode.connect(f"redis+sentinel://{join(sentinel.port)}/service")
    point_to(sentinel, new)
    drop_connections(old)
    mode.runner.run(asyncio.sleep(0.3))  # a search is reused for a quarter of a second
    run_one_job(shampoo)
    assert old.call("DBSIZE") == 0


def test_redis_py_sentinel_client(start_server: StartServer, silent_ports: list[int], mode: ClientMode) -> None:
    sentinel = start_server(*monitor(start_server().port), server_class=Sentinel)
    library = redis if mode.name == "sync" else redis.asyncio
    manager = library.Sentinel([(HOST, silent_ports[0]), (HOST, sentinel.port)], socket_timeout=3600)
    run_one_job(mode.connect(manager.master_for("service")))


def test_error_says_whether_sentinels_or_primary_are_silent(start_server: StartServer, silent_ports: list[int]) -> None:
    silent = silent_ports[0]
    sentinel = start_server(*monitor(silent), server_class=Sentinel)
    for port, target in ((silent, "sentinels"), (sentinel.port, f"primary {join(silent)}")):
        with pytest.raises(Unavailable, match=f"\ncannot reach the {target} of"):
            Shampoo.connect(f"redis+sentinel://{join(port)}/service", retry_seconds=1)


def test_silent_cluster_seeds(start_server: StartServer, silent_ports: list[int], mode: ClientMode) -> None:
    node = start_server("--cluster-enabled", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    run_one_job(mode.connect(f"redis+cluster://{join(*silent_ports, node.port)}?{PATIENT}", retry_seconds=45))


def test_retry_seconds_limits_the_wait_for_a_frozen_server(server: Server, mode: ClientMode) -> None:
    shampoo = mode.connect(f"{server.url}?{PATIENT}", retry_seconds=1)
    run_one_job(shampoo)
    server.pause()
    for was_sent in (True, False):  # on the open connection, then while connecting
        with pytest.raises(Unavailable, match="timed out") as raised:
            shampoo.client("c").job_create(kind="k")
        assert raised.value.outcome_unknown == was_sent
    server.resume()
    assert shampoo.client("c").lane_list().count == 0


def test_server_that_freezes_during_a_durability_check(server: Server, mode: ClientMode) -> None:
    run_one_job(mode.connect(server.url))
    shampoo = mode.connect(f"{server.url}?{PATIENT}", retry_seconds=1, durability="replicated:1", durability_seconds=1)

    def freeze() -> None:
        with server.client() as client:
            wait_until(lambda: client.info("clients")["blocked_clients"], "it waits for a replica")
        server.pause()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(freeze)
        with pytest.raises(Unavailable, match="timed out") as raised:
            shampoo.client("c").job_create(kind="k")
    server.resume()
    assert raised.value.outcome_unknown


@pytest.mark.parametrize("template", ["redis://{}", "redis+sentinel://{}/service", "redis+cluster://{}"])
def test_concurrent_first_calls_share_the_wait(template: str, silent_ports: list[int]) -> None:
    async def call() -> list[object]:
        shampoo = AsyncShampoo.connect(f"{template.format(join(silent_ports[0]))}?{PATIENT}", retry_seconds=0.1)
        calls = asyncio.gather(*(shampoo.client("c").lane_list() for _ in range(1000)), return_exceptions=True)
        await asyncio.sleep(0)
        time.sleep(0.2)  # A busy loop uses up retry_seconds before the first call has sent anything.
        return list(await calls)

    assert {type(result) for result in asyncio.run(call())} == {Unavailable}
