"""Fill and run batches in the project ``p``."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue import Client
from shampoo_queue.contract.states import CompletionOutcome
from tests.support.queue import Queue


def fill(client: Client, count: int, *, close: bool = True, **options: Any) -> tuple[str, list[str]]:
    """Create a batch with jobs of the kind ``k``, and return its ID and theirs."""
    batch_id = client.batch_create("b", project="p").batch_id
    jobs = client.create_many([{"kind": "k", "batch_id": batch_id, **options}] * count)
    if close:
        client.batch_close(batch_id)
    return batch_id, [job.job_id for job in jobs]


def follow(client: Client, **options: Any) -> str:
    """Create a job of another kind, such as one with ``after``."""
    return client.enqueue(kind="follow_up", project="p", **options).job_id


def finish(client: Client, *outcomes: CompletionOutcome) -> list[str]:
    """End the next jobs of the kind ``k`` with the nine tools alone, and return their IDs."""
    job_ids = []
    for outcome in outcomes:
        job_ids.append(client.job_claim(kind="k").job_id)
        client.job_complete(job_id=job_ids[-1], outcome=outcome)
    return job_ids


def counts(client: Client, batch_id: str) -> tuple[str, int, int, int]:
    """Return a batch's status, and its pending, completed and failed jobs."""
    batch = client.batch(batch_id)
    return batch.status, batch.pending, batch.completed, batch.failed


def statuses(client: Client, *job_ids: str) -> list[str]:
    return [client.job(job_id).status for job_id in job_ids]


@contextmanager
def uncounted(queue: Queue, batch_id: str) -> Iterator[None]:
    """Hide the batch, so that the calls in the block change its jobs without counting them."""
    key, hidden = queue.key("batch", batch_id), queue.key("batch", "hidden")
    queue.command("RENAME", key, hidden)
    try:
        yield
    finally:
        queue.command("RENAME", hidden, key)
