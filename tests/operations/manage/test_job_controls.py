"""Operator controls for jobs: requeue, cancel and expire."""

from typing import Any

import pytest

from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.contract.states import CompletionOutcome
from tests.contract.helpers import PROJECT, exhaust_attempts, last_event, rejected, unknown_ids
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


def last_operator_event(queue: Queue, job_id: str) -> dict[str, Any]:
    """Assert that the operator caused a job's latest event, and return its remaining fields."""
    event = last_event(queue, job_id)
    assert event.pop("holder")
    assert (event.pop("actor"), event.pop("entity_id"), event.pop("project")) == ("operator", job_id, PROJECT)
    return event


def test_requeue_resets_the_attempts_of_a_failed_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    fence = conductor.job_claim().fence
    conductor.job_complete(job_id=job_id, outcome="failed", result_ref="why")
    queue.shampoo.ops.retry(job_id)
    stored = read_job(queue.shampoo, job_id)
    assert (stored["state"], stored["owner"], stored["attempts"], stored["fence"]) == ("queued", None, 0, fence)
    assert stored["result_ref"] is None
    assert last_operator_event(queue, job_id) == {
        "event": "job.requeued",
        "from": "failed",
        "to": "queued",
        "attempts": 0,
        "fence": fence,
    }
    again = conductor.job_claim()
    assert fence is not None
    assert (again.job_id, again.attempts, again.fence) == (job_id, 1, fence + 1)


@pytest.mark.parametrize(("how", "state"), [("expired", "claimed"), ("released", "queued")])
def test_exhausted_job_can_be_requeued(queue: Queue, clock: Clock, how: str, state: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = exhaust_attempts(queue, conductor, clock, how)
    assert not conductor.job_claim()
    queue.shampoo.ops.retry(job_id)
    event = last_operator_event(queue, job_id)
    assert (event["from"], event["to"], event["attempts"]) == (state, "queued", 0)
    assert conductor.job_claim().attempts == 1


def test_requeue_clears_the_cancel_reason(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    queue.shampoo.ops.cancel(job_id, "enough")
    queue.shampoo.ops.retry(job_id)
    assert read_job(queue.shampoo, job_id)["reason"] is None
    assert read_job(queue.shampoo, job_id)["fence"] is None
    assert conductor.job_claim().job_id == job_id


def test_requeued_job_goes_to_the_back(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = queue.create(conductor, 2, project=PROJECT)
    queue.shampoo.ops.cancel(first, "wait")
    clock.advance(1)
    queue.shampoo.ops.retry(first)
    assert [conductor.job_claim().job_id for _ in range(2)] == [second, first]


def test_only_exhausted_or_failed_jobs_can_be_requeued(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queued, running, expired, completed = (
        queue.create(conductor, project=PROJECT, kind=kind)[0] for kind in ("queued", "running", "expired", "completed")
    )
    conductor.job_claim(kind="expired", lease_seconds=1)
    live = exhaust_attempts(queue, conductor, clock, "live")
    for kind in ("running", "completed"):
        conductor.job_claim(kind=kind)
    conductor.job_complete(job_id=completed, outcome="completed")
    for job_id in (queued, running, expired, completed, live):
        rejected(queue, "job_not_retryable", queue.shampoo.ops.retry, job_id)
    clock.advance(10)
    queue.shampoo.ops.retry(live)
    assert read_job(queue.shampoo, live)["state"] == "queued"


def test_previous_owner_cannot_complete_a_requeued_job(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id = exhaust_attempts(queue, conductor, clock)
    fence = read_job(queue.shampoo, job_id)["fence"]
    queue.shampoo.ops.retry(job_id)
    rejected(queue, "job_not_claimed", conductor.job_complete, job_id=job_id, outcome="failed", fence=fence)
    worker.job_claim()
    rejected(queue, "lease_expired", conductor.job_complete, job_id=job_id, outcome="failed", fence=fence)


def test_cancel_fails_a_queued_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    queue.shampoo.ops.cancel(job_id, "no longer\nneeded")
    stored = read_job(queue.shampoo, job_id)
    assert (stored["state"], stored["reason"], stored["attempts"]) == ("failed", "no longer\nneeded", 0)
    assert last_operator_event(queue, job_id) == {
        "event": "job.failed",
        "from": "queued",
        "to": "failed",
        "attempts": 0,
        "reason": "no longer\nneeded",
        "cancelled": True,
    }
    assert not conductor.job_claim()


def test_cancel_fails_a_claimed_job(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    fence = worker.job_claim().fence
    queue.shampoo.ops.cancel(job_id, "enough")
    stored = read_job(queue.shampoo, job_id)
    assert (stored["state"], stored["owner"], stored["lease_until"]) == ("failed", "w", None)
    assert last_operator_event(queue, job_id) == {
        "event": "job.failed",
        "from": "claimed",
        "to": "failed",
        "attempts": 1,
        "fence": fence,
        "reason": "enough",
        "cancelled": True,
    }
    rejected(queue, "job_already_terminal", worker.job_complete, job_id=job_id, outcome="completed", fence=fence)
    rejected(queue, "job_not_claimed", worker.job_release, job_id=job_id)
    assert worker.job_complete(job_id=job_id, outcome="failed").idempotent


@pytest.mark.parametrize("how", ["live", "expired", "released"])
def test_last_attempt_can_be_cancelled(queue: Queue, clock: Clock, how: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = exhaust_attempts(queue, conductor, clock, how)
    queue.shampoo.ops.cancel(job_id, "enough")
    assert (read_job(queue.shampoo, job_id)["state"], read_job(queue.shampoo, job_id)["attempts"]) == ("failed", 5)


@pytest.mark.parametrize("outcome", ["completed", "failed"])
def test_finished_job_cannot_be_cancelled(queue: Queue, outcome: CompletionOutcome) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    conductor.job_claim()
    conductor.job_complete(job_id=job_id, outcome=outcome)
    rejected(queue, "job_already_terminal", queue.shampoo.ops.cancel, job_id, "why")


def test_unknown_job_is_not_found(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    for name in unknown_ids(job_id):
        rejected(queue, "job_not_found", queue.shampoo.ops.retry, name)
        rejected(queue, "job_not_found", queue.shampoo.ops.cancel, name, "why")
        with pytest.raises(JobNotFound):
            queue.shampoo.ops.job(name)


def test_cancel_validates_its_reason(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    bad: list[Any] = ["", "x" * 513, "\ud800", None, 7, b"why"]
    for reason in bad:
        rejected(queue, "invalid_argument", queue.shampoo.ops.cancel, job_id, reason)
    queue.shampoo.ops.cancel(job_id, "\U0001f600" * 512)
    assert read_job(queue.shampoo, job_id)["reason"] == "\U0001f600" * 512


def test_owner_gets_lease_expired_after_a_sweep(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    worker.job_claim(lease_seconds=1)
    clock.advance(1)
    queue.shampoo.ops.expire()
    rejected(queue, "lease_expired", worker.job_complete, job_id=job_id, outcome="completed")


def test_job_is_exhausted_when_its_last_lease_expires(queue: Queue, clock: Clock) -> None:
    job_id = exhaust_attempts(queue, queue.principal("c", PROJECT, conductor=True), clock, "live")
    for seconds, count, status in ((9.999, 0, "claimed"), (0.001, 1, "exhausted")):
        clock.advance(seconds)
        assert queue.shampoo.ops.expire() == count
        assert read_job(queue.shampoo, job_id)["status"] == status


def test_expire_on_an_empty_profile(queue: Queue) -> None:
    assert queue.shampoo.ops.expire() == 0
