"""The project that an app of several projects gives to the jobs and batches that name none."""

import logging
import threading
from dataclasses import dataclass, field

from shampoo_queue.app.connection import LazyConnection
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.worker import Job, Worker
from shampoo_queue.worker.invoke import find_running_job
from shampoo_queue.worker.outside_jobs import is_project_in_doubt, is_project_unknown

log = logging.getLogger("shampoo_queue")

_LOST_CONTEXT = (
    "this app serves several projects, and this thread or process does not know which job it works for: "
    "pass project=, as in .options(project=...), or copy the job's context into the thread, as in "
    "pool.submit(contextvars.copy_context().run, function)"
)


@dataclass(frozen=True)
class ProjectInheritance:
    """Keeps what a job creates in that job's project, for an app that has no project of its own.

    Attributes:
        names_several: Whether the app's ``projects`` are more than one.
    """

    connection: LazyConnection
    worker: Worker
    names_several: bool
    _warning: threading.Lock = field(default_factory=threading.Lock)  # whoever warns keeps it for good

    def find_project(self) -> str | None:
        """Implement `EnqueueHooks.inherit_project`. Raises `InvalidArgument` if the job is unknown."""
        job = find_running_job()
        if job is None:
            self._check_lost_context()
            return None
        return job.project if self._inherits_from(job) else None

    def _inherits_from(self, job: Job) -> bool:
        handler = self.worker._handlers.get(job.kind)  # noqa: SLF001
        if handler and handler.function is job._handler:  # noqa: SLF001
            return self.names_several or job._is_worker_shared  # noqa: SLF001
        return self.names_several and self.connection.is_on_queue(job._queue_url, job.profile)  # noqa: SLF001

    def _check_lost_context(self) -> None:
        if is_project_unknown(app_names_several=self.names_several):
            # Log it too, because a pool drops the error of a future that nobody reads.
            log.error("an enqueue was refused, because %s", _LOST_CONTEXT)
            raise InvalidArgument(_LOST_CONTEXT)
        if is_project_in_doubt(app_names_several=self.names_several) and self._warning.acquire(blocking=False):
            log.warning(
                "an enqueue got the default project, because %s. Ignore this if no job has started the thread",
                _LOST_CONTEXT,
            )
