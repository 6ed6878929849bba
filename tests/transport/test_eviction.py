"""A server that evicts any key gets no new work."""

import logging

import pytest

from shampoo_queue import Shampoo, Unavailable
from shampoo_queue.client.periodic import Scheduler
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations.queries.probes import find_rejection
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until


def evict(server: Server, policy: str = "allkeys-lru", maxmemory: str = "200mb") -> None:
    server.call("CONFIG", "SET", "maxmemory", maxmemory, "maxmemory-policy", policy)


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random"])
def test_new_work_is_refused_while_old_work_finishes(private_queue: Queue, server: Server, policy: str) -> None:
    clock = private_queue.stop_clock()
    client = private_queue.shampoo.client("c")
    job_id = client.job_create(kind="k", request_id="first").job_id
    evict(server, policy)
    clock.advance(1)
    before = private_queue.contents()
    with pytest.raises(Unavailable, match=f"{policy}.*SHAMPOO_ALLOW_EVICTION") as refusal:
        client.job_create(kind="k")
    assert not refusal.value.retryable
    assert private_queue.contents() == before
    rejection = private_queue.shampoo.execute(find_rejection())
    assert rejection and rejection.cause == "eviction"
    assert client.job_create(kind="k", request_id="first").job_id == job_id
    assert client.complete(client.job_claim()).state == "completed"
    evict(server, "noeviction")
    assert client.job_create(kind="k").state == "queued"


@pytest.mark.costly
@pytest.mark.parametrize("policy, maxmemory", [("allkeys-lru", "0"), ("volatile-lru", "200mb")])
def test_server_that_keeps_jobs_gets_them(private_queue: Queue, server: Server, policy: str, maxmemory: str) -> None:
    evict(server, policy, maxmemory)
    assert private_queue.shampoo.client("c").job_create(kind="k").state == "queued"


@pytest.mark.costly
def test_variable_accepts_the_risk_for_its_own_process(
    private_queue: Queue, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    evict(server)
    monkeypatch.setenv("SHAMPOO_ALLOW_EVICTION", "True")
    with private_queue.connect() as shampoo:
        assert shampoo.client("c").job_create(kind="k").state == "queued"
        assert shampoo.execute(find_rejection()) is None
    with pytest.raises(Unavailable):
        private_queue.shampoo.client("c").job_create(kind="k")
    monkeypatch.setenv("SHAMPOO_ALLOW_EVICTION", "maybe")
    with pytest.raises(ConfigurationError, match="must be 1 or 0"):
        private_queue.connect()


@pytest.mark.costly
def test_policy_is_read_once_a_second(private_queue: Queue, server: Server) -> None:
    private_queue.stop_clock()
    client = private_queue.shampoo.client("c")
    client.job_create(kind="k")
    server.call("CONFIG", "RESETSTAT")
    private_queue.create(client, 5)
    assert "cmdstat_info" not in server.call("INFO", "commandstats")


@pytest.mark.costly
def test_refused_tick_is_reported_and_fires_later(
    private_queue: Queue, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    clock = private_queue.stop_clock()
    shampoo = private_queue.shampoo
    shampoo.client("c").add_schedule("nightly", "* * * * *", project="")
    scheduler = Scheduler(shampoo.operator, private_queue.profile)
    evict(server)
    clock.advance(60)
    with caplog.at_level(logging.WARNING):
        scheduler.poll(shampoo.execute)
    (warning,) = caplog.messages
    assert "nightly" in warning and "allkeys-lru" in warning
    evict(server, "noeviction")
    scheduler.poll(shampoo.execute)
    assert len(shampoo.ops.jobs().entries) == 1


@pytest.mark.costly
def test_http_client_does_not_retry_the_refusal(
    private_queue: Queue, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    token = private_queue.shampoo.registry.issue_token("c").token
    evict(server)
    caplog.set_level(logging.INFO)
    with (
        RunningServer(server.url) as running,
        Shampoo.connect(running.url, token=token) as shampoo,
        pytest.raises(Unavailable, match="allkeys-lru") as refusal,
    ):
        shampoo.client().job_create(kind="k")
    assert not refusal.value.retryable
    assert sum("job.create.v1 503" in message for message in caplog.messages) == 1


@pytest.mark.costly
@pytest.mark.parametrize("policy, maxmemory", [("allkeys-lru", "200mb"), ("noeviction", "1")], ids=["evicts", "full"])
def test_schedule_whose_tick_would_be_refused_is_not_active(
    private_queue: Queue, server: Server, policy: str, maxmemory: str
) -> None:
    client = private_queue.shampoo.client("c")
    client.add_schedule("k", "* * * * *")
    evict(server, policy, maxmemory)
    wait_until(lambda: client.schedules()[0]["status"] == "unavailable", "the schedule is unavailable", 10)
    evict(server, "noeviction")
    assert client.schedules()[0]["status"] == "active"
