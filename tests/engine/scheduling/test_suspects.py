"""A worker gets one suspect at a time: a job whose lease has expired twice."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from tests.operations.helpers import worker_claim
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


def claim_after_expiries(client: Client, clock: Clock, expiries: int, group: str | None = None) -> JobClaimResult:
    """Create a job, let its lease expire so many times, and return its next claim."""
    client.enqueue(kind="a", group=group, group_limit=9 if group else None)
    for _ in range(expiries):
        assert client.job_claim(lease_seconds=1)
        clock.advance(1)
    return client.job_claim()


def test_only_expired_leases_are_counted(client: Client, clock: Clock) -> None:
    claim = claim_after_expiries(client, clock, 2)
    assert (claim.meta.expiries, claim.attempts) == (2, 3)
    client.release(claim)
    client.defer(client.job_claim())
    assert client.job_claim().meta.expiries == 2


def create_suspects(client: Client, clock: Clock, count: int, group: str | None = None, expiries: int = 2) -> list[str]:
    """Return the IDs of new jobs whose leases have expired so many times, in the order in which they are claimed."""
    client.create_many([{"kind": "a", "group": group, "group_limit": group and 9}] * count)
    for _ in range(expiries):
        job_ids = [claim.job_id for claim in client.claim_many(count, lease_seconds=1)]
        clock.advance(1)
    return sorted(job_ids)


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("kinds", [["a"], ["a", "b"]], ids=["one kind", "two kinds"])
@pytest.mark.parametrize(
    ("expiries", "suspect_delay", "claimed"),
    [(2, 0, 1), (2, 7, 0), (2, None, 3), (1, 7, 3)],
    ids=["worker without one", "worker with one", "plain claim", "expired once"],
)
def test_claim_takes_one_suspect_beside_ordinary_jobs(
    client: Client,
    clock: Clock,
    *,
    kinds: list[str],
    group: str | None,
    expiries: int,
    suspect_delay: int | None,
    claimed: int,
) -> None:
    suspects = create_suspects(client, clock, 3, group, expiries)
    ordinary = client.enqueue(kind="a", group=group, group_limit=9 if group else None).job_id
    reply = worker_claim(client, kinds, 9, suspect_delay=suspect_delay)
    assert reply.job_ids == [*suspects[:claimed], ordinary]
    assert reply.cursor is None


@pytest.mark.parametrize("group", [None, "g"])
def test_deferred_suspects_come_back_one_by_one_with_their_attempts(
    client: Client, clock: Clock, group: str | None
) -> None:
    first, second = create_suspects(client, clock, 2, group)
    reply = worker_claim(client, ["a"], 9, suspect_delay=7)
    assert reply.suspects_due_seconds == 7.2
    clock.advance(7)
    assert not client.job_claim()
    for job_id in (first, second):
        clock.advance(0.1)
        (claim,) = client.claim_many(9)
        assert (claim.job_id, claim.attempts, claim.meta.expiries) == (job_id, 3, 2)


def test_deferral_says_why(queue: Queue, client: Client, clock: Clock) -> None:
    (job_id,) = create_suspects(client, clock, 1)
    worker_claim(client, ["a"], suspect_delay=1)
    event = queue.shampoo.history(job_id)[-1]
    assert event.event == "job.deferred"
    assert "expired twice" in (event.reason or "")
    assert "It was deferred" in queue.shampoo.ops.explain(job_id).message


def test_suspect_on_its_last_attempt_is_not_exhausted_by_a_deferral(client: Client, clock: Clock) -> None:
    (job_id,) = create_suspects(client, clock, 1, expiries=4)
    assert not worker_claim(client, ["a"], suspect_delay=1).claims
    clock.advance(2)
    assert (client.job_claim().job_id, client.job(job_id).attempts) == (job_id, 5)


def test_deferred_suspect_uses_no_slot_of_a_limit(queue: Queue, client: Client, clock: Clock) -> None:
    create_suspects(client, clock, 2)
    ordinary = client.enqueue(kind="a").job_id
    queue.shampoo.ops.limit_kind("a", 1)
    queue.shampoo.ops.rate_limit_kind("a", "1/m")
    assert worker_claim(client, ["a"], 9, suspect_delay=1).job_ids == [ordinary]


@pytest.mark.parametrize("group", [None, "g"])
def test_suspect_goes_at_once_to_an_idle_worker_that_has_none(
    queue: Queue, client: Client, clock: Clock, group: str | None
) -> None:
    client.create_many([{"kind": "a", "group": group, "group_limit": group and 9}] * 2)
    for _ in range(2):
        client.claim_many(2, lease_seconds=1)
        worker_claim(client, ["a"], waiter="idle", suspect_delay=0)
        worker_claim(client, ["a"], waiter="has-a-suspect", suspect_delay=9)
        clock.advance(1)
    waiters = Waiters(queue)
    for waiter in ("idle", "has-a-suspect"):
        waiters.consume(waiter)
    assert len(worker_claim(client, ["a"], 9, waiter="first", suspect_delay=0).claims) == 1
    assert [waiters.notifications(waiter) for waiter in ("idle", "first")] == [1, 0]
    assert worker_claim(client, ["a"], waiter="idle", suspect_delay=0).claims


def test_retry_forgets_expired_leases(client: Client, clock: Clock) -> None:
    claim = claim_after_expiries(client, clock, 2)
    client.cancel(claim.job_id)
    client.retry(claim.job_id)
    assert client.job_claim().meta.expiries == 0
