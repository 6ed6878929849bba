"""Decides when to send what handlers have logged, and how long an outcome waits for the rest of its log.

A running job's output is sent about once a second. The server accepts output only while the job is claimed, so the
outcome is *held* until the rest has been sent. But the outcome matters more than the log. It waits for 10 s at most,
for 2 s if no append succeeds, and never into the last third of the lease. Output that is still unsent then is dropped.
"""

import logging
from collections.abc import Callable
from math import inf

from shampoo_queue.contract.errors import ToolError
from shampoo_queue.worker.state.commands import Command, Log, SendLog
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.outcomes import MAYBE_CANCELLED, Outcomes

SEND_SECONDS = 1.0
# A job's outcome is held back while the job's log is being sent. Stop holding it if an append has been in flight for
# this long, and no other append has succeeded in that time.
SILENCE_SECONDS = 2.0
MAX_HOLD_SECONDS = 10.0
WARNING_INTERVAL_SECONDS = 30.0


class Logs:
    """Schedules appends. Each job has at most one `SendLog` in flight, which keeps its output in order."""

    def __init__(self, outcomes: Outcomes, emit: Callable[[Command], None]) -> None:
        self._outcomes = outcomes
        self._emit = emit
        self._sending: dict[Lease, float] = {}  # when each append in flight was sent, oldest first
        self._succeeded_at = -inf
        self._warn_at = -inf

    def send(self, lease: Lease, now: float) -> None:
        """Send a job's waiting output, unless some is on its way or appends get no reply."""
        if lease.log and lease.log.has_unsent and lease not in self._sending and not self._is_silent(now):
            self._sending[lease] = now
            self._emit(SendLog(lease))

    def sent(self, lease: Lease, error: ToolError | None, now: float) -> None:
        """Record the end of a `SendLog`. Renewals, not appends, decide whether a job is lost."""
        lease.log_at = self._sending.pop(lease) + SEND_SECONDS
        if error is None:
            self._succeeded_at = now
            return
        if now >= self._warn_at and not isinstance(error, MAYBE_CANCELLED):
            self._warn_at = now + WARNING_INTERVAL_SECONDS
            self._emit(Log(logging.WARNING, f"cannot store the log of job {lease.claim.job_id}: {error.message}"))
        if lease in self._outcomes.held:
            self._release(lease)

    def flush(self, now: float) -> None:
        """Send the rest for the jobs that have ended, and release each outcome that should wait no longer."""
        for lease in list(self._outcomes.held):
            self.send(lease, now)
            # Stop waiting for the log when only a third of the lease is left. The lease is no longer renewed, and the
            # outcome must be sent before the lease expires.
            deadline = min(lease.settled_at + MAX_HOLD_SECONDS, lease.expires_at - lease.handler.lease_seconds / 3)
            if lease not in self._sending or now >= deadline or self._is_silent(now):
                self._release(lease)

    def _is_silent(self, now: float) -> bool:
        """Return whether an append has been in flight for 2 s, during which no other has succeeded.

        An append that has waited 5 s behind others that succeed is slow, but not stuck.
        """
        oldest_sent_at = next(iter(self._sending.values()), inf)
        return now >= max(oldest_sent_at, self._succeeded_at) + SILENCE_SECONDS

    def _release(self, lease: Lease) -> None:
        assert lease.log is not None
        lease.log.close()
        self._outcomes.release(lease)
