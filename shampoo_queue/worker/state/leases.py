"""Decides when a worker renews a lease, and when it gives one up, so that no other worker claims a job that it runs.

The worker counts a lease from when it *sent* the claim or renewal, and subtracts a margin. Its own deadline therefore
comes before the server's. It renews after a third of the lease, which leaves time to retry. A lease of 30 s that was
requested at 0 s is renewed at 10 s. If no renewal succeeds, the handler is interrupted at 29.5 s.
"""

from collections.abc import Sequence
from math import inf
from typing import Any, NamedTuple

from shampoo_queue.contract import JobClaimResult, Progress, limit
from shampoo_queue.contract.errors import CallError, JobNotClaimed, LeaseExpired
from shampoo_queue.util.jitter import uniform
from shampoo_queue.worker.decisions.exceptions import Lost
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Middleware
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.log_buffer import LogBuffer

REVIEW_SECONDS = 0.25  # the longest interval between checks of the leases, for example for new progress to send
CHECK_SECONDS = 2.0  # how often to ask the server whether running jobs have been cancelled
SUSPECT_EXPIRIES = limit("expiries")

EXPIRED = "the lease expired before it could be renewed"
ENDED_EARLY = (
    "its lease was ended early: an operator or a conductor has released, cancelled or retried the job, "
    "or Redis has lost the claim in a failover or restart"
)


def as_first_attempt(claim: JobClaimResult) -> JobClaimResult:
    """Return a claim as it stands once its run has got further than the earlier ones."""
    return claim.model_copy(update={"attempts": 1, "meta": claim.meta._replace(refunded=0)})


class Lease:
    """The worker's state for one claim. The handler's thread calls `begin`, and sets ``progress`` and ``log``.

    Three events can end a job: the handler returns, the handler is abandoned, or the lease is lost. The first to call
    `Leases.settle` decides the outcome. If the lease is lost at 29.5 s and the handler returns at 31 s, its result is
    dropped.
    """

    # These defaults are class attributes, which saves setting them for the jobs that never log or time out.
    log: LogBuffer | None = None
    log_at = -inf  # when more of the log may be sent
    timeout: HandlerResult | None = None  # the attempt's result, once it has exceeded its time limit
    suspension: HandlerResult | None = None  # its result, once the handler has been left by `Suspended`
    failure: HandlerResult | None = None  # a failed result that has yet to be logged
    was_cut_short = False  # whether the handler's code has got `Lost`, or a cancellation of its task

    def __init__(self, claim: JobClaimResult, handler: Handler, sent_at: float) -> None:
        self.claim = claim
        self.handler = handler
        self.policy = handler  # decides the job's time limit and retries
        if handler.choose_policy:
            self.policy = handler.choose_policy(handler, claim.payload)
        # A job whose leases have expired repeatedly is a *suspect*: it may be crashing the workers that run it.
        self.is_suspect = claim.meta.expiries >= SUSPECT_EXPIRIES
        self.profile = ""  # the profile's name, or empty if the worker has only one
        self.expires_at = sent_at + handler.usable_lease_seconds  # when the job counts as lost, unless renewed
        self.renew_at = sent_at + handler.lease_seconds / 3
        self.started_at = inf
        self.timeout_at = inf  # when the handler exceeds its time limit
        self.settled_at = inf  # when the outcome was decided
        # Whether the job's end has yet to be counted, logged and passed to the hooks. It stays false for a job that
        # goes back to the queue without ever getting a slot.
        self.accepted = False
        self.progress: Progress | None = None
        self.sent_progress: Progress | None = None
        self.stop_reason = ""  # why the handler must stop
        self.revoked = False  # whether the job was taken away before its lease ran out, usually by a cancellation
        self.interrupted_by_shutdown = False
        self.saw_stop = False  # whether the handler has learned that it must stop
        self.outcome_unknown = False  # whether the result was sent, but no reply arrived
        # Whether the outcome needs a call of its own, because a proxy or the queue has rejected a call that carried it.
        self.goes_alone = False
        # The runtime and the pools use the attributes below. The state machine does not.
        self.job: Job | None = None
        self.middleware: Sequence[Middleware] = ()
        self.span: Any = None
        self.thread_id = 0  # of the thread that called the handler
        self.task: Any = None  # the asyncio task of an async handler, until the handler ends

    @property
    def started(self) -> bool:
        """Whether the handler may have been called."""
        return self.started_at != inf

    @property
    def settled(self) -> bool:
        """Whether the outcome is decided."""
        return self.settled_at != inf

    def elapsed_seconds(self, now: float) -> float:
        """Return the handler's running time, up to the moment the lease was settled."""
        return max(0.0, min(now, self.settled_at) - self.started_at)

    def begin(self, now: float) -> None:
        """Start the attempt and its time limit, or raise `Lost` if the handler must not be called any more."""
        # Set `started_at` before reading `stop_reason`. To stop a job, the dispatcher sets `stop_reason` before reading
        # `started_at`. So at least one thread sees the other's write, and the handler never runs for a job that the
        # dispatcher has returned to the queue as not started.
        self.started_at = now
        if self.stop_reason:
            self.started_at = inf
            raise Lost(self.stop_reason)
        if self.policy.time_limit is not None:
            self.timeout_at = now + self.policy.time_limit

    def restart_attempts(self) -> None:
        """Count this run as the job's first attempt. A suspect stays one."""
        self.claim = as_first_attempt(self.claim)
        if job := self.job:  # the hooks get this one, whereas a handler process has a copy
            job.attempts = 1

    def note_cut_short(self) -> None:
        """Record that an exception has told the handler to stop."""
        self.saw_stop = self.was_cut_short = True

    def time_out(self, result: HandlerResult, now: float) -> None:
        """Decide the outcome, but go on renewing the lease until the handler returns or is given up on.

        The lease holds the job's slots in its group and kind, and keeps its retry from starting. If a thread with a
        time limit of 60 s returns after 61 s, its group's next job starts at 61 s.
        """
        self.timeout = result
        self.timeout_at = inf
        self.settled_at = now

    def extend(self, sent_at: float) -> None:
        """Restart the lease from when the renewal was *sent*: the server's lease cannot start earlier."""
        self.expires_at = max(self.expires_at, sent_at + self.handler.usable_lease_seconds)
        self.renew_at = sent_at + self.handler.lease_seconds / 3

    def explain_rejection(self, error: CallError, now: float) -> str:
        """Return why the job is lost, given the error with which the server rejected a call about it.

        The server says "lease expired" for any outdated fence. If the lease still had time left, someone ended it,
        or Redis lost it.
        """
        if isinstance(error, LeaseExpired | JobNotClaimed) and now < self.expires_at:
            return ENDED_EARLY
        return error.message

    def retry_renewal(self, now: float) -> None:
        """Schedule another renewal after one that met an outage."""
        self.renew_at = now + min(1.0, self.handler.lease_seconds / 10) * uniform(0.5, 1.0)


