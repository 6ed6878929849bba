"""The pump's ``maintenance`` option."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue.pump import Pump
from tests.support.queue import Queue
from tests.support.retention import JobFactory, set_retention, stored_job_ids
from tests.support.servers import wait_until


@pytest.mark.parametrize("maintenance", [True, False])
def test_pump_prunes_only_if_enabled(queue: Queue, maintenance: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.client.maintenance.INTERVAL_SECONDS", 0.01)
    jobs = JobFactory(queue)
    set_retention(queue, keep_jobs=0)
    (job_id,) = jobs.create(kind="delivery", payload="invalid")
    pump, earlier_threads = Pump(None, maintenance=maintenance), set(threading.enumerate())
    with ThreadPoolExecutor() as pool:
        running = pool.submit(pump.run, queue.shampoo, "w", signals=False)
        try:
            wait_until(lambda: "job.failed" in queue.events(), "the pump has rejected the job")
            threads = {thread.name for thread in threading.enumerate() if thread not in earlier_threads}
            assert ("maintenance" in threads) is maintenance
            if maintenance:
                wait_until(lambda: "profile.pruned" in queue.events(), "a pass is recorded")
        finally:
            pump.worker.stop(now=True)
        running.result()
    assert stored_job_ids(queue) == (set() if maintenance else {job_id})
