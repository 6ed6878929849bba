"""Cancelling a job cancels the batches that it has opened, and its retry brings them back or drops them."""

import pytest

from shampoo_queue import Client, admin, errors
from tests.engine.batches.helpers import (
    counts,
    fan_out,
    finish,
    follow,
    open_batch,
    start_filler,
    statuses,
    suspend,
    wait,
)
from tests.support.queue import Queue


def settle(client: Client) -> None:
    """Let the queue do its bounded steps, as a worker's claims do."""
    for _ in range(10):
        client.job_claim(kind="none")


@pytest.mark.parametrize("engine", ["embedded", "memory", "redis7", "cluster"], indirect=True)
def test_cancellation_goes_downward_and_so_does_the_retry(queue: Queue, client: Client) -> None:
    root = start_filler(client)
    upper = fan_out(client, root, 2)
    suspend(client, root, upper)
    finish(client, "completed")
    child = client.job_claim(kind="k")
    lower = fan_out(client, child, 3, kind="leaf")
    suspend(client, child, lower)
    report = follow(client, after=[lower])

    queue.shampoo.ops.cancel(root.job_id, "stop")
    assert not client.job_claim().claimed
    settle(client)
    assert [counts(client, upper), counts(client, lower)] == [("failed", 0, 1, 1), ("failed", 0, 0, 3)]
    assert admin.doctor(queue.shampoo) == []

    queue.shampoo.ops.retry(root.job_id)
    suspend(client, client.job_claim(kind="filler"), upper)
    suspend(client, client.job_claim(kind="k"), lower)
    settle(client)
    assert (counts(client, lower), statuses(client, report)) == (("running", 3, 0, 0), ["blocked"])
    for kind in ("leaf", "leaf", "leaf", "k"):
        client.job_complete(job_id=client.job_claim(kind=kind).job_id, outcome="completed")
    assert wait(client, client.job_claim(kind="filler"), upper) == "completed"


