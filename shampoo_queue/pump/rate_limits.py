"""Decide how long a delivery and its group wait after a 429, which uses no attempt."""

import asyncio
from datetime import timedelta
from itertools import takewhile

from shampoo_queue.contract import AttemptError, JobInfo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.util.jitter import uniform
from shampoo_queue.worker import Defer, Job
from shampoo_queue.worker.decisions.exceptions import DeferInPlace

RATE_LIMIT_GRACE = timedelta(hours=24)
MIN_RATE_LIMIT_SECONDS = 1.0
MAX_RATE_LIMIT_BACKOFF_SECONDS = 600.0


async def defer_for_rate_limit(
    job: Job, host_group: str, retry_after_seconds: float | None, error: AttemptError
) -> None:
    """Raise `Defer`, unless the job is so old that a 429 uses an attempt."""
    info = await _read_info(job)
    # If the job cannot be read, assume that it is young, so that it keeps its attempt.
    if info is None or info.changed_at - info.created_at < RATE_LIMIT_GRACE:
        raise _build_deferral(job, info, host_group, retry_after_seconds, error)


async def _read_info(job: Job) -> JobInfo | None:
    """Return the job's record, or None if Redis is unavailable or no thread can start."""
    try:
        return await asyncio.to_thread(job.client.job, job.job_id)
    except Unavailable, RuntimeError:
        return None


def _build_deferral(
    job: Job, info: JobInfo | None, host_group: str, retry_after_seconds: float | None, error: AttemptError
) -> Defer:
    if retry_after_seconds is None:
        delay = _choose_backoff(info)
        reason = f"{error.message} without Retry-After, so the pump waits {delay:.0f} s"
        # Only slow the group down. The receiver has not said that the limit covers more than this URL.
        group_delay = MIN_RATE_LIMIT_SECONDS
    else:
        delay = group_delay = max(retry_after_seconds, MIN_RATE_LIMIT_SECONDS)
        reason = f"{error.message}, the receiver asked to wait {delay:.0f} s"
    # In a custom group with a limit of 1, keep the job's place, because its creator relies on the delivery order.
    if job.group != host_group and job.group_limit == 1:
        return DeferInPlace(reason, error=error, group_delay_seconds=delay)
    # Send any other job to the back of its group. Otherwise a URL that always returns 429 could starve the other jobs.
    return Defer(reason, delay_seconds=delay, error=error, group_delay_seconds=group_delay)


def _choose_backoff(info: JobInfo | None) -> float:
    """Return the wait after a 429 without ``Retry-After``.

    It is as long as the job's latest 429s in a row have lasted, so it about doubles each time.
    """
    seconds = MIN_RATE_LIMIT_SECONDS
    if info:
        for refusal in takewhile(lambda error: error.status == 429, reversed(info.errors)):
            seconds = max(seconds, (info.changed_at - refusal.at).total_seconds())
    return min(seconds * uniform(1.0, 1.25), MAX_RATE_LIMIT_BACKOFF_SECONDS)
