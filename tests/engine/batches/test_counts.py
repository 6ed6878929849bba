"""A batch counts its jobs however they end, and ends once it is closed and none is pending."""

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.errors import BatchClosed, InvalidArgument, QuotaExceeded
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses
from tests.support.bulk import collect_results
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention, stored_job_ids


@pytest.mark.parametrize("engine", ["memory", "embedded", "redis7", "evalsha", "cluster"], indirect=True)
def test_batch_goes_from_open_through_running_to_completed(client: Client) -> None:
    batch_id, _ = fill(client, 3, close=False)
    report = follow(client, after=[batch_id])
    finish(client, "completed")
    assert counts(client, batch_id) == ("open", 2, 1, 0)
    assert client.batch_close(batch_id).status == "running"
    finish(client, "completed")
    assert statuses(client, report) == ["blocked"]
    finish(client, "completed")
    assert counts(client, batch_id) == ("completed", 0, 3, 0)
    assert statuses(client, report) == ["queued"]


def test_each_job_of_a_bulk_call_is_checked_and_joins_its_own_batch(client: Client) -> None:
    (first, _), (second, _), (closed, _) = fill(client, 0, close=False), fill(client, 0, close=False), fill(client, 0)
    job = {"kind": "k", "batch_id": first}
    unique = job | {"unique_key": "u"}
    jobs = [unique, unique, job, job, job | {"project": "q"}, job | {"batch_id": second}, job | {"batch_id": closed}]

    results = collect_results(client.create_many, jobs)

    assert (type(results[4]), type(results[6])) == (InvalidArgument, BatchClosed)
    assert client.job(results[3].job_id).project == "p"
    assert [client.batch(batch_id).total for batch_id in (first, second, closed)] == [3, 1, 0]


def test_open_batch_does_not_end_when_the_workers_catch_up(client: Client) -> None:
    batch_id, _ = fill(client, 1, close=False)
    report = follow(client, after_any=[batch_id])
    finish(client, "completed")
    assert (counts(client, batch_id), statuses(client, report)) == (("open", 0, 1, 0), ["blocked"])
    assert client.batch_close(batch_id).status == "completed"
    assert statuses(client, report) == ["queued"]


def test_empty_batch_completes_when_it_is_closed(client: Client) -> None:
    batch_id, _ = fill(client, 0)
    assert counts(client, batch_id) == ("completed", 0, 0, 0)
    assert statuses(client, follow(client, after=[batch_id])) == ["queued"]


def test_chunk_of_completions_is_counted_for_each_batch(client: Client) -> None:
    batch_ids = [fill(client, count)[0] for count in (120, 130)]
    client.finish_many([JobOutcome(claim, "completed") for claim in client.claim_many(200)])
    assert [counts(client, each) for each in batch_ids] == [("completed", 0, 120, 0), ("running", 50, 80, 0)]


def fail(client: Client, job_id: str, clock: Clock) -> None:
    finish(client, "failed")


def cancel(client: Client, job_id: str, clock: Clock) -> None:
    client.cancel(job_id)


def release_last_attempt(client: Client, job_id: str, clock: Clock) -> None:
    client.job_release(job_id=client.job_claim().job_id)


def lose_last_lease(client: Client, job_id: str, clock: Clock) -> None:
    client.job_claim(lease_seconds=1)
    clock.advance(2)
    client.job_claim(kind="other")


def miss_deadline(client: Client, job_id: str, clock: Clock) -> None:
    clock.advance(61)
    client.job_claim(kind="other")


@pytest.mark.parametrize("end", [fail, cancel, release_last_attempt, lose_last_lease, miss_deadline])
def test_every_way_not_to_complete_counts_as_failed(
    client: Client, clock: Clock, end: Callable[[Client, str, Clock], None]
) -> None:
    batch_id, (job_id,) = fill(client, 1, max_attempts=1, ttl_seconds=60)
    end(client, job_id, clock)
    assert counts(client, batch_id) == ("failed", 0, 0, 1)


