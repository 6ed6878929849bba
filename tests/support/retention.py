"""Helpers for tests that prune jobs or trim the history."""

import json
from typing import Any

from shampoo_queue import Shampoo
from shampoo_queue.client.binding import Blocking, Method, SyncExecute
from shampoo_queue.client.clients import Namespace
from shampoo_queue.operations.retention import Retention
from tests.support.queue import Queue
from tests.support.sample_jobs import stored_jobs


class Pruner(Namespace[SyncExecute], Blocking):
    """`Retention` with blocking methods."""

    def __init__(self, shampoo: Shampoo) -> None:
        super().__init__(shampoo.operator, shampoo.profile, shampoo.execute)

    count_finished = Method(Retention.count_finished, Retention)
    jobs_to_prune = Method(Retention.jobs_to_prune, Retention)
    prune_jobs = Method(Retention.prune_jobs, Retention)
    events_to_trim = Method(Retention.events_to_trim, Retention)
    trim_history = Method(Retention.trim_history, Retention)
    acquire_lock = Method(Retention.acquire_lock, Retention)
    release_lock = Method(Retention.release_lock, Retention)


class JobFactory:
    """Creates and finishes jobs in project ``p``, as conductor ``c`` and worker ``w``."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.conductor = queue.principal("c", "p", conductor=True)
        self.worker = queue.principal("w", "p")

    def create(self, count: int = 1, payload: str = "", kind: str = "k") -> list[str]:
        """Create queued jobs and return their IDs."""
        return self.queue.create(self.conductor, count, kind=kind, project="p", payload=payload)

    def finish(self, count: int = 1, outcome: str = "completed", payload: str = "") -> list[str]:
        """Create ``count`` jobs, finish as many, and return the IDs in the order they finished."""
        self.create(count, payload)
        job_ids = []
        for _ in range(count):
            job_ids.append(self.worker.job_claim(kind="k").job_id)
            self.worker.job_complete(job_id=job_ids[-1], outcome=outcome)
        return job_ids


def set_retention(queue: Queue, **settings: int | None) -> None:
    """Change settings. Each change records an event."""
    for name, value in settings.items():
        queue.shampoo.ops.change_setting(name, value)


def prune_jobs(queue: Queue) -> int:
    """Prune every job that exceeds the policy, and return how many there were."""
    pruner, count, more = Pruner(queue.shampoo), 0, True
    while more:
        batch = pruner.jobs_to_prune()
        pruned = pruner.prune_jobs(batch)
        assert pruned
        count, more = count + pruned["jobs"], batch.more
    return count


def trim_history(queue: Queue) -> int:
    """Trim every event that exceeds the policy, and return how many there were."""
    pruner, count, more = Pruner(queue.shampoo), 0, True
    while more:
        batch = pruner.events_to_trim()
        assert pruner.trim_history(batch) == bool(batch.events)
        count, more = count + len(batch.events), batch.more
    return count


def stored_job_ids(queue: Queue) -> set[str]:
    """Return the IDs of all stored jobs."""
    return set(stored_jobs(queue))


def profile_fields(queue: Queue) -> dict[str, str]:
    """Return the profile's raw hash."""
    return dict(queue.snapshot()[queue.key("profile")][1])


def parse_json_lines(content: str | bytes) -> list[dict[str, Any]]:
    """Parse an archive or export."""
    text = content if isinstance(content, str) else content.decode()
    return [json.loads(line) for line in text.split("\n") if line]
