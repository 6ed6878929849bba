"""Decides when to resend an outcome that a proxy has refused, and when to leave out the handler's text.

A refusal may concern the outcome's size or content, or it may be a passing fault. The worker does not try to tell.
An outcome that is refused at 0 s is sent again every 0.25 s. From 10 s on, each refusal is followed by the same outcome
*bare*: without its result, reason or traceback. So a refusal can cost that text, but never changes a job's verdict.
"""

from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import Internal, RequestRejected, Unavailable
from shampoo_queue.operations.jobs.outcomes import RESULT_NOT_STORED, JobOutcome
from shampoo_queue.worker.state.leases import Lease

RESEND_SECONDS = 0.25
PATIENCE_SECONDS = 10.0


def is_outage(reply: object, *, has_outcomes: bool = False) -> bool:
    """Return whether a call should simply be retried later. A claim or renewal has no text that could be to blame."""
    return isinstance(reply, Unavailable | Internal) or (isinstance(reply, RequestRejected) and not has_outcomes)


class Refusal:
    """The schedule of one refused outcome. Patience lasts longer if the first refusal's ``Retry-After`` asks for it.

    Attributes:
        outcome: The outcome with its text.
    """

    def __init__(self, lease: Lease, outcome: JobOutcome, retry_after_seconds: float, now: float) -> None:
        self.outcome = outcome
        # The lease is no longer renewed, so keep its last third for the bare outcome.
        last_third_at = lease.expires_at - lease.handler.lease_seconds / 3
        self._patience_ends_at = min(now + max(PATIENCE_SECONDS, retry_after_seconds), last_third_at)
        self._earliest_at = self._wanted_at = now

    def is_overdue(self, stops_at: float, now: float) -> bool:
        """Return whether it is time for the bare outcome. ``stops_at`` is when a stopping worker gives up."""
        return now >= min(self._patience_ends_at, stops_at)

    def postpone(self, retry_after_seconds: float, now: float) -> None:
        """Schedule the next attempt."""
        self._earliest_at = now + RESEND_SECONDS
        self._wanted_at = now + retry_after_seconds

    def find_resend_time(self, stops_at: float) -> float:
        """Return when the next attempt is due."""
        return max(self._earliest_at, min(self._wanted_at, self._patience_ends_at, stops_at))

    def strip(self, problem: str) -> JobOutcome:
        """Return the bare outcome, with the problem in place of the handler's text."""
        outcome = self.outcome
        if outcome.outcome == "completed":
            return JobOutcome(outcome.claim, "completed", reason=f"{RESULT_NOT_STORED}: {problem}")
        reason = f"cannot store the attempt's reason and error: {problem}"
        return outcome._replace(reason=reason, error=outcome.error and AttemptError("RequestRejected", reason))
