"""A cancelled batch stays cancelled, until a retry names it or one of its jobs."""

from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import BatchClosed
from shampoo_queue.operations.batches import cancel_some
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses
from tests.support.queue import Clock, Queue


def begin_cancel(client: Client, batch_id: str) -> None:
    """Cancel a batch as a caller that dies after its first step."""
    assert client.execute(cancel_some(client.caller, batch_id)).clearing


@pytest.mark.costly
@pytest.mark.parametrize("options", [{}, {"priority": 5}, {"priority": -5}, {"group": "g", "group_limit": 9}])
@pytest.mark.parametrize(("later_kind", "claimed_kind"), [("k", "k"), ("k", None), ("other", None)])
def test_job_behind_a_cancelled_batch_does_not_wait_until_it_is_cleared(
    client: Client, options: dict[str, Any], later_kind: str, claimed_kind: str | None
) -> None:
    batch_id, _ = fill(client, 350, **options)
    later = client.enqueue(kind=later_kind, project="p", priority=min(0, options.get("priority", 0))).job_id
    begin_cancel(client, batch_id)
    assert [claim.job_id for claim in client.claim_many(5, kind=claimed_kind)[:1]] == [later]
    assert not client.job_claim(kind=claimed_kind)
    assert counts(client, batch_id) == ("failed", 0, 0, 350)


@pytest.mark.costly
@pytest.mark.parametrize("cause", ["retry", "parent", "delay"])
@pytest.mark.parametrize(("priority", "groups"), [(0, 0), (5, 0), (0, 1), (-1, 350)])
def test_claim_passes_a_cancelled_batch_that_was_queued_late(
    queue: Queue, client: Client, clock: Clock, cause: str, priority: int, groups: int
) -> None:
    parent = follow(client)
    waits: dict[str, dict[str, Any]] = {"retry": {}, "parent": {"after": [parent]}, "delay": {"delay_seconds": 1}}
    batch_id = client.batch_create("b", project="p").batch_id
    options = waits[cause] | {"kind": "k", "batch_id": batch_id, "priority": priority}
    jobs = client.create_many(options | ({"group": f"g{n % groups}"} if groups else {}) for n in range(350))
    client.complete(client.job_claim(kind="follow_up"))
    if cause == "retry":
        client.batch_cancel(batch_id)
        queue.shampoo.ops.retry_many([job.job_id for job in jobs])
    clock.advance(1)
    queue.shampoo.ops.expire()
    later = [client.enqueue(kind="k", project="p", priority=level).job_id for level in (priority, priority, -2)]
    begin_cancel(client, batch_id)
    assert [claim.job_id for claim in client.claim_many(3, kind="k")] == later
    assert client.batch(batch_id).pending == 150  # the cancellation and one claim have each done a step


@pytest.mark.costly
@pytest.mark.parametrize(("later_kind", "claimed_kind"), [("k", "k"), ("other", None)])
def test_one_claim_passes_two_cancelled_batches(client: Client, later_kind: str, claimed_kind: str | None) -> None:
    batch_ids = [fill(client, 250)[0] for _ in range(2)]
    later = client.enqueue(kind=later_kind, project="p").job_id
    for batch_id in batch_ids:
        begin_cancel(client, batch_id)
    assert client.job_claim(kind=claimed_kind).job_id == later
    assert sorted(client.batch(batch_id).pending for batch_id in batch_ids) == [50, 150]


@pytest.mark.costly
@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_job_among_those_of_a_cancelled_batch_is_served(client: Client) -> None:
    batch_id, _ = fill(client, 250, close=False)
    among = client.enqueue(kind="k", project="p").job_id
    client.create_many([{"kind": "k", "batch_id": batch_id}] * 250)
    begin_cancel(client, batch_id)
    assert client.job_claim(kind="k").job_id == among


@pytest.mark.costly
def test_job_that_is_released_during_the_clearing_does_not_start_again(client: Client) -> None:
    batch_id, _ = fill(client, 350, close=False)
    client.enqueue(kind="last", batch_id=batch_id)
    claim = client.job_claim(kind="last")
    begin_cancel(client, batch_id)
    client.release(claim)
    assert not client.job_claim(kind="last")
    assert client.job(claim.job_id).cancelled


@pytest.mark.costly
@pytest.mark.parametrize("has_failed", [False, True])
def test_retry_of_one_job_during_the_clearing_brings_back_only_that_job(client: Client, has_failed: bool) -> None:
    batch_id, job_ids = fill(client, 350)
    job_id = job_ids[0]
    if has_failed:  # before the cancellation, and ahead of it
        job_id = job_ids[-1]
        client.cancel(job_id)
    begin_cancel(client, batch_id)
    client.retry(job_id)
    assert finish(client, "completed") == [job_id]
    assert not client.job_claim()
    assert counts(client, batch_id) == ("failed", 0, 1, 349)
    assert client.batch(batch_id).cancelled


def test_second_cancellation_reaches_a_retried_job_and_has_its_own_cause(queue: Queue, client: Client) -> None:
    batch_id, (first, _) = fill(client, 2)
    client.batch_cancel(batch_id)
    client.retry(first)
    with pytest.raises(BatchClosed):
        client.enqueue(kind="k", batch_id=batch_id)
    client.batch_cancel(batch_id)
    assert counts(client, batch_id) == ("failed", 0, 0, 2)
    assert [group.count for group in queue.shampoo.ops.failures().groups] == [1, 1]


def test_retrying_every_job_undoes_the_cancellation(client: Client) -> None:
    batch_id, job_ids = fill(client, 2)
    client.batch_cancel(batch_id)
    for job_id in job_ids:
        assert client.batch(batch_id).cancelled
        client.retry(job_id)
    assert not client.batch(batch_id).cancelled


@pytest.mark.parametrize("fails_first", [False, True])
def test_retry_of_a_parent_holds_back_the_jobs_of_a_cancelled_batch(client: Client, fails_first: bool) -> None:
    parent = follow(client)
    batch_id, job_ids = fill(client, 2, after=[parent])
    if fails_first:
        client.cancel(parent)
        assert client.batch(batch_id).status == "failed"
    assert client.batch_cancel(batch_id).cancelled
    if not fails_first:
        client.cancel(parent)
    result = client.retry(parent)
    assert (result.dependents_retried, result.dependents_held_back) == (0, dict.fromkeys(job_ids, "batch_cancelled"))
    client.complete(client.job_claim())
    assert statuses(client, *job_ids) == ["failed", "failed"]
    client.retry(job_ids[0])
    assert statuses(client, *job_ids) == ["queued", "failed"]


def test_completed_batch_cannot_be_cancelled(client: Client) -> None:
    batch_id, _ = fill(client, 1)
    finish(client, "completed")
    batch = client.batch_cancel(batch_id)
    assert (batch.status, batch.cancelled) == ("completed", False)
