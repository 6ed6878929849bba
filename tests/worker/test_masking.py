"""No path stores a credential in a job's error, reason or log."""

import pytest

from shampoo_queue import AttemptError, JobOutcome
from shampoo_queue.operations.calls.arguments import encode_reason
from shampoo_queue.worker import Fail, Job, Worker
from tests.worker.helpers import Harness, each_pool, make_worker

TEXT = "cannot reach postgres://ann:s3cret@db/shop?sslmode=require&sig=s3cret"
MASKED = "cannot reach postgres://***@db/shop?sslmode=require&sig=***"


@each_pool
@pytest.mark.parametrize("form", ["fail", "exception"])
def test_workers_error_is_masked(harness: Harness, pool: str, form: str) -> None:
    job_id = harness.create("reject", form, TEXT)
    harness.burst(make_worker(pool))
    stored = str(harness.job(job_id))
    assert MASKED in stored
    assert "s3cret" not in stored


def test_traceback_explicit_reason_and_log_are_masked(harness: Harness) -> None:
    worker = Worker()

    @worker.handles("k")
    def handle(job: Job) -> None:
        job.log(TEXT)
        raise Fail(TEXT)

    job_id = harness.create()
    harness.burst(worker)
    (error,) = harness.job(job_id).errors
    assert (harness.last_reason(job_id), error.message, harness.log(job_id)) == (MASKED, MASKED, f"{MASKED}\n")
    assert error.detail.endswith(f"Fail: {MASKED}")


@pytest.mark.parametrize("call", ["fail", "release", "finish_many", "job_finish"])
def test_clients_error_and_reason_are_masked(harness: Harness, call: str) -> None:
    job_id = harness.create()
    claim = harness.client.job_claim()
    error = AttemptError("Error", TEXT, TEXT)
    if call == "finish_many":
        harness.client.finish_many([JobOutcome(claim, "deferred", reason=TEXT, error=error)])
    elif call == "job_finish":
        fields = {"type": "Error", "message": TEXT, "detail": TEXT}
        harness.client.call(call, {"job_id": job_id, "outcome": "failed", "reason": TEXT, "error": fields})
    else:
        getattr(harness.client, call)(claim, reason=TEXT, error=error)
    (stored,) = harness.job(job_id).errors
    assert (harness.last_reason(job_id), stored.message, stored.detail) == (MASKED, MASKED, MASKED)


@pytest.mark.parametrize("size", [600, 2_000, 20_000, 200_000])
def test_credential_is_masked_before_the_text_is_cut(harness: Harness, size: int) -> None:
    text = f"https://{'Z' * 90}@h " * (size // 100)
    job_id = harness.create()
    harness.client.fail(harness.client.job_claim(), reason=text, error=AttemptError("Error", text, text))
    (stored,) = harness.job(job_id).errors
    assert "Z" not in harness.last_reason(job_id) + stored.message + stored.detail


def test_result_ref_of_a_failed_job_is_unchanged(harness: Harness) -> None:
    job_id = harness.create()
    harness.client.job_claim()
    harness.client.job_complete(job_id=job_id, outcome="failed", result_ref=TEXT)
    assert harness.job(job_id).result_ref == TEXT


def test_progress_message_is_masked(harness: Harness) -> None:
    job_id = harness.create()
    claim = harness.client.job_claim()
    harness.client.call("job_renew", {"job_id": job_id, "fence": claim.meta.fence, "progress": 0.5, "message": TEXT})
    assert MASKED in str(harness.job(job_id).progress)
    assert encode_reason(TEXT) == MASKED  # before it is stored, and not only when it is read


@pytest.mark.parametrize("by_operator", [False, True])
def test_reason_of_a_cancellation_is_masked(harness: Harness, by_operator: bool) -> None:
    job_id = harness.create()
    if by_operator:
        harness.queue.shampoo.ops.cancel(job_id, TEXT)
    else:
        harness.conductor.cancel(job_id, reason=TEXT)
    assert harness.job(job_id).reason == MASKED
