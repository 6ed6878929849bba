"""Job retries: whether an unfinished job gets another attempt, and after what backoff.

A retry is a release with a delay, so the job waits in Redis and any worker may claim it next. For resending a Redis
call that failed, see `shampoo_queue.transport.retry`.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import uniform

from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.operations.jobs import JobOutcome

DEFAULT_BACKOFF = (1.0, 2.0, 4.0, 8.0)
JITTER = 0.2
MAX_BACKOFF_SECONDS = round(limit("delay") / (1 + JITTER))


def retry_or_fail(claim: JobClaimResult, reason: str, attempts: int, backoff: Sequence[float]) -> JobOutcome:
    """Decide the outcome of an exception or a timeout. Both the handler's ``attempts`` and the job's limit apply."""
    if claim.attempts >= min(attempts, claim.meta.max_attempts):
        return JobOutcome(claim, "failed", reason=reason)
    return JobOutcome(claim, "released", reason=reason, delay_seconds=backoff_seconds(backoff, claim.attempts))


def release_or_fail(claim: JobClaimResult, reason: str, attempts: int, delay_seconds: float) -> JobOutcome:
    """Decide the outcome of a `Release`. The same limits apply."""
    if claim.attempts >= min(attempts, claim.meta.max_attempts):
        return JobOutcome(claim, "failed", reason=f"no attempts left: {reason}" if reason else "no attempts left")
    return JobOutcome(claim, "released", reason=reason, delay_seconds=delay_seconds)


def backoff_seconds(backoff: Sequence[float], attempt: int) -> float:
    """Return the jittered delay after a failed attempt, counted from 1. The last value of ``backoff`` repeats."""
    if not backoff:
        return 0.0
    return backoff[min(attempt, len(backoff)) - 1] * uniform(1 - JITTER, 1 + JITTER)
