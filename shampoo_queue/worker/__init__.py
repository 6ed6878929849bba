"""Run Python functions as job handlers, with lease renewal, retries and graceful shutdown.

    worker = Worker()

    @worker.handles("thumbnail", lease_seconds=60)
    async def thumbnail(job: Job) -> str | None:
        ...

Start it with ``shampoo work MODULE:worker --as PRINCIPAL`` or ``worker.run(shampoo, principal)``. It logs to
``shampoo_queue.worker``. For the internals, start with `shampoo_queue.worker.state.machine`.
"""

from shampoo_queue.worker.decisions.exceptions import Defer, Fail, Lost, Release, Suspended
from shampoo_queue.worker.handlers import HandlerOptions
from shampoo_queue.worker.hooks import JobResult, WorkerFailed
from shampoo_queue.worker.invoke import current_job
from shampoo_queue.worker.job import Job, Result
from shampoo_queue.worker.resume.errors import BatchFailed, StepFailed
from shampoo_queue.worker.telemetry import RunningJob, Stats
from shampoo_queue.worker.worker import Worker

__all__ = [
    "BatchFailed",
    "Defer",
    "Fail",
    "HandlerOptions",
    "Job",
    "JobResult",
    "Lost",
    "Release",
    "Result",
    "RunningJob",
    "Stats",
    "StepFailed",
    "Suspended",
    "Worker",
    "WorkerFailed",
    "current_job",
]
