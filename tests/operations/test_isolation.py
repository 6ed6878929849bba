"""What the server does so that a worker can run a job alone once its lease has expired twice."""

from __future__ import annotations

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from tests.operations.helpers import exchange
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


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("kinds", ["a", "ab"])
@pytest.mark.parametrize(("expiries", "isolate", "size"), [(2, True, 1), (2, False, 3), (1, True, 3)])
def test_job_that_must_run_alone_ends_the_batch(
    client: Client, clock: Clock, *, kinds: str, group: str | None, expiries: int, isolate: bool, size: int
) -> None:
    client.defer(claim_after_expiries(client, clock, expiries, group))
    client.create_many([{"kind": "a", "group": group, "group_limit": group and 9}] * 2)
    reply = exchange(client, kinds, 9, isolate=isolate)
    assert [claim.meta.expiries for claim in reply.claims] == [expiries, 0, 0][:size]
    assert (reply.cursor is not None) == (size < 3)


@pytest.mark.parametrize("group", [None, "g"])
def test_resumed_job_goes_ahead_of_the_backlog(queue: Queue, client: Client, clock: Clock, group: str | None) -> None:
    deferred = claim_after_expiries(client, clock, 2, group)
    client.defer(deferred, delay_seconds=60)
    queue.create(client, 3, kind="a")
    (claim,) = exchange(client, "ab", 9, isolate=True, resume=f"{deferred.job_id} {deferred.fence}").claims
    assert (claim.job_id, claim.attempts) == (deferred.job_id, 3)


@pytest.mark.parametrize(("expiries", "fence_offset"), [(1, 0), (2, -1)], ids=["ordinary job", "earlier claim"])
def test_resume_cannot_end_other_delays(client: Client, clock: Clock, expiries: int, fence_offset: int) -> None:
    claim = claim_after_expiries(client, clock, expiries)
    client.defer(claim, delay_seconds=60)
    assert not exchange(client, "ab", resume=f"{claim.job_id} {(claim.fence or 0) + fence_offset}").claims


def test_resume_cannot_end_the_backoff_after_a_failure(client: Client, clock: Clock) -> None:
    claim = claim_after_expiries(client, clock, 2)
    client.release(claim, delay_seconds=60)
    assert not exchange(client, "ab", resume=f"{claim.job_id} {claim.fence}").claims


def test_resumed_job_is_charged_to_a_rate_limit_once(queue: Queue, client: Client, clock: Clock) -> None:
    client.defer(claim_after_expiries(client, clock, 2))
    queue.shampoo.ops.rate_limit_kind("a", "1/m")
    deferred = client.job_claim()
    client.defer(deferred, delay_seconds=60)
    assert exchange(client, "a", resume=f"{deferred.job_id} {deferred.fence}").claims


def test_job_keeps_its_delay_if_it_cannot_be_resumed_now(queue: Queue, client: Client, clock: Clock) -> None:
    deferred = claim_after_expiries(client, clock, 2)
    client.defer(deferred, delay_seconds=60)
    queue.shampoo.ops.pause("kind", "a")
    assert not exchange(client, "a", resume=f"{deferred.job_id} {deferred.fence}").claims
    queue.shampoo.ops.resume("kind", "a")
    assert not client.job_claim()


def test_retry_forgets_expired_leases(client: Client, clock: Clock) -> None:
    claim = claim_after_expiries(client, clock, 2)
    client.cancel(claim.job_id)
    client.retry(claim.job_id)
    assert client.job_claim().meta.expiries == 0
