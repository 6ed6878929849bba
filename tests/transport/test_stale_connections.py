"""After a connection fails, a client prefers a new one, but keeps its idle ones until a new one has worked."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest
import redis

from shampoo_queue import AsyncShampoo, Unavailable
from shampoo_queue.storage.protocol import run_step
from shampoo_queue.transport import executor
from tests.support.client_modes import ClientMode
from tests.support.programs import require
from tests.support.proxy import Kind, Proxy
from tests.support.servers import HOST, Server, wait_until
from tests.transport.helpers import POP, StartServer, run_one_job, use_connections

pytestmark = pytest.mark.integration

IDLE = 4


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """Use Redis 7.0, because it lets redis-py connect without the password, and refuses only later commands."""
    return start_server(binary=require("redis-server"))


@pytest.fixture
def admin(server: Server) -> Iterator[redis.Redis]:
    with server.client() as admin:
        yield admin


@pytest.fixture
def shampoo(mode: ClientMode, proxy: Proxy, admin: redis.Redis) -> Any:
    """A client with four idle connections through the proxy. It does not retry, so each failed attempt shows."""
    shampoo = mode.connect(f"{proxy.url}?socket_timeout=3600&max_connections={IDLE}", retry_seconds=0)
    run_one_job(shampoo)
    use_connections(shampoo, mode, admin, IDLE)
    return shampoo


def break_one_connection(shampoo: Any, proxy: Proxy) -> None:
    proxy.plan(Kind.LOSE_REQUEST)
    with pytest.raises(Unavailable):
        shampoo.client("c").job_create(kind="k")


def list_connections(admin: redis.Redis) -> set[int]:
    return {int(client["id"]) for client in admin.client_list()} - {admin.client_id()}


def test_silent_connections_cost_one_attempt(mode: ClientMode, proxy: Proxy, admin: redis.Redis) -> None:
    shampoo = mode.connect(f"{proxy.url}?socket_timeout=3600", retry_seconds=3)
    run_one_job(shampoo)
    use_connections(shampoo, mode, admin, IDLE)
    proxy.blackhole()
    with pytest.raises(Unavailable, match="timed out"):
        shampoo.client("c").job_create(kind="k")
    run_one_job(shampoo)
    use_connections(shampoo, mode, admin, IDLE)


def test_stale_connections_are_closed_one_by_one(
    shampoo: Any, mode: ClientMode, proxy: Proxy, admin: redis.Redis
) -> None:
    old = list_connections(admin)
    break_one_connection(shampoo, proxy)
    run_one_job(shampoo)
    wait_until(lambda: len(old & list_connections(admin)) == IDLE - 2, "one is replaced", 10)
    use_connections(shampoo, mode, admin, IDLE)
    wait_until(lambda: not old & list_connections(admin), "all are replaced", 10)
    before = proxy.requests
    shampoo.client("c").lane_list()
    assert proxy.requests == before + 1


@pytest.mark.parametrize("obstacle", ["password", "maxclients", "replica", "silence"])
def test_stale_connections_are_used_if_new_ones_do_not_work(
    shampoo: Any, mode: ClientMode, proxy: Proxy, admin: redis.Redis, start_server: StartServer, obstacle: str
) -> None:
    with socket.create_server((HOST, 0)) as silent:
        if obstacle == "password":
            admin.config_set("requirepass", "new")
        elif obstacle == "maxclients":
            admin.config_set("maxclients", 1)
        elif obstacle == "replica":
            proxy.target = (HOST, start_server("--replicaof", HOST, "1").port)
        else:
            proxy.target = silent.getsockname()
        break_one_connection(shampoo, proxy)
        run_one_job(shampoo)
        use_connections(shampoo, mode, admin, IDLE - 1)


def test_trial_leaves_a_short_call_time_for_a_stale_connection(
    mode: ClientMode, proxy: Proxy, admin: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "MAX_TRIAL_SECONDS", 3600)
    monkeypatch.setattr(executor, "MIN_WAIT_SECONDS", 10)  # longer than `retry_seconds`, which must still apply
    shampoo = mode.connect(f"{proxy.url}?socket_timeout=3600", retry_seconds=4)
    run_one_job(shampoo)
    use_connections(shampoo, mode, admin, IDLE)
    proxy.plan(Kind.LOSE_REQUEST)
    trial = proxy.plan(Kind.SWALLOW, command="CLIENT")
    assert shampoo.client("c").job_create(kind="k").job_id
    assert trial.triggered.is_set()


def test_slow_connection_is_awaited_once_a_stale_one_has_failed_too(
    shampoo: Any, proxy: Proxy, admin: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "MAX_TRIAL_SECONDS", 0)
    monkeypatch.setattr(executor, "MAX_RETRIAL_SECONDS", 3600)
    old = list_connections(admin)
    break_one_connection(shampoo, proxy)
    proxy.delay = executor.CHECK_SECONDS  # too slow for a first trial
    break_one_connection(shampoo, proxy)
    shampoo.client("c").lane_list()
    wait_until(lambda: len(old & list_connections(admin)) == IDLE - 3, "a third one is replaced", 10)


@pytest.mark.parametrize("mode", ["sync"], indirect=True)
def test_stale_connection_is_used_at_the_thread_limit(
    shampoo: Any, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a thread, a trial could not be abandoned if its DNS lookup hung."""
    break_one_connection(shampoo, proxy)
    lookup = Mock(side_effect=socket.gaierror)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        patch.setattr(socket, "getaddrinfo", lookup)
        run_one_job(shampoo)
    lookup.assert_not_called()


