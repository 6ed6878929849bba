"""After a round: finish the remaining jobs and check the stored data. Each step returns its problems."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from shampoo_queue import JobOutcome, Shampoo, admin
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.contract.results import JobInfo
from shampoo_queue.contract.states import JobStatus
from tests.soak.decoding import Event
from tests.soak.journal import RecordingQueue
from tests.soak.recorder import read_events
from tests.soak.workload import BATCH_SIZE

DRAIN_SECONDS = 60.0  # longer than any lease or delay in the workload


class _LastEvents:
    """The last recorded event of each job. The profile's own history may have lost it."""

    def __init__(self, queue: Shampoo) -> None:
        self._queue = queue
        self._by_job: dict[str, Event] = {}
        self._read_upto = 0

    def find(self, job_id: str) -> Event:
        for event in read_events(self._queue, self._read_upto):
            self._by_job[event.entity_id] = event
            self._read_upto = event.number
        return self._by_job[job_id]


def finish_remaining_jobs(url: str, profile: str, directory: Path) -> list[str]:
    """Complete every claimable job and cancel those that can never run, recording the calls in `directory`."""
    with RecordingQueue.open(url, profile, directory / "cleanup.journal", operator="operator") as queue:
        client = queue.client("cleanup")
        last_events = _LastEvents(queue)
        deadline = time.monotonic() + DRAIN_SECONDS
        while time.monotonic() < deadline:
            claims = client.claim_many(BATCH_SIZE)
            while claims:
                _, claims = client.finish_and_claim([JobOutcome(claim, "completed") for claim in claims], BATCH_SIZE)
            counts = queue.ops.status(thorough=False).jobs
            if counts["exhausted"]:
                queue.ops.cancel_many([job.job_id for job in _list_jobs(queue, "exhausted")], "no attempts left")
            elif any(counts[status] for status in ("queued", "delayed", "retrying", "claimed", "expired")):
                time.sleep(0.1)
            elif counts["blocked"]:
                _cancel_requeued_dependents(queue, last_events)
                time.sleep(0.1)
            else:
                return []
        return [f"jobs are unfinished after {DRAIN_SECONDS:g} seconds: {counts}"]


def _cancel_requeued_dependents(queue: Shampoo, last_events: _LastEvents) -> None:
    """Cancel the jobs that were requeued after a parent had failed. No other job may stay blocked."""
    for job in list(_list_jobs(queue, "blocked")):
        parents = _read_stored(queue, job.blocked_by)
        if last_events.find(job.job_id).name == "job.requeued" and any(
            parent.state == "failed" and parent.last_event < job.last_event for parent in parents
        ):
            queue.ops.cancel_many([job.job_id], "its parent was not requeued")


def _read_stored(queue: Shampoo, job_ids: list[str]) -> Iterator[JobInfo]:
    for job_id in job_ids:
        with suppress(JobNotFound):
            yield queue.ops.job(job_id)


def _list_jobs(queue: Shampoo, status: JobStatus) -> Iterator[JobInfo]:
    cursor: str | None = None
    while cursor != "":  # a page can be empty before the scan is complete
        page = queue.ops.jobs(status=status, cursor=cursor, brief=True)
        yield from page.entries
        cursor = page.cursor


def check_consistency(queue: Shampoo) -> list[str]:
    """Run the checks of ``shampoo doctor``."""
    findings = admin.doctor(queue)
    return [f"{finding.key}: {finding.message} ({finding.code})" for finding in findings]
