"""Counts heal after a process that does not count, cancellations finish, and retention deletes batches that ended."""

import json
from collections.abc import Callable

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.errors import BatchClosed, BatchNotFound, UpgradePending
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.batches import cancel_some
from shampoo_queue.operations.jobs.workers import send_heartbeat
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses, uncounted
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention

DAY = 86_400


def beat(client: Client) -> None:
    client.execute(send_heartbeat(client.caller, "worker", ["k"], 1, 0))


def test_batch_is_refused_while_a_worker_of_version_1_is_live(queue: Queue, client: Client, clock: Clock) -> None:
    beat(client)
    fill(client, 0)
    old_spec = json.dumps({"kinds": ["generation"]})
    client.execute(client.caller.run_script("worker_heartbeat", "old", "1", "0", old_spec))
    before = queue.contents()
    with pytest.raises(UpgradePending, match="Upgrade every worker in 'shampoo who'"):
        client.batch_create("b", project="p")
    assert queue.contents() == before
    clock.advance(31)
    assert client.batch_create("b", project="p").status == "open"


@pytest.mark.parametrize(
    "heal",
    [
        lambda queue, client, batch_id: beat(client),
        lambda queue, client, batch_id: client.job_claim(kind="other"),
        lambda queue, client, batch_id: client.batch_wait(batch_id, timeout=10),
        lambda queue, client, batch_id: prune_jobs(queue),
    ],
    ids=["heartbeat", "empty claim", "wait", "prune"],
)
def test_counts_heal(queue: Queue, client: Client, clock: Clock, heal: Callable[[Queue, Client, str], object]) -> None:
    batch_id, _ = fill(client, 3)
    clean_up = follow(client, after_any=[batch_id])
    with uncounted(queue, batch_id):
        finish(client, "completed", "failed")
    finish(client, "completed")
    assert (counts(client, batch_id), statuses(client, clean_up)) == (("running", 2, 1, 0), ["blocked"])
    clock.advance(1)
    heal(queue, client, batch_id)
    assert (counts(client, batch_id), statuses(client, clean_up)) == (("failed", 0, 2, 1), ["queued"])


def test_one_claim_heals_a_large_batch_and_gets_its_dependent(queue: Queue, client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 1_100)
    report = follow(client, after=[batch_id])
    with uncounted(queue, batch_id):
        client.finish_many([JobOutcome(claim, "completed") for claim in client.claim_many(1_100, kind="k")])
    clock.advance(1)
    assert client.job_claim().job_id == report


def test_healing_gets_past_jobs_that_really_are_pending(queue: Queue, client: Client, clock: Clock) -> None:
    batch_id, job_ids = fill(client, 700)
    with uncounted(queue, batch_id):
        client.cancel(job_ids[-1])
    for _ in range(2):
        clock.advance(1)
        beat(client)
    assert counts(client, batch_id) == ("running", 699, 0, 1)


def test_counts_heal_although_every_claim_gets_a_job(queue: Queue, client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 1)
    with uncounted(queue, batch_id):
        finish(client, "completed")
    follow(client)
    clock.advance(31)
    assert client.job_claim()
    assert counts(client, batch_id) == ("completed", 0, 1, 0)


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        (["completed"], ("completed", 0, 1, 0)),
        (["failed"], ("failed", 0, 0, 1)),
        (["completed", "failed"], ("failed", 0, 0, 2)),  # nothing tells the two apart
    ],
)
def test_job_that_is_deleted_before_it_is_counted(
    queue: Queue, client: Client, outcomes: list[CompletionOutcome], expected: tuple[object, ...]
) -> None:
    set_retention(queue, keep_jobs=0, keep_failed=0)
    batch_id, _ = fill(client, len(outcomes))
    with uncounted(queue, batch_id):
        finish(client, *outcomes)
        prune_jobs(queue)
    prune_jobs(queue)
    assert counts(client, batch_id) == expected


def test_retention_counts_a_job_before_it_deletes_it(queue: Queue, client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 2)
    beat(client)  # the next step of the upkeep is now in the future
    with uncounted(queue, batch_id):
        finish(client, "completed", "failed")
    set_retention(queue, keep_jobs=0, keep_failed=0)
    beat(client)
    assert counts(client, batch_id) == ("failed", 0, 1, 1)


def test_retry_that_was_not_counted_keeps_the_batch_from_ending(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    (failed,) = finish(client, "failed")
    with uncounted(queue, batch_id):
        client.retry(failed)
    finish(client, "completed")
    assert counts(client, batch_id) == ("running", 1, 1, 0)


def test_interrupted_cancellation_is_finished(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 250)
    client.claim_many(250)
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


@pytest.mark.parametrize(("outcome", "expected"), [("completed", "queued"), ("failed", "failed")])
def test_follow_ups_wait_although_version_1_reports_their_batch_as_missing(
    queue: Queue, client: Client, outcome: CompletionOutcome, expected: str
) -> None:
    batch_id, _ = fill(client, 1)
    follow_ups = follow(client, after=[batch_id]), follow(client, after_any=[batch_id])
    # This is what its `doctor --repair` writes for a parent that is no job.
    queue.command("ZADD", queue.key("ended_parents"), 100, f"{batch_id} missing")
    queue.command("HSET", queue.key("profile"), "next_due", 0)
    client.job_claim(kind="other")
    assert statuses(client, *follow_ups) == ["blocked", "blocked"]
    finish(client, outcome)
    assert statuses(client, *follow_ups) == [expected, "queued"]
