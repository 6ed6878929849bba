"""When a retry gets further than the runs before it, it becomes the job's first attempt."""

from functools import cached_property
from typing import Protocol

from shampoo_queue.worker.lease_handle import LeaseHandle
from shampoo_queue.worker.resume.scopes import Scope, Scopes
from shampoo_queue.worker.resume.values import RunValues


class _Job(Protocol):
    attempts: int


class Attempts:
    """Decides whether a step restarts a job's attempts, and keeps `Job.attempts` in line with the queue."""

    def __init__(self, job: _Job, handle: LeaseHandle) -> None:
        self._job = job
        self._handle = handle

    @cached_property
    def may_restart(self) -> bool:
        """False after an exceeded time limit, which must end an endless loop of steps. This calls the queue."""
        return not self._handle.follows_time_limit()

    def has_got_further(self, values: RunValues, scopes: Scopes, step: Scope) -> bool:
        """Return whether this run is a retry that gets further by storing a step's result. Hold the run's lock.

        A new name proves nothing until the run has passed the last stored step, because it may be a random one.
        Nor does a step beside another, because the other may be the one that keeps failing.
        """
        has_caught_up = values.last_step is None or scopes.has_used(values.last_step)
        return self._job.attempts > 1 and has_caught_up and scopes.is_alone(step)

    def restart(self) -> None:
        """Count this run as the first attempt, as the queue now does."""
        self._job.attempts = 1