def test_job_without_options_that_is_exhausted_counts_as_failed(client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    for _ in range(5):
        assert counts(client, batch_id) == ("running", 1, 0, 0)
        client.job_release(job_id=client.job_claim().job_id)
    assert counts(client, batch_id) == ("failed", 0, 0, 1)
    client.cancel(job_id)
    assert counts(client, batch_id) == ("failed", 0, 0, 1)


def test_exhausted_job_that_a_conductor_completes_is_counted_again(client: Client, clock: Clock) -> None:
    batch_id, (job_id,) = fill(client, 1, max_attempts=1)
    report = follow(client, after=[batch_id])
    lose_last_lease(client, job_id, clock)
    assert statuses(client, report) == ["failed"]
    client.job_complete(job_id=job_id, outcome="completed")
    assert (counts(client, batch_id), statuses(client, report)) == (("completed", 0, 1, 0), ["queued"])


def test_job_that_fails_as_it_is_created_is_counted(client: Client) -> None:
    parent = follow(client)
    client.cancel(parent)
    batch_id, _ = fill(client, 2, close=False, after=[parent])
    assert counts(client, batch_id) == ("open", 0, 0, 2)


def test_duplicate_is_skipped_and_does_not_join(client: Client) -> None:
    holder = client.enqueue(kind="k", project="p", unique_key="u").job_id
    batch_id, job_ids = fill(client, 2, unique_key="u")
    batch = client.batch(batch_id)
    assert (job_ids, batch.status, batch.total, batch.skipped) == ([holder] * 2, "running", 0, 2)
    assert client.job(holder).batch_id is None


def test_resent_calls_are_counted_once(client: Client) -> None:
    batch_id = client.batch_create("b", project="p", request_id="batch").batch_id
    assert client.batch_create("b", project="p", request_id="batch").batch_id == batch_id
    for _ in range(2):
        job = client.enqueue(kind="k", batch_id=batch_id, unique_key="u", request_id="job")
        client.enqueue(kind="k", batch_id=batch_id, unique_key="u", request_id="duplicate")
    client.batch_close(batch_id)
    client.job_claim()
    for _ in range(2):
        client.job_complete(job_id=job.job_id, outcome="completed")
        client.batch_close(batch_id)
    assert client.enqueue(kind="k", batch_id=batch_id, unique_key="u", request_id="job").job_id == job.job_id
    assert (counts(client, batch_id), client.batch(batch_id).skipped) == (("completed", 0, 1, 0), 1)


def test_name_is_only_a_label(client: Client) -> None:
    assert fill(client, 0, close=False)[0] != fill(client, 0, close=False)[0]


def test_rejected_job_does_not_join(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.change_setting("max_jobs", 1)
    batch_id, _ = fill(client, 1, close=False)
    with pytest.raises(QuotaExceeded):
        client.enqueue(kind="k", batch_id=batch_id)
    assert client.batch(batch_id).total == 1


def test_running_job_adds_to_its_closed_batch(client: Client) -> None:
    batch_id, _ = fill(client, 1)
    claim = client.job_claim()
    assert claim.meta.batch_id == batch_id
    client.enqueue(kind="k", batch_id=claim.meta.batch_id)
    client.complete(claim)
    assert counts(client, batch_id) == ("running", 1, 1, 0)


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
@pytest.mark.parametrize("max_attempts", [1, 5])
def test_closed_batch_takes_jobs_only_while_one_of_its_own_runs(client: Client, max_attempts: int) -> None:
    client.create_many([{"kind": kind, "project": "p"} for kind in ("a", "k")] * 60)
    client.claim_many(120, lease_seconds=60)
    batch_id, _ = fill(client, 1, max_attempts=max_attempts)
    with pytest.raises(BatchClosed, match="add jobs before you close it"):
        client.enqueue(kind="k", batch_id=batch_id)
    client.job_claim(lease_seconds=600)
    client.enqueue(kind="k", batch_id=batch_id)
    assert client.batch(batch_id).total == 2


@pytest.mark.parametrize("options", [{}, {"group": "g", "max_attempts": 3}])
def test_claim_and_its_replay_name_the_batch(client: Client, options: dict[str, Any]) -> None:
    batch_id, _ = fill(client, 1, **options)
    claims = [client.job_claim(request_id="claim") for _ in range(2)]
    assert [(claim.meta.batch_id, claim.meta.group) for claim in claims] == [(batch_id, options.get("group"))] * 2


def test_batch_that_has_ended_takes_no_jobs(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 0)
    before = queue.contents()
    with pytest.raises(BatchClosed):
        client.enqueue(kind="k", batch_id=batch_id)
    with pytest.raises(BatchClosed):
        client.create_many([{"kind": "k", "batch_id": batch_id}] * 2)
    assert queue.contents() == before


def test_job_that_joins_as_the_last_lease_expires_keeps_the_batch_running(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 1, max_attempts=1)
    clean_up = follow(client, after_any=[batch_id])
    client.job_claim(lease_seconds=1)
    clock.advance(2)
    client.enqueue(kind="k", batch_id=batch_id)
    assert not client.job_claim(kind="follow_up")
    assert (counts(client, batch_id), statuses(client, clean_up)) == (("running", 1, 0, 1), ["blocked"])


def test_job_is_in_the_project_of_its_batch(queue: Queue, client: Client) -> None:
    queue.shampoo.registry.grant("c", "q")
    batch_id, (job_id,) = fill(client, 1, close=False)
    assert (client.job(job_id).project, client.job(job_id).batch_id) == ("p", batch_id)
    with pytest.raises(InvalidArgument, match="same project as its batch"):
        client.enqueue(kind="k", project="q", batch_id=batch_id)


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_counts_include_the_jobs_that_retention_has_deleted(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_jobs=0, keep_failed=0)
    batch_id, job_ids = fill(client, 4)
    finish(client, "completed", "failed", "completed")
    prune_jobs(queue)
    assert stored_job_ids(queue) == {job_ids[-1]}
    assert (counts(client, batch_id), client.batch(batch_id).deleted_failures) == (("running", 1, 2, 1), 1)
    finish(client, "completed")
    assert counts(client, batch_id) == ("failed", 0, 3, 1)


def test_rate_and_time_left_follow_the_recent_past(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 12)
    assert (client.batch(batch_id).rate, client.batch(batch_id).seconds_left) == (0, None)
    clock.advance(3_600)
    for _ in range(8):
        clock.advance(10)
        finish(client, "completed")
    assert (client.batch(batch_id).rate, client.batch(batch_id).seconds_left) == (0.1, 40)


def test_batch_that_is_stopping_has_no_time_left(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 4)
    clock.advance(10)
    finish(client, "completed")
    client.job_claim(kind="k")
    batch = client.batch_cancel(batch_id)
    assert (batch.stopping, batch.rate > 0, batch.seconds_left) == (1, True, None)


@pytest.mark.parametrize("seconds_per_job", [2, 120])
def test_rate_counts_from_when_the_work_began(client: Client, clock: Clock, seconds_per_job: int) -> None:
    batch_id, _ = fill(client, 10)
    clock.advance(120)
    claims = client.claim_many(2, kind="k")
    clock.advance(seconds_per_job)
    for claim in claims:
        client.complete(claim)

    assert client.batch(batch_id).seconds_left == 4 * seconds_per_job
    clock.advance(61)
    assert (client.batch(batch_id).rate, client.batch(batch_id).seconds_left) == (0, None)


def test_rate_of_an_ended_batch_leaves_out_its_idle_time(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 4, close=False)
    for idle_seconds in (3_600, 20):
        clock.advance(idle_seconds)
        claims = client.claim_many(2, kind="k")
        for claim in claims:
            clock.advance(2)
            client.complete(claim)
    clock.advance(600)
    assert client.batch_close(batch_id).rate == 0.5


def test_rate_of_an_ended_batch_covers_its_longest_job(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 2)
    slow = client.job_claim(kind="k")
    clock.advance(20)
    finish(client, "completed")
    client.complete(slow)
    assert client.batch(batch_id).rate == 0.1


def test_only_a_workers_outcome_is_progress(client: Client, clock: Clock) -> None:
    batch_id, job_ids = fill(client, 6)
    client.cancel(client.job_claim(kind="k").job_id)
    client.cancel(job_ids[-1])
    assert client.batch(batch_id).seconds_left is None

    claim = client.job_claim(kind="k")
    clock.advance(10)
    client.fail(claim)
    assert client.batch(batch_id).rate == 0.1
