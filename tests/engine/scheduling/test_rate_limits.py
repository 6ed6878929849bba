"""Profile-wide rate limits per job kind."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.contract.errors import InvalidArgument, LimitReached
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.worker import Worker
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    """A client with 20 jobs of kind "k" in two projects, limited to three claims in two seconds."""
    client = queue.principal("c", "acme", "globex", conductor=True)
    client.create_many({"kind": "k", "project": project} for project in ["acme", "globex"] * 10)
    queue.shampoo.ops.rate_limit_kind("k", "3/2s")
    return client


@pytest.mark.parametrize("engine", ["embedded", "memory", "evalsha"], indirect=True)
def test_no_window_exceeds_the_rate(queue: Queue, client: Client, clock: Clock) -> None:
    client.complete(client.job_claim())
    for seconds, allowed in ((1.999, 2), (0, 0), (0.001, 1), (1.998, 0), (0.001, 2), (100, 3)):
        clock.advance(seconds)
        assert [claim.attempts for claim in client.claim_many(10)] == [1] * allowed
        assert not client.job_claim(kind="k")
    assert queue.command("ZCARD", queue.key("rate_log", "k")) == 3


@pytest.mark.costly
def test_blocked_kinds_hide_no_other_kind(queue: Queue, client: Client) -> None:
    for n in range(49):
        queue.shampoo.ops.rate_limit_kind(f"slow{n}", "1/h")
        queue.shampoo.ops.pause("kind", f"paused{n}")
        client.create_many({"kind": f"{name}{n}", "project": "acme"} for name in ("slow", "slow", "paused"))
    assert len(client.claim_many(100)) == 3 + 49
    client.enqueue(kind="free", project="acme")
    assert client.job_claim().kind == "free"
    with pytest.raises(LimitReached):
        queue.shampoo.ops.rate_limit_kind("free", "1/h")


def test_concurrency_limit_applies_as_well(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.limit_kind("k", 2)
    for allowed in (2, 1, 0):
        assert len(client.finish_many(JobOutcome(claim, "completed") for claim in client.claim_many(10))) == allowed
    assert [(row["limit"], row["rate"]) for row in queue.shampoo.ops.status().kinds] == [(2, "3/2s")]


def test_only_regrouping_is_refunded(client: Client) -> None:
    first, second, third = client.claim_many(10)
    client.release(first)
    client.defer(second)
    assert not client.job_claim()
    client.defer(third, group="host")
    assert len(client.claim_many(10)) == 1


def test_waiters_sleep_until_the_rate_allows_a_claim(queue: Queue, client: Client, clock: Clock) -> None:
    waiters = Waiters(queue)
    client.job_claim()
    clock.advance(0.5)
    client.claim_many(10)
    assert (waiters.wait("c", "a", "k"), waiters.wait("c", "b")) == ("1500", "2500")
    client.enqueue(kind="k", project="acme")
    assert (waiters.notifications("a"), waiters.notifications("b")) == (0, 0)
    clock.advance(1.5)
    waiters.wait("c", "bystander", "other")
    assert (waiters.notifications("a"), waiters.notifications("b")) == (1, 0)
    clock.advance(0.5)  # the allowance grows before the first waiter claims
    client.job_claim()
    assert waiters.notifications("b") == 1


@pytest.mark.parametrize("rate", ["4/2s", None])
def test_raising_the_rate_wakes_waiters(queue: Queue, client: Client, rate: str | None) -> None:
    client.claim_many(10)
    assert Waiters(queue).waits("c", "a", "k")
    queue.shampoo.ops.rate_limit_kind("k", rate)
    assert Waiters(queue).notifications("a") == 1
    assert len(client.claim_many(10)) == (1 if rate else 10)


def test_new_rate_counts_earlier_claims(queue: Queue, client: Client, clock: Clock) -> None:
    client.claim_many(2)
    clock.advance(0.5)
    client.job_claim()
    queue.shampoo.ops.rate_limit_kind("k", "1/s")
    assert Waiters(queue).wait("c", "a", "k") == "1000"


def test_explain_reveals_only_the_times_of_visible_claims(queue: Queue, client: Client, clock: Clock) -> None:
    insider, outsider = queue.principal("insider", "acme"), queue.principal("outsider", "globex")
    insider.claim_many(10)
    for caller, project, until in ((insider, "acme", format_timestamp(clock.now + 2000)), (outsider, "globex", "")):
        job = caller.execute(explain_job(caller.caller, client.enqueue(kind="k", project=project).job_id))
        claim = caller.execute(explain_claim(queue.shampoo.operator, caller.principal))
        assert (job.reason, job.until) == (claim.reason, claim.until) == ("rate_limited", until)


def test_doctor_restores_a_lost_rate(queue: Queue, client: Client) -> None:
    queue.command("DEL", queue.key("rate_limits"))
    queue.command("HDEL", queue.key("profile"), "throttled", "controls")
    list(admin.doctor(queue.shampoo, repair=True))
    assert len(client.claim_many(10)) == 3


@pytest.mark.costly
def test_burst_worker_waits_for_the_rate(queue: Queue) -> None:
    queue.create(queue.principal("c", "acme", conductor=True), 3, project="acme")
    queue.shampoo.ops.rate_limit_kind("k", "2/s")
    worker = Worker()
    worker.handles("k")(lambda job: None)
    assert worker.run(queue.shampoo, "c", burst=True).completed == 3


@pytest.mark.parametrize("rate", ["", "100", "0/s", "1/0s", "1.5/s", "1/ms", "100001/d", 100])
def test_invalid_rate_is_rejected(queue: Queue, rate: Any) -> None:
    with pytest.raises(InvalidArgument, match="such as '100/m'"):
        queue.shampoo.ops.rate_limit_kind("k", rate)
