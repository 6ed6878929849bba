"""Bring a profile to rest after a round: end what is left, prune it, and hold what stands against the history."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

from shampoo_queue.client import Shampoo
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT, JobOutcome
from shampoo_queue.operations.replay import MAX_RUN_EVENTS
from tests.soak.journal import Recorded

DRAIN_SECONDS = 60.0  # longer than any lease or delay of the soak
LAST = "last"  # the principal that ends what is left
KEPT = {"keep_jobs": 500, "keep_history": 2_000}


def drained(url: str, profile: str, journal: Path) -> list[str]:
    """Work off every job: claim and complete, cancel what has no attempt left; say so when some do not end."""
    with Recorded.open(url, profile, journal, operator="operator") as shampoo:
        client = shampoo.client(LAST)
        until = time.monotonic() + DRAIN_SECONDS
        while time.monotonic() < until:
            _, won = client.finish_and_claim([], MAX_JOBS_PER_SCRIPT)
            while won:
                _, won = client.finish_and_claim([JobOutcome(claim, "completed") for claim in won], MAX_JOBS_PER_SCRIPT)
            stand = shampoo.ops.status(thorough=False).jobs
            if stand["exhausted"]:
                for jobs in _exhausted(shampoo):
                    shampoo.ops.cancel_many(jobs, "no attempt is left")
            elif not any(stand[name] for name in ("queued", "delayed", "claimed", "expired")):
                return []
            else:
                time.sleep(0.1)
        return [f"{sum(stand.values())} jobs did not end within {DRAIN_SECONDS:g} seconds: {stand}"]


def _exhausted(shampoo: Shampoo) -> Iterator[list[str]]:
    """List the jobs that have no attempt left; a page may be empty before the end."""
    cursor: str | None = None
    while cursor != "":
        page = shampoo.ops.jobs(status="exhausted", cursor=cursor)
        yield [str(job["job_id"]) for job in page.entries]
        cursor = page.cursor


def pruned(shampoo: Shampoo) -> Iterator[str]:
    """Prune what `KEPT` does not keep, which follows every link of the history; say what stays all the same."""
    more = True
    while more:
        jobs = shampoo.ops.jobs_to_prune()
        if jobs.upto > jobs.after:
            shampoo.ops.prune_jobs(jobs)
        more = jobs.more
    more = True
    while more:
        events = shampoo.ops.events_to_trim()
        if events.broken:
            yield f"prune: {events.broken}"
            return
        shampoo.ops.trim_history(events)
        more = events.more
    keeping = shampoo.ops.keeping()
    events_kept = keeping.seq - keeping.checkpoint
    if keeping.ended > KEPT["keep_jobs"] or events_kept > KEPT["keep_history"] + MAX_RUN_EVENTS:
        yield f"{keeping.ended} ended jobs and {events_kept} events stay after a pruning to {KEPT}"


def checked(shampoo: Shampoo) -> Iterator[str]:
    """Say what `verify` and `doctor` find."""
    page = shampoo.ops.verify_page()
    while True:
        for found in page.differences:
            yield f"verify: {found.entity}: {found.sentence} ({found.code})"
        if page.cursor is None:
            break
        page = shampoo.ops.verify_page(page)
    step = shampoo.ops.doctor_page()
    while True:
        for drift in step.drifts:
            yield f"doctor: {drift.key}: {drift.says} ({drift.code})"
        if step.cursor is None:
            break
        step = shampoo.ops.doctor_page(step.cursor)
