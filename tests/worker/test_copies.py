"""A worker does not run two copies of a job, whatever has put the job back in the queue."""

import pytest

from shampoo_queue.worker.state import jobs, slots
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, make_worker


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
        elif cause == "release":
            assert harness.queue.shampoo.ops.release(job_id, harness.job(job_id).fence or 0)
        wait_until(lambda: "stays claimed until its earlier attempt stops" in caplog.text, "the job is held")
        harness.wait(harness.create())
        assert (len(gate.await_arrival()), harness.job(job_id).status) == (1, "claimed")
        gate.open()
        assert harness.wait(job_id).status == "completed"
    gate.await_arrival(2)
