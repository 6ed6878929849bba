"""After a round: finish the remaining jobs and check the stored data. Each step returns its problems."""

import time
from collections.abc import Iterator
from pathlib import Path

from shampoo_queue import JobOutcome, Shampoo, admin
from shampoo_queue.contract.results import BatchInfo, JobInfo
from shampoo_queue.contract.states import JobStatus
from tests.soak.journal import RecordingQueue
from tests.soak.workload import BATCH_SIZE

DRAIN_SECONDS = 60.0  # longer than any lease or delay in the workload


def finish_remaining_jobs(url: str, profile: str, directory: Path) -> list[str]:
    """Close every batch, complete every claimable job and cancel those that can never run. Record it in `directory`."""
    with RecordingQueue.open(url, profile, directory / "cleanup.journal", operator="operator") as queue:
        for batch in list_batches(queue):
            if batch.status == "open":
                queue.ops.batch_close(batch.batch_id)
        client = queue.client("cleanup")
        deadline = time.monotonic() + DRAIN_SECONDS
        while time.monotonic() < deadline:
            claims = client.claim_many(BATCH_SIZE)
            while claims:
                _, claims = client.finish_and_claim([JobOutcome(claim, "completed") for claim in claims], BATCH_SIZE)
            counts = queue.ops.status(thorough=False).jobs
            if counts["exhausted"]:
                queue.ops.cancel_many([job.job_id for job in _list_jobs(queue, "exhausted")], "no attempts left")
            elif any(counts[status] for status in ("queued", "delayed", "retrying", "claimed", "expired", "blocked")):
                time.sleep(0.1)
            else:
                return []
        return [f"jobs are unfinished after {DRAIN_SECONDS:g} seconds: {counts}"]


def _list_jobs(queue: Shampoo, status: JobStatus) -> Iterator[JobInfo]:
    cursor: str | None = None
    while cursor != "":  # a page can be empty before the scan is complete
        page = queue.ops.jobs(status=status, cursor=cursor, brief=True)
        yield from page.entries
        cursor = page.cursor


def list_batches(queue: Shampoo) -> list[BatchInfo]:
    """Return every stored batch."""
    batches: list[BatchInfo] = []
    cursor: str | None = None
    while cursor != "":
        page = queue.ops.batches(cursor=cursor)
        batches += page.batches
        cursor = page.cursor
    return batches


def check_consistency(queue: Shampoo) -> list[str]:
    """Run the checks of ``shampoo doctor``."""
    findings = admin.doctor(queue)
    return [f"{finding.key}: {finding.message} ({finding.code})" for finding in findings]
