"""After a round: finish the remaining jobs, prune, and check the stored data. Each step returns its problems."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from shampoo_queue import JobOutcome, Shampoo, admin
from shampoo_queue.contract.errors import JobNotDelayed
from shampoo_queue.contract.results import JobRecord
from shampoo_queue.operations.retention import CannotPrune, Retention
from shampoo_queue.operations.stats import measure_history
from shampoo_queue.worker.state import isolation
from tests.soak.journal import RecordingQueue
from tests.soak.workload import BATCH_SIZE

DRAIN_SECONDS = 60.0  # longer than any lease or delay in the workload
KEEP_JOBS = 500
KEEP_EVENTS = 2_000


def finish_remaining_jobs(url: str, profile: str, directory: Path) -> list[str]:
    """Complete every claimable job and cancel those that can never run, recording the calls in `directory`."""
    with RecordingQueue.open(url, profile, directory / "cleanup.journal", operator="operator") as queue:
        client = queue.client("cleanup")
        deadline = time.monotonic() + DRAIN_SECONDS
        while time.monotonic() < deadline:
            claims = client.claim_many(BATCH_SIZE)
            while claims:
                _, claims = client.finish_and_claim([JobOutcome(claim, "completed") for claim in claims], BATCH_SIZE)
            counts = queue.ops.status(thorough=False).jobs
            if counts["exhausted"]:
                queue.ops.cancel_many([job["job_id"] for job in _list_jobs(queue, "exhausted")], "no attempts left")
            elif any(counts[status] for status in ("queued", "delayed", "claimed", "expired")):
                _end_isolation_delays(queue)
                time.sleep(0.1)
            elif counts["blocked"]:
                _cancel_requeued_dependents(queue)
                time.sleep(0.1)
            else:
                return []
        return [f"jobs are unfinished after {DRAIN_SECONDS:g} seconds: {counts}"]


def _end_isolation_delays(queue: Shampoo) -> None:
    """Bring back the jobs that a worker deferred to run them alone, and was stopped before it could."""
    for job in list(_list_jobs(queue, "delayed")):
        if queue.history(job["job_id"])[-1].reason == isolation.REASON:
            with suppress(JobNotDelayed):
                queue.ops.run_now(job["job_id"])


def _cancel_requeued_dependents(queue: Shampoo) -> None:
    """Cancel the jobs that were requeued after a parent had failed. No other job may stay blocked."""
    for job in list(_list_jobs(queue, "blocked")):
        parents = filter(None, map(queue.ops.job, job["blocked_by"]))
        if queue.history(job["job_id"])[-1].event == "job.requeued" and any(
            parent["state"] == "failed" and int(parent["event"]) < int(job["event"]) for parent in parents
        ):
            queue.ops.cancel_many([job["job_id"]], "its parent was not requeued")


def _list_jobs(queue: Shampoo, status: str) -> Iterator[JobRecord]:
    cursor: str | None = None
    while cursor != "":  # a page can be empty before the scan is complete
        page = queue.ops.jobs(status=status, cursor=cursor)
        yield from page.entries
        cursor = page.cursor


def prune(queue: Shampoo) -> list[str]:
    """Prune to the retention limits."""
    retention = Retention(queue.operator, queue.profile)
    jobs, more = None, True
    while more:
        jobs = queue.execute(retention.jobs_to_prune(jobs))
        if jobs.upto > jobs.after:
            queue.execute(retention.prune_jobs(jobs))
        more = jobs.more
    more = True
    while more:
        try:
            events = queue.execute(retention.events_to_trim())
        except CannotPrune as error:
            return [str(error)]
        queue.execute(retention.trim_history(events))
        more = events.more
    finished_jobs, _ = queue.execute(retention.count_finished())
    retained_events = queue.execute(measure_history(queue.profile))["events"]
    if finished_jobs > KEEP_JOBS or retained_events > KEEP_EVENTS:
        return [f"{finished_jobs} finished jobs and {retained_events} events remain after pruning"]
    return []


def check_consistency(queue: Shampoo) -> list[str]:
    """Run the checks of ``shampoo verify`` and ``shampoo doctor``."""
    findings = [*admin.verify(queue), *admin.doctor(queue)]
    return [f"{finding.key}: {finding.message} ({finding.code})" for finding in findings]
