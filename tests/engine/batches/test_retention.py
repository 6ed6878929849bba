"""Retention leaves a pipeline whole: it keeps the results that a follow-up reads, and the jobs that never ran."""

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.states import CompletionOutcome
from tests.engine.batches.helpers import counts, fill, finish, follow
from tests.support.queue import Clock, Queue
from tests.support.retention import profile_fields, prune_jobs, set_retention, stored_job_ids

DAY = 86_400


def complete_with_results(client: Client, count: int) -> None:
    claims = client.claim_many(count, kind="k")
    client.finish_many([JobOutcome(claim, "completed", result_json='"page"') for claim in claims])


@pytest.mark.parametrize("option", ["after", "after_any"])
@pytest.mark.parametrize("setting", ["keep_jobs", "keep_jobs_bytes", "keep_jobs_seconds"])
def test_results_are_kept_until_the_last_dependent_has_finished(
    queue: Queue, client: Client, clock: Clock, option: str, setting: str
) -> None:
    set_retention(queue, **{setting: 1})
    batch_id, job_ids = fill(client, 4)
    for _ in range(2):
        follow(client, **{option: [batch_id]})
    finish(client, "completed")  # without a result
    complete_with_results(client, 3)
    for kept in (job_ids[1:], job_ids[1:], []):
        clock.advance(2)
        prune_jobs(queue)
        assert stored_job_ids(queue) & set(job_ids) == set(kept)
        if claim := client.job_claim(kind="follow_up"):
            client.complete(claim, result="done")


@pytest.mark.costly
def test_many_results_are_released_in_steps_that_a_new_dependent_stops(
    queue: Queue, client: Client, clock: Clock
) -> None:
    set_retention(queue, keep_jobs=0)
    batch_id, job_ids = fill(client, 450)
    first = follow(client, after=[batch_id])
    complete_with_results(client, 450)
    prune_jobs(queue)
    client.cancel(first)
    clock.advance(1)
    queue.shampoo.execute(queue.shampoo.operator.run_script("job_expire"))  # one step of the upkeep
    client.retry(first)
    prune_jobs(queue)
    assert stored_job_ids(queue) == {first, *job_ids[200:]}
    client.cancel(first)
    prune_jobs(queue)
    assert stored_job_ids(queue).isdisjoint(job_ids)


@pytest.mark.parametrize("outcome", ["failed", "completed"])
def test_results_are_kept_until_each_failed_dependent_is_deleted_or_done(
    queue: Queue, client: Client, outcome: CompletionOutcome
) -> None:
    set_retention(queue, keep_jobs=0)
    batch_id, job_ids = fill(client, 3)
    dependents = [follow(client, after=[batch_id]) for _ in range(2)]
    finish(client, outcome)
    complete_with_results(client, 2)
    while claim := client.job_claim(kind="follow_up"):
        client.fail(claim)
    prune_jobs(queue)
    client.retry(dependents[1], ignore_parents=True)
    client.complete(client.job_claim(kind="follow_up"))
    prune_jobs(queue)
    assert stored_job_ids(queue) >= set(job_ids[1:])
    set_retention(queue, keep_failed=0)
    for _ in range(2):
        prune_jobs(queue)
    assert stored_job_ids(queue) == set()


def test_failed_dependent_does_not_keep_a_batch_beyond_its_limit(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_jobs=0)
    batch_id, job_ids = fill(client, 2)
    dependent = follow(client, after=[batch_id])
    finish(client, "failed")
    complete_with_results(client, 1)
    prune_jobs(queue)
    assert job_ids[1] in stored_job_ids(queue)
    set_retention(queue, keep_batches=0)
    for _ in range(2):
        prune_jobs(queue)
    assert (stored_job_ids(queue), client.batches().batches) == ({job_ids[0], dependent}, [])


def test_open_batch_keeps_its_results_for_a_day(queue: Queue, client: Client, clock: Clock) -> None:
    set_retention(queue, keep_jobs=0)
    fill(client, 2, close=False)
    complete_with_results(client, 2)
    clock.advance(DAY - 60)
    assert prune_jobs(queue) == 0
    clock.advance(120)
    prune_jobs(queue)
    assert stored_job_ids(queue) == set()


def test_held_results_do_not_push_out_other_jobs(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_jobs=1)
    batch_id, job_ids = fill(client, 3)
    follow(client, after=[batch_id])
    complete_with_results(client, 3)
    other = client.enqueue(kind="k", project="p").job_id
    finish(client, "completed")
    prune_jobs(queue)
    assert stored_job_ids(queue) >= {*job_ids, other}


@pytest.mark.parametrize(("setting", "value"), [("keep_failed", 1), ("keep_failed_bytes", 15)])
def test_one_failure_deletes_no_job_of_the_next_batch(queue: Queue, client: Client, setting: str, value: int) -> None:
    set_retention(queue, **{setting: value})
    first, (job_id,) = fill(client, 1, payload="0123456789")
    second, _ = fill(client, 30, after=[first], payload="0123456789")
    finish(client, "failed")
    assert prune_jobs(queue) == 0
    assert client.retry(job_id).dependents_retried == 30
    assert counts(client, second) == ("running", 30, 0, 0)


def test_only_age_deletes_the_cancelled_jobs_of_a_batch(queue: Queue, client: Client, clock: Clock) -> None:
    set_retention(queue, keep_failed=0, keep_failed_bytes=0)
    batch_id, _ = fill(client, 4, payload="x")
    finish(client, "failed")
    client.batch_cancel(batch_id)
    clock.advance(29 * DAY)
    assert prune_jobs(queue) == 1  # the job that ran
    clock.advance(2 * DAY)
    assert prune_jobs(queue) == 3
    assert "batch_never_ran_bytes" not in profile_fields(queue)
