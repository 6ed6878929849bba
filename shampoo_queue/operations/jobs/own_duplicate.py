"""Warn a job whose enqueue has only returned that job. This is no error, because a save hook may rely on it."""

import logging
from collections.abc import Iterable

from shampoo_queue.contract import JobCreateResult
from shampoo_queue.operations.jobs.running_step import running_job

log = logging.getLogger("shampoo_queue")

_warned_kinds: dict[str, object] = {}


def warn_of_own_duplicate(results: Iterable[object]) -> None:
    """Log a warning if the calling job is among the results of a create, unless its kind has had one."""
    job = running_job.get(None)
    if not (job and any(isinstance(each, JobCreateResult) and each.job_id == job.job_id for each in results)):
        return
    marker = object()  # `setdefault` is atomic, so only one thread gets its own marker back
    if _warned_kinds.setdefault(job.kind, marker) is marker:
        log.warning(
            "a job of kind %r has enqueued a job with its own unique_key, so nothing was created. "
            'If it means to run again, enqueue each of its runs with unique_until="started"',
            job.kind,
        )
