"""Turn a handler's return value or exception into a job outcome, and send outcomes to Redis in batches."""

from __future__ import annotations

import inspect
import logging
import traceback
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Any, Literal, NamedTuple

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import AttemptError, JobClaimResult, JobCompleteResult, JobReleaseResult, limit
from shampoo_queue.contract.errors import (
    Internal,
    InvalidArgument,
    JobAlreadyTerminal,
    JobNotClaimed,
    JobNotFound,
    LeaseExpired,
    NotDurable,
    QuotaExceeded,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.operations.arguments import encode_json
from shampoo_queue.operations.jobs import JobOutcome, check_result
from shampoo_queue.worker.handlers import Handler, backoff_seconds
from shampoo_queue.worker.hooks import HookRunner, JobResult
from shampoo_queue.worker.job import Decision, Result
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.outage import OutageBackoff
from shampoo_queue.worker.telemetry import enable_loggers, log, quote, record_job_end

DRAINED = "drained"  # the reason of a deferral caused by shutdown
MAX_RESULTS_PER_CLAIM = 100
MAX_TRACEBACK_CHARS = 50_000
OWNERSHIP_ERRORS = (JobNotFound, JobNotClaimed, JobAlreadyTerminal, LeaseExpired)

Reply = JobCompleteResult | JobReleaseResult | ToolError
PendingResult = tuple[Lease, JobOutcome]


class HandlerResult(NamedTuple):
    """How a handler call ended, before the retry policy is applied.

    ``error`` is kept for logging, but does not leave a child process. A retry is a release with a delay, so the job
    waits in Redis and any worker may claim it next.
    """

    action: Literal["complete", "retry", "fail", "release", "defer"]
    result_ref: str | None = None
    result: str | None = None
    reason: str = ""
    delay_seconds: float = 0.0
    error: BaseException | None = None
    traceback_text: str = ""
    group: str | None = None
    group_limit: int | None = None
    group_delay: float = 0.0
    cause: AttemptError | None = None

    @classmethod
    def from_value(cls, value: object) -> HandlerResult:
        """Convert a return value. One that cannot be stored fails the job: a retry would repeat its side effects."""
        if value is None:
            return _COMPLETE
        if inspect.iscoroutine(value):
            value.close()
        try:
            if not isinstance(value, str):
                text = value.json_text if isinstance(value, Result) else encode_json(value)
                return cls("complete", result=check_result(text))
            if (size := len(value.encode())) <= limit("result_ref"):
                return cls("complete", result_ref=value)
            problem = f"a str is a result_ref of up to {limit('result_ref'):,} bytes, not {size:,}; wrap it in a dict"
        except Exception as error:
            problem = _safe_str(error).removeprefix(f"{InvalidArgument.base_message}: ")
        return cls.failure("fail", "InvalidResult", f"cannot store the handler's return value: {problem}")

    @classmethod
    def failure(cls, action: Literal["retry", "fail"], error_type: str, reason: str, stack: str = "") -> HandlerResult:
        """Describe a failure that is not an exception in the handler."""
        return cls(action, reason=reason, cause=AttemptError(error_type, reason, stack))

    @classmethod
    def from_error(cls, error: BaseException) -> HandlerResult:
        """Convert an exception, even one that cannot be formatted."""
        if isinstance(error, Decision):
            return cls(
                error.action,
                reason=_safe_str(error.reason),
                delay_seconds=error.delay,
                group=error.group,
                group_limit=error.group_limit,
                group_delay=error.group_delay,
                cause=error.error or (None if error.action == "defer" else _describe(error)),
            )
        cause = _describe(error)
        reason = _safe_str(f"{cause.type}: {cause.message}" if cause.message else cause.type)
        return cls("retry", reason=reason, error=error, traceback_text=cause.detail, cause=cause)

    def to_outcome(self, claim: JobClaimResult, handler: Handler) -> JobOutcome:
        """Return the outcome to record. Both the handler's ``attempts`` and the job's own limit apply."""
        if self.action == "complete":
            return JobOutcome(claim, "completed", self.result_ref, result=self.result)
        reason, delay = self.reason, self.delay_seconds
        if self.action == "defer":
            return JobOutcome(claim, "deferred", None, reason, delay, self.group, self.group_limit, self.group_delay)
        if self.action != "fail" and claim.attempts < min(handler.attempts, claim.meta.max_attempts):
            if self.action == "retry":
                delay = backoff_seconds(handler.backoff, claim.attempts)
            return JobOutcome(claim, "released", None, reason, delay, group_delay=self.group_delay, error=self.cause)
        if self.action == "release":
            note = f" (the handler allows {handler.attempts})" if claim.attempts < claim.meta.max_attempts else ""
            reason = f"no attempts left{note}: {reason}" if reason else f"no attempts left{note}"
        return JobOutcome(claim, "failed", reason=reason, group_delay=self.group_delay, error=self.cause)


_COMPLETE = HandlerResult("complete")


class HandlerTraceback(Exception):
    """Carries an already formatted traceback through ``exc_info``."""


def _safe_str(value: object, max_length: int = limit("reason")) -> str:
    """Return ``str(value)``, truncated. Never raises."""
    try:
        return str(value)[:max_length]
    except BaseException as error:
        return f"(str() raised {type(error).__name__})"


def _describe(error: BaseException) -> AttemptError:
    """Return an exception's type, message and traceback, including its causes but no local variables."""
    name, text = "an exception", ""
    with suppress(BaseException):  # both can run the exception's own code
        name = str(type(error).__name__)
        start = error.__traceback__
        while start and start.tb_next and start.tb_frame.f_globals.get("__name__", "").startswith("shampoo_queue."):
            start = start.tb_next  # the worker's own frames are the same for every job
        text = "".join(traceback.format_exception(type(error), error, start)).rstrip()
    return AttemptError(name, _safe_str(error, limit("error_message")), text)


def _log_failure(claim: JobClaimResult, result: HandlerResult, level: int) -> None:
    """Log a failure with its exception, or with a sanitized traceback if that is remote, huge or not encodable."""
    text = result.traceback_text
    sanitized = text.encode(errors="backslashreplace").decode()[:MAX_TRACEBACK_CHARS]
    error = result.error if sanitized == text else None
    if error is None and sanitized:
        error = HandlerTraceback(f"\n{sanitized}")
    if log.disabled:  # a handler configured logging after the start
        enable_loggers()
    extra = {"job_id": claim.job_id, "kind": claim.kind, "attempt": claim.attempts, "group": claim.meta.group}
    if result.cause:
        extra["http_status"] = result.cause.status
    job = f"{claim.job_id} in group {quote(claim.meta.group)}" if claim.meta.group else claim.job_id
    log.log(level, "job %s, attempt %d: %s", job, claim.attempts, quote(result.reason), exc_info=error, extra=extra)


def require_claims(replies: Sequence[Reply], claims: Sequence[JobClaimResult]) -> Sequence[JobClaimResult]:
    """Return the claims of `finish_and_claim`, or raise the failure that they share with its last outcome."""
    last = replies[-1] if replies else None
    if not claims and isinstance(last, Unavailable | Internal) and not isinstance(last, NotDurable):
        raise last
    return claims


class ResultSender:
    """Buffers outcomes and resends each until Redis replies or its lease expires. Dispatcher thread only."""

    def __init__(self, client: Client, outage: OutageBackoff, hooks: HookRunner) -> None:
        self._client = client
        self._outage = outage
        self._hooks = hooks
        self._pending: list[PendingResult] = []
        self.counts: dict[str, Any] = defaultdict(int)  # totals, keyed by `Stats` field
        self.retry_at = -inf  # during an outage, nothing is sent before this time

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, lease: Lease, result: HandlerResult) -> None:
        """Queue a handler's result.

        An exception after a shutdown interrupt defers the job, unless it has started and may start only once.
        """
        if result is _COMPLETE:  # the usual case
            self._pending.append((lease, JobOutcome(lease.claim, "completed")))
            return
        if lease.draining and result.action == "retry":
            if not lease.started or min(lease.handler.attempts, lease.claim.meta.max_attempts) > 1:
                self.defer(lease, DRAINED)
                return
            result = HandlerResult.failure(
                "fail", "Shutdown", "interrupted by a worker shutdown during its only attempt"
            )
        outcome = result.to_outcome(lease.claim, lease.handler)
        if outcome.outcome == "failed" or result.action == "retry" or result.cause:
            _log_failure(lease.claim, result, logging.ERROR if outcome.outcome == "failed" else logging.WARNING)
        self._pending.append((lease, outcome))

    def defer(self, lease: Lease, reason: str) -> None:
        """Queue a job's immediate return, which refunds its attempt."""
        self._pending.append((lease, JobOutcome(lease.claim, "deferred", reason=reason)))

    def flush(self) -> None:
        """Send all pending outcomes. Raises `ToolError` if the queue rejects the principal."""
        if self._pending and (batch := self._take_batch(len(self._pending))):
            self._handle_replies(batch, self._client.finish_many([outcome for _, outcome in batch]))

    def flush_and_claim(self, count: int, handler: Handler) -> Sequence[JobClaimResult]:
        """Send pending outcomes and claim up to ``count`` jobs in the same round trip.

        Raises:
            ToolError: The claim failed or its outcome is unknown, or the queue rejects the principal.
        """
        batch = self._take_batch(MAX_RESULTS_PER_CLAIM)
        try:
            replies, claims = self._client.finish_and_claim(
                [outcome for _, outcome in batch], count, kind=handler.kind, lease_seconds=handler.lease_seconds
            )
        except ToolError as error:
            if error.result:  # the outcomes were recorded before the claim failed
                replies, _ = error.result
                self._handle_replies(batch, replies)
            raise
        self._handle_replies(batch, replies)
        return require_claims(replies, claims)

    def report_lost(self, lease: Lease, reason: str) -> None:
        """Count and log a lost job and run its hooks, unless it never reached a handler."""
        if lease.job is not None:
            self.counts["lost"] += 1
            if reason.endswith(JobAlreadyTerminal.details["cancelled"]):
                record_job_end(lease, "cancelled")
            else:
                record_job_end(lease, "lost", logging.WARNING, reason)
            for hook in self._hooks.registered.on_lost:
                self._hooks.submit(hook, lease.job)
            lease.job = None

    def close(self) -> None:
        """Report the outcomes that will never be sent."""
        if self._pending:
            self.counts["unsent"] = len(self._pending)
            log.error("could not send the results of %d jobs; their leases will expire", len(self._pending))

    def _take_batch(self, max_size: int) -> list[PendingResult]:
        """Remove and return the oldest outcomes, dropping handler results whose lease may have expired."""
        checked_at = now()
        if checked_at < self.retry_at:
            return []
        batch, self._pending = self._pending[:max_size], self._pending[max_size:]
        for lease, outcome in batch.copy():
            if lease.job and lease.expires_at <= checked_at:
                batch.remove((lease, outcome))
                self.report_lost(lease, "the lease expired before the result could be sent")
        return batch

    def _handle_replies(self, batch: Sequence[PendingResult], replies: Sequence[Reply]) -> None:
        for (lease, outcome), reply in zip(batch, replies, strict=True):
            if isinstance(reply, ToolError):
                self._handle_error(lease, outcome, reply)
            else:
                self._report_done(lease, outcome)
        if replies and not isinstance(replies[-1], ToolError):
            self._outage.record_success()

    def _handle_error(self, lease: Lease, outcome: JobOutcome, error: ToolError) -> None:
        returned_to_queue = outcome.outcome in ("released", "deferred")
        match error:
            case NotDurable():
                log.warning("the result of job %s was written, but: %s", lease.claim.job_id, error.message)
                self._report_done(lease, outcome)
            case Unavailable() | Internal():
                lease.outcome_unknown |= error.outcome_unknown
                self.retry_at = now() + self._outage.record_failure(error)
                self._pending.append((lease, outcome))
            case QuotaExceeded():
                self.add(lease, HandlerResult.failure("fail", "QuotaExceeded", error.message))
            case JobNotClaimed() | LeaseExpired() if lease.outcome_unknown and returned_to_queue:
                self._report_done(lease, outcome)  # the call whose reply was lost has released it
            case _:
                self.report_lost(lease, error.message)
                if isinstance(error, Unauthenticated):
                    raise error
                if not isinstance(error, OWNERSHIP_ERRORS):
                    log.error("the result of job %s was rejected: %s", lease.claim.job_id, error.message)

    def _report_done(self, lease: Lease, outcome: JobOutcome) -> None:
        if lease.job is not None:
            self.counts[outcome.outcome] += 1
            if lease.span or log.isEnabledFor(logging.INFO):
                record_job_end(lease, outcome.outcome, logging.DEBUG if outcome.outcome == "deferred" else logging.INFO)
            for hook in self._hooks.registered.on_done:
                result = JobResult(outcome.outcome, lease.elapsed_seconds, outcome.result_ref, outcome.reason)
                self._hooks.submit(hook, lease.job, result)
            lease.job = None  # breaks a reference cycle, so the payload is freed without garbage collection