@pytest.mark.parametrize("mode", ["sync"], indirect=True)
def test_close_during_a_wait_leaves_nothing_open(mode: ClientMode, proxy: Proxy, admin: redis.Redis) -> None:
    shampoo = mode.connect(f"{proxy.url}?socket_timeout=2")  # short, so that the wait polls again after the close
    run_one_job(shampoo)
    client = shampoo.client("c")
    job_id = client.job_create(kind="k").job_id
    held = proxy.plan(Kind.SWALLOW, command="BLPOP")
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(client.wait, job_id, timeout=3)
        held.wait_triggered()
        shampoo.close()
        held.release()
    assert isinstance(waiting.exception(), TimeoutError)
    wait_until(lambda: not list_connections(admin), "all connections are closed", 10)


@pytest.mark.parametrize("mode", ["sync"], indirect=True)
@pytest.mark.parametrize("command", ["CLIENT", "INFO"], ids=["connecting", "connected"])
def test_close_during_a_trial_leaves_nothing_open(shampoo: Any, proxy: Proxy, admin: redis.Redis, command: str) -> None:
    break_one_connection(shampoo, proxy)
    held = proxy.plan(Kind.HOLD_REPLY, command=command)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(shampoo.client("c").lane_list)
        held.wait_triggered()
        shampoo.close()
        held.release()
    wait_until(lambda: not list_connections(admin), "all connections are closed", 10)

    run_one_job(shampoo)  # a closed client can be used again, and then keeps its connection
    opened = admin.info()["total_connections_received"]
    run_one_job(shampoo)
    assert admin.info()["total_connections_received"] == opened


@pytest.mark.parametrize("mode", ["async"], indirect=True)
@pytest.mark.parametrize("command", ["BLPOP", "INFO"], ids=["call", "trial"])
def test_idle_connections_are_used_after_a_cancellation(
    shampoo: AsyncShampoo, mode: ClientMode, proxy: Proxy, admin: redis.Redis, command: str
) -> None:
    if command == "INFO":
        break_one_connection(shampoo, proxy)
    held = proxy.plan(Kind.SWALLOW, command=command)

    async def cancel() -> None:
        call = asyncio.create_task(shampoo.transport.run(run_step(POP)))
        await asyncio.to_thread(held.wait_triggered)
        call.cancel()
        await asyncio.wait([call])

    mode.runner.run(cancel())
    opened = admin.info()["total_connections_received"]
    use_connections(shampoo, mode, admin, IDLE - 1)
    assert admin.info()["total_connections_received"] == opened


def test_retry_needs_no_thread_of_the_event_loop(proxy: Proxy) -> None:
    """Abandoned trials can occupy every thread of the default executor with DNS lookups that hang."""
    released = threading.Event()

    async def run() -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        async with AsyncShampoo.connect(proxy.url) as shampoo:
            hanging = loop.run_in_executor(None, released.wait, 20)
            proxy.plan(Kind.LOSE_REQUEST)
            await shampoo.client().enqueue(kind="k")
            released.set()
            assert await hanging

    asyncio.run(run())
