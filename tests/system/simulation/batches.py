"""Checks each batch's counts and status against its jobs.

A batch is the `parent` of its follow-ups, so `ledger.py` catches one that runs early or twice, and `progress.py` one
that runs late or never.
"""

from collections import Counter

from shampoo_queue.contract import BatchInfo
from tests.system.simulation.records import Batch, Violation


def check_counts(batch: Batch, info: BatchInfo, now: int, *, is_settled: bool) -> None:
    """Raise `Violation` unless the server's view of a batch follows from its jobs.

    The end of a lease or a TTL runs no script, so a failure that it causes may be counted late until `is_settled`.
    """
    statuses = Counter(job.status(now) for job in batch.jobs)
    failed = statuses["failed"] + statuses["exhausted"]
    min_failed = failed if is_settled else sum(job.state == "failed" for job in batch.jobs)
    counts = f"{info.total} jobs, {info.completed} completed, {info.stopping} stopping and {info.failed} failed"
    if (info.total, info.completed) != (len(batch.jobs), statuses["completed"]) or not (
        min_failed <= info.failed + info.stopping <= failed
    ):
        raise Violation(f"{batch} counts {counts}, but its jobs are {dict(statuses)}")
    stopping = sum(job.is_stopping(now) for job in batch.jobs)
    if info.stopping < stopping or (is_settled and info.stopping):
        raise Violation(f"{batch} counts {counts}, but {stopping} of its jobs have not stopped")
    if is_settled and info.status == "open":
        raise Violation(f"{batch} stays open, although the job that fills it has ended")
    if batch.closed_at > now:
        expected = "open"
    elif info.pending or (batch.is_refilling and not is_settled):
        expected = "running"
    else:
        expected = batch.status(now)
    if info.status != expected:
        raise Violation(f"{batch} should be {expected}, but is {info.status} with {counts}")
