"""A job whose lease has expired twice may be what kills its workers, so it runs with no other job beside it.

A busy worker does not hold on to such a job, because a crash would cost it another attempt. It defers the job, lets
its other jobs finish without claiming more, and then asks for the job again.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.operations.jobs.demand import Demand
from shampoo_queue.worker.state.leases import Lease

MAX_EXPIRIES = limit("expiries")
MIN_PATIENCE_SECONDS = 10.0
MAX_PATIENCE_SECONDS = 3_600.0
MAX_SUSPECTS = 1_000
DELAY_FACTOR = 3  # so that waiting for one job idles a worker for a third of the time at most

REASON = "its lease has expired twice, so it waits for a worker that can run it alone"


def must_run_alone(claim: JobClaimResult) -> bool:
    """Return whether a job is suspected of killing its workers."""
    return claim.meta.expiries >= MAX_EXPIRIES


@dataclass(slots=True)
class _Suspect:
    """A job that the worker has deferred."""

    patience_seconds: float
    resumption: Demand | None  # the claim that brings the job back, until it is sent


class Isolation:
    """The job that a worker runs alone, and those that it has deferred until it can."""

    def __init__(self) -> None:
        self._alone: Lease | None = None
        self._suspects: dict[str, _Suspect] = {}  # by job ID, oldest deferral first
        self._drain_until = -inf
        self._has_resumed = False  # in the last claim

    @property
    def has_deferred(self) -> bool:
        """Whether a deferred job waits for the worker to be idle."""
        return any(suspect.resumption for suspect in self._suspects.values())

    def start(self, lease: Lease) -> None:
        """Record that a job runs alone."""
        self._alone = lease
        self._suspects.pop(lease.claim.job_id, None)

    def defer(self, lease: Lease, running: Collection[Lease], now: float) -> float:
        """Start to make room for a job, and return the seconds after which any worker may claim it again.

        The worker waits only so long, and not at all beside a job that has already run for longer. Its patience
        doubles each time that the job comes back, so that it outlasts slow neighbors in the end.
        """
        claim = lease.claim
        patience = MIN_PATIENCE_SECONDS
        earlier = self._suspects.pop(claim.job_id, None)
        if earlier:
            patience = min(2 * earlier.patience_seconds, MAX_PATIENCE_SECONDS)
        resumption = Demand(
            count=1,
            kinds=(claim.kind,),
            lease_seconds=(lease.handler.lease_seconds,),
            projects=(claim.meta.project,),
            isolate=True,
            resume=f"{claim.job_id} {claim.fence}",
        )
        self._suspects[claim.job_id] = _Suspect(patience, resumption)
        if len(self._suspects) > MAX_SUSPECTS:
            del self._suspects[next(iter(self._suspects))]
        if all(other.elapsed_seconds(now) < patience for other in running):
            self._drain_until = max(self._drain_until, now + patience)
        return DELAY_FACTOR * patience

    def is_running(self, running: Collection[Lease]) -> bool:
        """Return whether a job is running alone."""
        if self._alone not in running:
            self._alone = None
        return self._alone is not None

    def blocks_claims(self, running: Collection[Lease], now: float) -> bool:
        """Return whether the free slots must stay empty."""
        return self.is_running(running) or (bool(running) and now < self._drain_until)

    def take_resumption(self, is_idle: bool) -> Demand | None:
        """Return the claim for a deferred job, if the worker's next claim should be that.

        Every other claim is an ordinary one, so that many deferred jobs do not hold up the rest.
        """
        may_resume = is_idle and not self._has_resumed
        self._has_resumed = False
        if not may_resume:
            return None
        self._drain_until = -inf
        for suspect in self._suspects.values():
            resumption = suspect.resumption
            if resumption:
                suspect.resumption = None
                self._has_resumed = True
                return resumption
        return None
