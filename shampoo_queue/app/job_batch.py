"""`Opening`: how a job gets the same batch in each of its runs."""

import itertools
import threading

from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations.batches import create_batch, open_for_job
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs.filling import Fill
from shampoo_queue.operations.jobs.running_step import current_step
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.worker import Job
from shampoo_queue.worker.invoke import find_running_job


class Opening:
    """A call of `App.batch` inside a job. Several threads may open it at once."""

    def __init__(self, job: Job, name: str, project: str | None) -> None:
        self._fill: Fill | None = None
        self._job = job
        self._name = name
        self._project = project
        self._step = current_step.get()
        self._occurrence: int | None = None
        self._lock = threading.Lock()

    def open(self, caller: Caller) -> Operation[str]:
        """Create the batch, or continue that of an earlier run, and return its ID."""
        job, name, fence = self._job, self._name, self._job.fence or 0
        project = (caller.project or "") if self._project is None else self._project
        with self._lock:
            if self._occurrence is None:
                counts = job._batch_counts  # noqa: SLF001
                self._occurrence = next(counts.setdefault(repr((project, name, self._step)), itertools.count()))
        try:
            opening = open_for_job(caller, name, project, job.job_id, fence, self._step, self._occurrence)
            batch, secret = yield from caller.with_setup(opening, [project])
        except JobNotFound:
            return (yield from create_batch(caller, name, project=project)).batch_id
        with self._lock:
            self._fill = self._fill or Fill(batch.batch_id, fence, secret)
        return batch.batch_id

    def find_fill(self) -> Fill | None:
        """Return the open batch's fill. There is none on another queue, or for another job that has got the handle."""
        return self._fill if find_running_job() in (None, self._job) else None
