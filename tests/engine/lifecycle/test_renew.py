"""Lease renewal."""

from typing import Any, Literal

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import MISSING, PROJECT, add_roles, rejected, result_code, unknown_ids
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


@pytest.fixture
def conductor(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", PROJECT, conductor=True)


@pytest.fixture
def worker(queue: Queue, conductor: Client) -> Client:
    return queue.principal("w", PROJECT)


def claim_job(queue: Queue, worker: Client, lease_seconds: int = 60) -> JobClaimResult:
    """Create a job and claim it."""
    queue.create(queue.shampoo.client("c"), project=PROJECT)
    return worker.job_claim(lease_seconds=lease_seconds)


def lease_until(queue: Queue, job_id: str) -> Any:
    return read_job(queue.shampoo, job_id)["lease_until"]


def test_renewal_defaults_to_the_original_duration(
    queue: Queue, clock: Clock, conductor: Client, worker: Client
) -> None:
    claimed = claim_job(queue, worker)
    clock.advance(50)
    events = queue.events()
    renewed = worker.renew(claimed)
    assert (renewed.job_id, renewed.lease_until) == (claimed.job_id, format_timestamp(clock.now + 60_000))
    assert lease_until(queue, claimed.job_id) == format_timestamp(clock.now + 60_000)
    assert queue.events() == events
    clock.advance(59.999)
    assert not conductor.job_claim()
    clock.advance(0.001)
    assert conductor.job_claim().attempts == 2


def test_renewal_changes_only_the_lease(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    before = read_job(queue.shampoo, claimed.job_id)
    clock.advance(7)
    worker.renew(claimed)
    assert read_job(queue.shampoo, claimed.job_id) == before | {"lease_until": format_timestamp(clock.now + 60_000)}
    done = worker.job_complete(job_id=claimed.job_id, outcome="completed", fence=claimed.fence)
    assert done.state == "completed"


@pytest.mark.parametrize("seconds", [1, 3600])
def test_renewal_can_change_the_duration(
    queue: Queue, clock: Clock, conductor: Client, worker: Client, seconds: int
) -> None:
    claimed = claim_job(queue, worker)
    assert worker.renew(claimed, lease_seconds=seconds).lease_until == format_timestamp(clock.now + seconds * 1000)
    clock.advance(seconds - 0.001)
    assert not conductor.job_claim()
    clock.advance(0.001)
    assert conductor.job_claim()


def test_renewal_succeeds_until_the_last_millisecond(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    clock.advance(59.999)
    worker.renew(claimed)
    clock.advance(60)
    rejected(queue, "lease_expired", worker.renew, claimed)
    clock.advance(1)
    rejected(queue, "lease_expired", worker.renew, claimed)


def test_repeated_renewal_writes_nothing(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    first = worker.renew(claimed)
    before = queue.contents()
    assert worker.renew(claimed).lease_until == first.lease_until
    assert queue.contents() == before


def test_access_by_role(queue: Queue, clock: Clock) -> None:
    callers = add_roles(queue)
    results = {}
    for role, caller in callers.items():
        (job_id,) = queue.create(callers["conductor"], kind=role, project=PROJECT)
        claimed = queue.principal(f"holder of {role}", PROJECT).job_claim(kind=role)
        assert claimed.job_id == job_id
        results[role] = result_code(caller.renew, claimed)
    assert results == dict.fromkeys(callers, "job_not_claimed") | {
        "unknown": "unauthenticated",
        "disabled": "unauthenticated",
        "outsider": "job_not_found",
        "bare conductor": "job_not_found",
    }


def test_revoked_or_disabled_owner_cannot_renew(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    queue.shampoo.registry.revoke("w", PROJECT)
    rejected(queue, "job_not_found", worker.renew, claimed)
    queue.shampoo.registry.grant("w", "*")
    worker.renew(claimed)
    queue.shampoo.registry.disable_principal("w")
    rejected(queue, "unauthenticated", worker.renew, claimed)


def test_unknown_job_is_not_found(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    for name in (MISSING, *unknown_ids(claimed.job_id)):
        other = claimed.model_copy(update={"job_id": name})
        rejected(queue, "job_not_found", worker.renew, other)


@pytest.mark.parametrize("seconds", [0, -1, 3601, 1.5, "60", True, float("nan")], ids=str)
def test_invalid_duration_is_rejected(queue: Queue, clock: Clock, worker: Client, seconds: Any) -> None:
    rejected(queue, "invalid_argument", worker.renew, claim_job(queue, worker), lease_seconds=seconds)


def test_empty_claim_cannot_be_renewed(queue: Queue, clock: Clock, worker: Client) -> None:
    rejected(queue, "invalid_argument", worker.renew, worker.job_claim())


def test_previous_owner_cannot_extend_the_new_lease(
    queue: Queue, clock: Clock, conductor: Client, worker: Client
) -> None:
    claimed = claim_job(queue, worker)
    clock.advance(60)
    taken = conductor.job_claim(lease_seconds=30)
    rejected(queue, "lease_expired", worker.renew, claimed)
    assert lease_until(queue, claimed.job_id) == taken.lease_until
    clock.advance(30)
    again = worker.job_claim(lease_seconds=30)
    assert again.attempts == 3
    rejected(queue, "lease_expired", worker.renew, claimed)  # same owner, newer claim
    rejected(queue, "lease_expired", conductor.renew, taken)
    worker.renew(again)


@pytest.mark.parametrize("ended", ["completed", "failed", "cancelled"])
def test_finished_job_cannot_be_renewed(
    queue: Queue, clock: Clock, worker: Client, ended: Literal["completed", "failed", "cancelled"]
) -> None:
    claimed = claim_job(queue, worker)
    if ended == "cancelled":
        queue.shampoo.ops.cancel(claimed.job_id, "enough")
    else:
        worker.job_complete(job_id=claimed.job_id, outcome=ended)
    rejected(queue, "job_already_terminal", worker.renew, claimed)
    clock.advance(3600)
    rejected(queue, "job_already_terminal", worker.renew, claimed)


def test_released_claim_cannot_be_renewed(queue: Queue, clock: Clock, worker: Client) -> None:
    claimed = claim_job(queue, worker)
    worker.job_release(job_id=claimed.job_id)
    rejected(queue, "job_not_claimed", worker.renew, claimed)
    again = worker.job_claim(lease_seconds=60)
    rejected(queue, "lease_expired", worker.renew, claimed)
    worker.renew(again)


@pytest.mark.parametrize("grant", [PROJECT, "*"])
@pytest.mark.parametrize("kind", ["k", None])
def test_renewal_postpones_takeover(queue: Queue, clock: Clock, worker: Client, grant: str, kind: str | None) -> None:
    other = queue.principal("o", grant)
    first, second = claim_job(queue, worker, 10), claim_job(queue, worker, 20)
    clock.advance(9)
    worker.renew(first, lease_seconds=60)
    clock.advance(10.999)
    assert not other.job_claim(kind=kind)
    clock.advance(0.001)
    assert other.job_claim(kind=kind, lease_seconds=300).job_id == second.job_id
    clock.advance(48.999)
    assert not other.job_claim(kind=kind)
    clock.advance(0.001)
    assert other.job_claim(kind=kind).job_id == first.job_id


def test_shortened_lease_is_taken_over_first(queue: Queue, clock: Clock, conductor: Client, worker: Client) -> None:
    long, short = claim_job(queue, worker, 300), claim_job(queue, worker, 20)
    worker.renew(long, lease_seconds=1)
    clock.advance(20)
    assert [conductor.job_claim().job_id for _ in range(2)] == [long.job_id, short.job_id]


def test_last_attempt_can_be_renewed(queue: Queue, clock: Clock, conductor: Client, worker: Client) -> None:
    (job_id,) = queue.create(conductor, project=PROJECT)
    for _ in range(5):
        clock.advance(10)
        last = worker.job_claim(lease_seconds=10)
    clock.advance(9)
    worker.renew(last)
    clock.advance(9.999)
    rejected(queue, "job_not_retryable", queue.shampoo.ops.retry, job_id)
    assert queue.shampoo.ops.expire() == 0
    clock.advance(0.001)
    assert queue.shampoo.ops.expire() == 1
    rejected(queue, "lease_expired", worker.renew, last)
    assert not conductor.job_claim()
    queue.shampoo.ops.retry(job_id)


def test_replayed_claim_has_the_renewed_lease(queue: Queue, clock: Clock, conductor: Client, worker: Client) -> None:
    queue.create(conductor, 2, project=PROJECT)
    claimed = worker.job_claim(lease_seconds=10, request_id="r")
    clock.advance(9)
    renewed = worker.renew(claimed)
    clock.advance(9)
    again = worker.job_claim(lease_seconds=10, request_id="r")
    assert (again.job_id, again.fence, again.lease_until) == (claimed.job_id, claimed.fence, renewed.lease_until)


def test_renew_many_returns_a_result_per_claim(queue: Queue, clock: Clock, worker: Client) -> None:
    expiring, ended, held = (claim_job(queue, worker, seconds) for seconds in (1, 60, 60))
    worker.complete(ended)
    clock.advance(1)
    result = worker.renew_many([expiring, ended, held], lease_seconds=5)
    assert [getattr(each, "code", "renewed") for each in result] == ["lease_expired", "job_already_terminal", "renewed"]
    assert lease_until(queue, held.job_id) == format_timestamp(clock.now + 5_000)
    assert worker.renew_many([]) == []
