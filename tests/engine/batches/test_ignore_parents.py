"""An operator lets a job run although a job or batch that it waits for can never succeed."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import ParentFailed, UniqueKeyInUse
from tests.engine.batches.helpers import fill, finish, follow, statuses
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention


def test_follow_ups_of_a_batch_with_a_hopeless_job_run(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    summary = follow(client, after=[batch_id])
    notice = follow(client, after=[summary])
    finish(client, "completed", "failed")
    with pytest.raises(ParentFailed, match="--ignore-parents"):
        client.retry(summary)

    assert Cli(queue).done("job", "retry", summary, "--ignore-parents")["dependents_retried"] == 1

    assert statuses(client, summary, notice) == ["queued", "blocked"]
    assert queue.shampoo.history(summary)[-1].reason == f"ignoring its failed parents: {batch_id}"
    client.complete(client.job_claim(kind="follow_up"))
    assert statuses(client, summary, notice) == ["completed", "queued"]
    assert client.batch(batch_id).status == "failed"


def test_job_still_needs_its_unfinished_parents(client: Client) -> None:
    _, (hopeless, unfinished) = fill(client, 2)
    job_id = follow(client, after=[hopeless, unfinished])
    finish(client, "failed")

    client.retry(job_id, ignore_parents=True)

    job = client.job(job_id)
    assert (job.status, job.after, job.after_any, job.blocked_by) == ("blocked", [unfinished], [hopeless], [unfinished])
    finish(client, "failed")
    assert statuses(client, job_id) == ["failed"]


def test_later_retry_of_the_parent_does_not_run_the_job_again(client: Client) -> None:
    _, (parent,) = fill(client, 1)
    job_id = follow(client, after=[parent])
    finish(client, "failed")
    client.retry(job_id, ignore_parents=True)
    client.fail(client.job_claim(kind="follow_up"))

    client.retry(parent)
    finish(client, "completed")

    assert statuses(client, job_id) == ["failed"]


def test_deleted_parent_can_be_ignored(queue: Queue, client: Client, clock: Clock) -> None:
    parent = client.enqueue(kind="k", project="p").job_id
    finish(client, "failed")
    clock.advance(61)
    job_id = follow(client, after=[parent])
    set_retention(queue, keep_failed_seconds=60)
    assert prune_jobs(queue) == 1

    client.retry(job_id, ignore_parents=True)

    assert client.job_claim().job_id == job_id


def test_bulk_retry_keeps_the_order_of_a_chain(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    first = follow(client, after=[batch_id])
    second = follow(client, after=[first])
    finish(client, "failed")

    Cli(queue).done("job", "retry", "--kind", "follow_up", "--ignore-parents", "--yes")

    assert statuses(client, first, second) == ["queued", "blocked"]
    assert client.job(second).after == [first]


def test_rejected_retry_ignores_nothing(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    job_id = follow(client, after=[batch_id], unique_key="u")
    finish(client, "failed")
    follow(client, unique_key="u")
    before = queue.contents()

    with pytest.raises(UniqueKeyInUse):
        client.retry(job_id, ignore_parents=True)

    assert queue.contents() == before
