"""Both drivers against a real server that stops, stalls or rejects writes."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.transport.retry import redis_error_code
from tests.support.client_modes import ClientMode
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.servers import Server
from tests.transport.helpers import (
    drop_connections,
    run_one_job,
    spin,
    wait_for_disk,
)


def test_call_succeeds_once_the_server_is_back(
    private_queue: Queue, server: Server, proxy: Proxy, mode: ClientMode
) -> None:
    client = mode.connect(proxy.url, profile=private_queue.profile, retry_seconds=45).client("c")
    client.job_create(kind="k")
    fault = proxy.plan(Kind.HOLD_REPLY)

    def crash() -> None:
        fault.wait_triggered()
        server.kill()
        proxy.cut()
        server.start()

    with ThreadPoolExecutor(1) as thread:
        restart = thread.submit(crash)
        assert client.job_create(kind="k").replayed
        restart.result()
    assert private_queue.events().count("job.created") == 2


@pytest.mark.costly
@pytest.mark.parametrize("blocks", [False, True])
def test_full_pool_of_the_callers_client_is_named(private_queue: Queue, server: Server, blocks: bool) -> None:
    if blocks:
        pool: redis.ConnectionPool = redis.BlockingConnectionPool.from_url(server.url, max_connections=2, timeout=0.01)
    else:
        pool = redis.ConnectionPool.from_url(server.url, max_connections=2)
    with Shampoo.connect(redis.Redis(connection_pool=pool), profile=private_queue.profile, retry_seconds=0) as queue:
        held = [pool.get_connection() for _ in range(2)]
        with pytest.raises(Unavailable, match=r"pool is full.*max_connections"):
            queue.client("c").job_create(kind="k")
        pool.release(held.pop())
        assert queue.client("c").job_create(kind="k").state == "queued"
    pool.disconnect()


@pytest.mark.costly
def test_refused_connection_has_a_known_outcome(private_queue: Queue, server: Server, mode: ClientMode) -> None:
    client = mode.open(private_queue, retry_seconds=0).client("c")
    server.kill()
    mode.runner.run(spin())
    with pytest.raises(Unavailable, match="the connection failed") as raised:
        client.job_create(kind="k")
    server.start()
    assert (raised.value.retryable, raised.value.outcome_unknown) == (True, False)
    assert client.job_create(kind="k").state == "queued"


@pytest.mark.integration
def test_timed_out_call_can_be_recovered_by_request_id(private_queue: Queue, proxy: Proxy, mode: ClientMode) -> None:
    client = mode.connect(f"{proxy.url}?socket_timeout=2", profile=private_queue.profile, retry_seconds=0).client("c")
    client.job_create(kind="k")
    fault = proxy.plan(Kind.HOLD_REPLY)
    with pytest.raises(Unavailable, match="timed out") as raised:
        client.job_create(kind="k")
    fault.release()
    assert raised.value.outcome_unknown
    assert client.lane_list().count == 0, "the late reply must not reach the next call"
    assert client.job_create(kind="k", request_id=raised.value.request_id).replayed


@pytest.mark.costly
@pytest.mark.parametrize(
    ("fault", "repair", "code"),
    [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "OOM"),
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE", "READONLY"),
        ("ACL SETUSER default -@scripting", "ACL SETUSER default +@scripting", "NOPERM"),
    ],
)
def test_rejected_write_reports_the_cause(
    private_queue: Queue, server: Server, fault: str, repair: str, code: str
) -> None:
    with private_queue.connect(retry_seconds=0) as shampoo:
        server.call(*fault.split())
        with pytest.raises(Unavailable) as raised:
            shampoo.client("c").job_create(kind="k")
        server.call(*repair.split())
        assert redis_error_code(raised.value) == code
        assert (raised.value.retryable, raised.value.outcome_unknown) == (code != "NOPERM", False)
        shampoo.client("c").job_create(kind="k")
    assert private_queue.events().count("job.created") == 1


@pytest.mark.costly
def test_connection_closed_while_idle_needs_no_retry(private_queue: Queue, server: Server, mode: ClientMode) -> None:
    client = mode.open(private_queue, retry_seconds=0).client("c")
    drop_connections(server)
    mode.runner.run(spin())
    assert client.job_create(kind="k").state == "queued"


@pytest.mark.costly
def test_embedded_server_is_restarted_after_a_crash(tmp_path: Path, mode: ClientMode) -> None:
    shampoo = mode.connect(f"embedded://{tmp_path}", retry_seconds=45)
    run_one_job(shampoo)
    wait_for_disk(tmp_path)
    os.kill(int((tmp_path / "server.lock").read_text()), signal.SIGKILL)
    run_one_job(shampoo)
