"""Fill and run batches in the project ``p``."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.batches import open_for_job
from shampoo_queue.operations.jobs.leases import require_fence
from shampoo_queue.operations.jobs.waits import wait_for_batch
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


def start_filler(client: Client, **options: Any) -> JobClaimResult:
    """Create and claim a job of the kind ``filler``."""
    client.enqueue(kind="filler", project="p", **options)
    return client.job_claim(kind="filler")


def open_batch(client: Client, claim: JobClaimResult, name: str = "b") -> str:
    """Open a batch as a claimed job."""
    batch, _secret = client.execute(open_for_job(client.caller, name, "p", claim.job_id, require_fence(claim), "", 0))
    return batch.batch_id


def leave_out_a_job(client: Client) -> str:
    """Return an open batch that has a job which its filler's latest claim has not named."""
    claim = start_filler(client)
    batch_id = client.batch_create("b", from_job=claim.job_id, fence=claim.fence).batch_id
    client.enqueue(kind="k", batch_id=batch_id, from_job=claim.job_id, fence=claim.fence)
    client.release(claim)
    return open_batch(client, client.job_claim(kind="filler"))


def fan_out(client: Client, claim: JobClaimResult, count: int, name: str = "b", **options: Any) -> str:
    """Open, fill and close a batch as a claimed job. Its jobs have the kind ``k`` by default."""
    batch_id = open_batch(client, claim, name)
    client.create_many([{"kind": "k", "batch_id": batch_id, **options}] * count)
    client.batch_close(batch_id)
    return batch_id


def wait(client: Client, claim: JobClaimResult, batch_id: str) -> str:
    return client.execute(wait_for_batch(client.caller, claim.job_id, require_fence(claim), batch_id))


def defer(client: Client, claim: JobClaimResult, **arguments: Any) -> None:
    client.call("job_defer", {"job_id": claim.job_id, "fence": claim.fence, **arguments})


def suspend(client: Client, claim: JobClaimResult, batch_id: str) -> None:
    """Wait for an unfinished batch, as a worker does."""
    assert wait(client, claim, batch_id) == "waiting"
    defer(client, claim, delay_seconds=limit("delay"))
