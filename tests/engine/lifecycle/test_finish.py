"""`complete`, `fail` and `release` take a claim, and can record a reason."""

from typing import Any

import pytest

from shampoo_queue.operations.jobs.outcomes import JobOutcome
from tests.contract.helpers import PROJECT, last_event, rejected
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


def test_failure_stores_its_reason(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, project=PROJECT)
    claim = worker.job_claim()
    assert worker.fail(claim, reason="no disk", result_ref="log:1").state == "failed"
    job = read_job(queue.shampoo, claim.job_id)
    assert (job["state"], job["reason"], job["result_ref"]) == ("failed", "no disk", "log:1")
    event = last_event(queue, claim.job_id)
    assert (event["event"], event["reason"], event["fence"]) == ("job.failed", "no disk", claim.fence)
    before = queue.contents()
    again = worker.fail(claim, reason="another")
    assert (again.state, again.idempotent) == ("failed", True)
    assert queue.contents() == before
    rejected(queue, "job_already_terminal", worker.complete, claim)


def test_completion_ignores_a_reason(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 2, project=PROJECT)
    first, second = conductor.claim_many(2)
    conductor.complete(first, result_ref="r")
    (result,) = conductor.finish_many([JobOutcome(second, "completed", result_ref="r", reason="ignored")])
    assert getattr(result, "state", result) == "completed"
    for claim in (first, second):
        assert (conductor.job(claim.job_id).reason, conductor.job(claim.job_id).result_ref) == (None, "r")


@pytest.mark.parametrize(
    ("reason", "kept"),
    [
        ("x" * 513, "x" * 512),
        ("\U0001f600" * 600, "\U0001f600" * 512),
        ("a\ud800b", "a?b"),
        ("nul \0 and \r\n \x1b[0m", "nul \0 and \r\n \x1b[0m"),
        ("", ""),
        (ValueError("no"), "no"),
    ],
    ids=["long", "wide", "surrogate", "controls", "empty", "an exception"],
)
def test_reason_is_sanitized_instead_of_rejected(queue: Queue, clock: Clock, reason: Any, kept: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, project=PROJECT)
    claim = conductor.job_claim()
    conductor.fail(claim, reason=reason)
    assert conductor.job(claim.job_id).reason == (kept or None)
    assert (queue.shampoo.history(claim.job_id)[-1].reason or "") == kept


def test_complete_and_fail_send_the_fence(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, project=PROJECT)
    first = worker.job_claim(lease_seconds=1)
    clock.advance(1)
    again = worker.job_claim()
    for action in (worker.complete, worker.fail):
        rejected(queue, "lease_expired", action, first)
        rejected(queue, "invalid_argument", action, worker.job_claim(kind="none"))
    assert worker.complete(again).state == "completed"


def test_release_sends_the_fence(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, project=PROJECT)
    first = worker.job_claim(lease_seconds=1)
    clock.advance(1)
    again = worker.job_claim()
    rejected(queue, "lease_expired", worker.release, first, delay_seconds=5)
    assert worker.release(again).state == "queued"
    rejected(queue, "job_not_claimed", worker.release, again)
    rejected(queue, "invalid_argument", worker.release, worker.job_claim(kind="none"))


def test_release_reason_appears_only_in_history(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    conductor.release(conductor.job_claim(), reason="drained")
    assert read_job(queue.shampoo, job_id)["reason"] is None
    assert conductor.job(job_id).reason is None
    assert queue.shampoo.history(job_id)[-1].reason == "drained"
