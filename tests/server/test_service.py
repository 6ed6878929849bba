"""Rate limits under load, holders and background work."""

from __future__ import annotations

from contextlib import ExitStack

from tests.server.helpers import CREATE, pause_writes
from tests.support.http_server import RunningServer, read_response
from tests.support.queue import Queue
from tests.support.servers import wait_until


def test_rate_limit_counts_calls_that_are_still_waiting_for_redis(queue: Queue, conductor: str) -> None:
    with RunningServer(queue.engine.url, calls_per_second=0.001, retry_seconds=45) as server, ExitStack() as stack:
        with pause_writes(queue):
            connections = [stack.enter_context(server.connect()) for _ in range(100)]
            for connection in connections:
                connection.sendall(server.encode("POST", CREATE, b'{"kind":"k"}', token=conductor))
            assert server.request("GET", "/v1/tools").status == 200  # the server has read the earlier requests
        assert sorted(read_response(connection).status for connection in connections) == [200] + [429] * 99


def test_long_poll_waits_under_the_callers_holder(server: RunningServer, queue: Queue, worker: str) -> None:
    with server.connect() as connection:
        headers = {"Prefer": "wait=30", "Shampoo-Holder": "laptop"}
        connection.sendall(server.encode("POST", "/v1/tools/job_claim", b"{}", headers, worker))
        wait_until(lambda: queue.command("EXISTS", queue.key("waiting", "")), "the claim is waiting")
        (key,) = queue.command("KEYS", queue.key("waiter", "x")[:-1] + "*")
        assert queue.command("HGET", key, "holder") == b"laptop"
