"""Rate limits under load, holders and background work."""

from contextlib import ExitStack

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.server.retention import RetentionTask
from shampoo_queue.storage.keys import GLOBAL_PROFILE, build_key
from tests.server.helpers import CREATE, pause_writes
from tests.support.http_server import RunningServer, read_response
from tests.support.queue import Clock, Queue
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
        wait_until(lambda: queue.command("EXISTS", queue.key("sleepers")), "the claim is waiting")
        (key,) = queue.command("KEYS", queue.key("waiter", "x")[:-1] + "*")
        assert queue.command("HGET", key, "holder") == b"laptop"


@pytest.mark.integration
def test_last_of_many_profiles_is_pruned(queue: Queue, conductor: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.server.retention.INTERVAL_SECONDS", 0.01)
    clock, client = queue.stop_clock(), queue.shampoo.client("boss")
    job_id = client.job_create(kind="k").job_id
    client.complete(client.job_claim())
    clock.advance(400 * 86_400)
    index, earlier = build_key(GLOBAL_PROFILE, "profiles"), [f"0-{n}" for n in range(260)]
    queue.command("SADD", index, *earlier)
    try:
        with RunningServer(queue.engine.url, maintenance=True):
            wait_until(lambda: not queue.command("EXISTS", queue.key("job", job_id)), "the job is pruned")
    finally:
        queue.command("SREM", index, *earlier)


@pytest.mark.costly
@pytest.mark.parametrize(("pass_seconds", "left"), [(0, 250), (3_600, 0)])
def test_retention_pass_ends_when_its_time_is_up(
    queue: Queue, clock: Clock, monkeypatch: pytest.MonkeyPatch, pass_seconds: int, left: int
) -> None:
    monkeypatch.setattr("shampoo_queue.server.retention.PASS_SECONDS", pass_seconds)
    boss = queue.principal("boss", "", conductor=True)
    boss.create_many([{"kind": "k"}] * 450)
    while claims := boss.claim_many(100):
        boss.finish_many(JobOutcome(claim, "completed") for claim in claims)
    clock.advance(8 * 86_400)
    RetentionTask(queue.profile).poll(queue.shampoo.execute)
    assert queue.command("ZCARD", queue.key("finished", "completed")) == left


def test_failed_retention_step_is_logged_once(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    queue.principal("boss")
    queue.command("SET", queue.key("finished", "failed"), "not a sorted set")
    task = RetentionTask(queue.profile)
    for _ in range(2):
        task.poll(queue.shampoo.execute)
    (message,) = caplog.messages
    assert queue.profile in message and "WRONGTYPE" in message
    queue.command("DEL", queue.key("finished", "failed"))
    task.poll(queue.shampoo.execute)
