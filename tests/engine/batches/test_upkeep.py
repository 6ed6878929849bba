"""Cancellations finish, and retention deletes batches that ended."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import BatchClosed, BatchNotFound
from shampoo_queue.operations.batches import cancel_some
from tests.engine.batches.helpers import counts, fill, finish, follow
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention

DAY = 86_400


def test_interrupted_cancellation_is_finished(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 250)
    assert client.execute(cancel_some(client.caller, batch_id)).pending == 150
    with pytest.raises(BatchClosed):
        client.enqueue(kind="k", batch_id=batch_id)
    clock.advance(1)
    client.job_claim(kind="other")
    assert counts(client, batch_id) == ("failed", 0, 0, 250)


def stored(client: Client) -> list[str]:
    return [batch.batch_id for batch in client.batches().batches][::-1]


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_retention_deletes_batches_at_the_age_of_their_jobs(queue: Queue, client: Client, clock: Clock) -> None:
    completed, failed, running = fill(client, 0)[0], fill(client, 1)[0], fill(client, 1)[0]
    opened, _ = fill(client, 0, close=False)
    follow(client, after=[failed])
    finish(client, "failed")
    for days, kept in ((6, [completed, failed]), (2, [failed]), (23, [])):
        clock.advance(days * DAY)
        prune_jobs(queue)
        assert stored(client) == [*kept, running, opened]
    with pytest.raises(BatchNotFound):
        client.batch(completed)


def test_creating_batches_keeps_their_number_bounded(queue: Queue, client: Client, clock: Clock) -> None:
    set_retention(queue, keep_batches=2)
    batch_ids = []
    for _ in range(6):
        clock.advance(1)
        batch_ids.append(fill(client, 0)[0])
    assert stored(client) == batch_ids[-3:]


def test_batch_is_kept_until_its_dependents_have_finished(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_batches=0)
    batch_id, _ = fill(client, 0, close=False)
    follow(client, after=[batch_id])
    client.batch_close(batch_id)
    prune_jobs(queue)
    assert stored(client) == [batch_id]
    client.complete(client.job_claim())
    prune_jobs(queue)
    assert not [key for key in queue.contents() if ":batch" in key]
    assert not queue.command("HEXISTS", queue.key("profile"), "batches_due")


def test_failed_job_can_be_retried_after_its_batch_is_deleted(queue: Queue, client: Client) -> None:
    fill(client, 1)
    (job_id,) = finish(client, "failed")
    set_retention(queue, keep_batches=0)
    prune_jobs(queue)
    client.retry(job_id)
    assert finish(client, "completed") == [job_id]
    assert stored(client) == []
