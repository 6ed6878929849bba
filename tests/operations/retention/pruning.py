"""What the tests of retention share: jobs that end, passes of pruning, and what must be left."""

from __future__ import annotations

import json
from typing import Any

from shampoo_queue import Client
from tests.support.queue import Queue
from tests.support.retention import Pruner

DAY = 86_400


class Ended:
    """A conductor who creates jobs, and a worker who ends them."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.conductor: Client = queue.principal("c", "p", conductor=True)
        self.worker: Client = queue.principal("w", "p")

    def create(self, count: int = 1, payload: str = "", kind: str = "k") -> list[str]:
        return self.queue.create(self.conductor, count, kind=kind, project="p", payload=payload)

    def end(self, count: int = 1, outcome: str = "completed", payload: str = "") -> list[str]:
        """Create jobs and end them; give their ids in the order of their ends."""
        self.create(count, payload)
        done = []
        for _ in range(count):
            job_id = self.worker.job_claim(kind="k").job_id
            assert job_id
            self.worker.job_complete(job_id=job_id, outcome=outcome)
            done.append(job_id)
        return done


def keep(queue: Queue, **settings: int | None) -> None:
    """Set what is kept; None bounds nothing."""
    for name, value in settings.items():
        queue.shampoo.ops.change_setting(name, value)


def prune_jobs(queue: Queue) -> int:
    """Prune all jobs that are due, and give how many these were."""
    ops, count, more = Pruner(queue.shampoo), 0, True
    while more:
        page = ops.jobs_to_prune()
        gone = ops.prune_jobs(page)
        assert gone
        count, more = count + gone.jobs, page.more
    return count


def trim(queue: Queue) -> int:
    """Trim all events that are due, and give how many these were."""
    ops, count, more = Pruner(queue.shampoo), 0, True
    while more:
        page = ops.events_to_trim()
        assert not page.error
        assert ops.trim_history(page) == bool(page.events)
        count, more = count + len(page.events), page.more
    return count


def job_ids(queue: Queue) -> set[str]:
    """The ids of all jobs that are stored."""
    start = queue.key("job", "")
    return {key.removeprefix(start) for key in queue.snapshot() if key.startswith(start)}


def profile(queue: Queue) -> dict[str, str]:
    """The profile's own hash."""
    return dict(queue.snapshot()[queue.key("profile")][1])


def lines(content: str | bytes) -> list[dict[str, Any]]:
    """Read JSON lines."""
    text = content if isinstance(content, str) else content.decode()
    return [json.loads(line) for line in text.split("\n") if line]
