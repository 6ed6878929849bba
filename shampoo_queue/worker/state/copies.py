"""Decides how long a job stays claimed, so that it does not start again beside a handler that has failed to stop.

A thread that exceeds its time limit at 60 s may run until 90 s. Its lease is *held*, that is renewed without a slot,
and its retry is released at 90 s. So no worker starts a second copy.

A job that was cancelled and retried, or released by an operator, has no lease left to hold. If it comes back to the
worker that still runs it, the new lease is held instead, and the job returns to the queue when the old handler ends.

A handler may never end, so a hold lasts until `OVERRUN_SECONDS` after the handler was told to stop.
"""

from shampoo_queue.worker.state.leases import Lease

# How long a handler may go on after it was told to stop. This is generous, as a healthy one may never check `Job.lost`.
OVERRUN_SECONDS = 600.0


class Copies:
    """The handlers of one profile that have not returned, and the leases that wait for them.

    Attributes:
        held: The leases that wait, oldest first.
    """

    def __init__(self) -> None:
        self.held: list[Lease] = []
        self._by_job_id: dict[str, Lease] = {}

    def add(self, lease: Lease) -> None:
        """Record that a handler starts."""
        self._by_job_id[lease.claim.job_id] = lease

    def remove(self, lease: Lease) -> None:
        """Record that a handler has returned."""
        if self._by_job_id.get(lease.claim.job_id) is lease:
            del self._by_job_id[lease.claim.job_id]

    def is_running(self, job_id: str, now: float) -> bool:
        """Return whether a handler keeps a job from starting."""
        copy = self._by_job_id.get(job_id)
        return copy is not None and now < copy.settled_at + OVERRUN_SECONDS

    def take_due(self, now: float) -> list[Lease]:
        """Remove and return the held leases that have nothing left to wait for."""
        due = [lease for lease in self.held if not self.is_running(lease.claim.job_id, now)]
        self.held = [lease for lease in self.held if lease not in due]
        return due

    def take_all(self) -> list[Lease]:
        """Remove and return every held lease."""
        held, self.held = self.held, []
        return held