def test_batches_stop_before_their_running_job_has(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    fan_out(client, claim, 1)
    client.enqueue(kind="k", batch_id=open_batch(client, claim, "open"))
    after = follow(client, after=[claim.job_id])
    queue.shampoo.ops.cancel(claim.job_id, "stop")
    assert not client.job_claim().claimed
    assert statuses(client, after) == ["blocked"]


def test_batch_is_cancelled_if_the_call_that_opens_it_cancels_its_job(queue: Queue, client: Client) -> None:
    root = start_filler(client)
    fan_out(client, root, 1)
    child = client.job_claim(kind="k")
    queue.shampoo.ops.cancel(root.job_id, "stop")
    lower = open_batch(client, child)
    assert (statuses(client, child.job_id), client.batch(lower).cancelled) == (["failed"], True)


def test_failure_leaves_a_closed_batch_running_until_the_job_is_cancelled(queue: Queue, client: Client) -> None:
    claim = start_filler(client, max_attempts=1)
    batch_id = fan_out(client, claim, 1)
    client.job_release(job_id=claim.job_id)
    settle(client)
    assert (statuses(client, claim.job_id), client.batch(batch_id).status) == (["exhausted"], "running")
    queue.shampoo.ops.cancel(claim.job_id, "stop")
    settle(client)
    assert counts(client, batch_id) == ("failed", 0, 0, 1)


def test_retry_leaves_a_batch_that_has_ended_or_that_a_caller_has_cancelled(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    batch_ids = [fan_out(client, claim, 1, name) for name in ("completed", "failed", "cancelled")]
    finish(client, "completed", "failed")
    suspend(client, claim, batch_ids[2])
    queue.shampoo.ops.cancel(claim.job_id, "stop")
    client.batch_cancel(batch_ids[2])
    queue.shampoo.ops.retry(claim.job_id)
    settle(client)
    batches = [client.batch(batch_id) for batch_id in batch_ids]
    assert [(each.status, each.cancelled) for each in batches] == [
        ("completed", False),
        ("failed", False),
        ("failed", True),
    ]


@pytest.mark.costly
def test_more_batches_than_one_step_visits_are_cancelled_and_brought_back_twice(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    client.create_many([{"kind": "follow_up", "project": "p", "after": [claim.job_id]}] * 120)
    batch_ids = [fan_out(client, claim, 1, str(number)) for number in range(130)]
    for _ in range(2):
        suspend(client, claim, batch_ids[0])
        queue.shampoo.ops.cancel(claim.job_id, "stop")
        assert not all(client.batch(batch_id).cancelled for batch_id in batch_ids)
        settle(client)
        assert all(client.batch(batch_id).cancelled for batch_id in batch_ids)
        queue.shampoo.ops.retry(claim.job_id)
        assert not any(client.batch(batch_id).cancelled for batch_id in batch_ids)
        claim = client.job_claim(kind="filler")


@pytest.mark.costly
@pytest.mark.parametrize("waits", [False, True])
def test_batch_that_an_interrupted_retry_has_missed_comes_back_later(queue: Queue, client: Client, waits: bool) -> None:
    claim = start_filler(client)
    batch_ids = [fan_out(client, claim, 1, str(number)) for number in range(105)]
    suspend(client, claim, batch_ids[0])
    queue.shampoo.ops.cancel(claim.job_id, "stop")
    settle(client)
    client.execute(client.caller.run_script("job_requeue", "", claim.job_id, ""))  # only the first step
    missed = next(batch_id for batch_id in batch_ids if client.batch(batch_id).cancelled)
    claim = client.job_claim(kind="filler")
    if waits:
        assert wait(client, claim, missed) == "waiting"
    else:
        client.job_complete(job_id=claim.job_id, outcome="completed")
        settle(client)
    assert not client.batch(missed).cancelled


@pytest.mark.costly
def test_retry_brings_back_the_batches_of_many_children(queue: Queue, client: Client) -> None:
    root = start_filler(client)
    upper = fan_out(client, root, 60)
    suspend(client, root, upper)
    lower = []
    for child in client.claim_many(60, kind="k"):
        lower += [fan_out(client, child, 1, name, kind="leaf") for name in "ab"]
        suspend(client, child, lower[-1])
    queue.shampoo.ops.cancel(root.job_id, "stop")
    settle(client)
    assert all(client.batch(batch_id).cancelled for batch_id in lower)
    queue.shampoo.ops.retry(root.job_id)
    for _ in lower:
        client.job_claim(kind="none")
    assert not any(client.batch(batch_id).cancelled for batch_id in lower)


def test_retry_from_the_start_cancels_the_batches_for_good(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    done, running = fan_out(client, claim, 1, "done"), fan_out(client, claim, 1, "running")
    unclosed = open_batch(client, claim, "open")
    finish(client, "completed")
    client.job_complete(job_id=claim.job_id, outcome="failed")
    assert queue.command("HGET", queue.key("job", claim.job_id), "start") is None

    starts = set()
    for from_start in (True, False, True):
        queue.shampoo.ops.retry(claim.job_id, from_start=from_start)
        starts.add(queue.command("HGET", queue.key("job", claim.job_id), "start"))
        claim = client.job_claim(kind="filler")
        settle(client)
        assert [client.batch(each).status for each in (done, running, unclosed)] == ["completed", "failed", "failed"]
        with pytest.raises(errors.InvalidArgument, match="has not opened"):
            wait(client, claim, done)
        client.job_complete(job_id=claim.job_id, outcome="failed")
    assert len(starts) == 2
    assert admin.doctor(queue.shampoo) == []


def test_retry_from_the_start_ends_the_wait_of_a_job_that_its_parent_has_revived(queue: Queue, client: Client) -> None:
    parent = follow(client)
    job_id = client.enqueue(kind="filler", project="p", after=[parent]).job_id
    queue.shampoo.ops.cancel(parent, "stop")
    queue.shampoo.ops.retry(parent)
    client.job_complete(job_id=client.job_claim().job_id, outcome="completed")
    claim = client.job_claim(kind="filler")
    batch_id = fan_out(client, claim, 1)
    suspend(client, claim, batch_id)
    queue.shampoo.ops.retry(job_id, from_start=True)
    assert (statuses(client, job_id), client.batch(batch_id).cancelled) == (["queued"], True)
