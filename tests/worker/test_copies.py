"""A worker does not run two copies of a job, whatever has put the job back in the queue."""

import pytest

from shampoo_queue.worker.state import jobs, slots
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, make_worker


@pytest.mark.costly
@pytest.mark.parametrize("cause", ["time limit", "cancel and retry", "release"])
def test_job_starts_again_once_its_thread_has_returned(
    harness: Harness, gate: Gate, cause: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "STUCK_CHECK_SECONDS", 0.01)
    monkeypatch.setattr(slots, "STUCK_SECONDS", 0)
    job_id = harness.create("block", gate.path)
    worker = make_worker(backoff=[0])
    if cause == "time limit":
        worker = make_worker(backoff=[0], time_limit=0.5, attempts=5)
    with harness.run(worker):
        gate.await_arrival()
        if cause == "cancel and retry":
            harness.conductor.cancel(job_id)
            harness.queue.shampoo.ops.retry(job_id)
            harness.queue.shampoo.ops.run_now(job_id)  # otherwise the retry waits for the thread
        elif cause == "release":
            assert harness.queue.shampoo.ops.release(job_id, harness.job(job_id).fence or 0)
        wait_until(lambda: "stays claimed until its earlier attempt stops" in caplog.text, "the job is held")
        harness.wait(harness.create())
        assert (len(gate.await_arrival()), harness.job(job_id).status) == (1, "claimed")
        gate.open()
        assert harness.wait(job_id).status == "completed"
    gate.await_arrival(2)


def test_retry_and_clean_up_of_a_cancelled_job_wait_until_its_thread_returns(harness: Harness, gate: Gate) -> None:
    job_id = harness.create("block", gate.path)
    with harness.run(make_worker()):
        gate.await_arrival()
        harness.conductor.cancel(job_id)
        clean_up = harness.conductor.enqueue(kind="k", project="p", payload="[]", after_any=[job_id]).job_id
        harness.queue.shampoo.ops.retry(job_id)
        harness.wait(harness.create())
        assert [harness.job(each).status for each in (job_id, clean_up)] == ["delayed", "blocked"]
        gate.open()
        assert [harness.wait(each).status for each in (job_id, clean_up)] == ["completed", "completed"]