class Review(NamedTuple):
    """The leases that need attention."""

    expired: list[Lease]
    timed_out: list[Lease]
    to_renew: list[Lease]
    to_report: list[tuple[Lease, Progress | None]]
    to_log: list[Lease]


class Leases:
    """The leases that are being renewed. At most one renewal and one progress report are in flight."""

    def __init__(self) -> None:
        self.review_at = inf
        self.renewing = False
        self.reporting = False
        self._open: dict[Lease, None] = {}  # an ordered set
        self._check_at = -inf

    def add(self, lease: Lease, now: float) -> None:
        """Keep a lease until it is settled."""
        self._open[lease] = None
        if self.review_at > now + REVIEW_SECONDS or self.review_at > lease.renew_at:  # cheaper than `min`
            self.review_at = min(now + REVIEW_SECONDS, lease.renew_at)
        if lease.policy.time_limit is not None:
            self.review_at = min(self.review_at, now + lease.policy.time_limit)

    def settle(self, lease: Lease, now: float) -> bool:
        """Stop renewing a lease, and take the right to send its outcome. Returns True only once."""
        if lease not in self._open:
            return False
        del self._open[lease]
        if now < lease.settled_at:
            lease.settled_at = now
        return True

    def review(self, now: float) -> Review:
        """Return the leases that need attention now, and set ``review_at`` to the next time that any will.

        Renewals can be minutes apart, so every 2 s a progress report also checks for cancellations. That check skips
        jobs that have run for less than 1 s, so quick jobs cost no extra call.
        """
        review = Review([], [], [], [], [])
        check_all = not self.reporting and now >= self._check_at
        self.review_at = now + REVIEW_SECONDS if self._open else inf
        for lease in self._open:
            if lease.expires_at <= now:
                review.expired.append(lease)
            else:
                self._review_live(lease, review, check_all, now)
        if check_all:
            self._check_at = now + CHECK_SECONDS
        self.renewing |= bool(review.to_renew)
        self.reporting |= bool(review.to_report)
        return review

    def _review_live(self, lease: Lease, review: Review, check_all: bool, now: float) -> None:
        self.review_at = min(self.review_at, lease.expires_at)
        if lease.timeout_at > now:
            self.review_at = min(self.review_at, lease.timeout_at)
        else:
            review.timed_out.append(lease)
        if lease.renew_at > now:
            self.review_at = min(self.review_at, lease.renew_at)
        elif not self.renewing:
            review.to_renew.append(lease)
        if lease.log and lease.log_at <= now:
            review.to_log.append(lease)
        if self.reporting:
            return
        if lease.progress != lease.sent_progress:
            review.to_report.append((lease, lease.progress))
        elif check_all and (not lease.started or lease.elapsed_seconds(now) >= CHECK_SECONDS / 2):
            review.to_report.append((lease, None))
