"""A batch is a parent like any other, and a retry of one of its jobs makes it run again."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import BatchClosed, InvalidArgument, ParentFailed
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention


def test_dependents_run_or_fail_only_when_the_batch_ends(client: Client) -> None:
    batch_id, _ = fill(client, 2)
    report, clean_up = follow(client, after=[batch_id]), follow(client, after_any=[batch_id])
    finish(client, "failed")
    assert statuses(client, report, clean_up) == ["blocked", "blocked"]
    finish(client, "completed")
    assert statuses(client, report, clean_up) == ["failed", "queued"]
    late = [follow(client, after=[batch_id]), follow(client, after_any=[batch_id])]
    assert statuses(client, *late) == ["failed", "queued"]


@pytest.mark.parametrize("option", ["after", "after_any"])
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_job_waits_for_both_a_batch_and_a_job(client: Client, option: str, order: tuple[int, int]) -> None:
    batch_id, _ = fill(client, 0, close=False)
    parent = client.enqueue(kind="k", project="p").job_id
    job_id = follow(client, **{option: [batch_id, parent]})
    steps: list[Callable[[], object]] = [lambda: client.batch_close(batch_id), lambda: finish(client, "completed")]
    for index, status in zip(order, ("blocked", "queued"), strict=True):
        steps[index]()
        assert statuses(client, job_id) == [status]


def test_failure_passes_from_batch_to_batch_and_a_retry_brings_all_back(client: Client) -> None:
    first, (job_id,) = fill(client, 1)
    second, _ = fill(client, 2, after=[first])
    report = follow(client, after=[second])
    finish(client, "failed")
    assert (counts(client, second), statuses(client, report)) == (("failed", 0, 0, 2), ["failed"])
    assert client.retry(job_id).dependents_retried == 3
    assert (counts(client, second), statuses(client, report)) == (("running", 2, 0, 0), ["blocked"])
    finish(client, "completed", "completed", "completed")
    assert statuses(client, report) == ["queued"]


@pytest.mark.parametrize("option", ["after", "after_any"])
def test_job_cannot_wait_for_its_own_batch(queue: Queue, client: Client, option: str) -> None:
    batch_id, _ = fill(client, 0, close=False)
    report = follow(client, after=[batch_id])
    later_batch, _ = fill(client, 1, after_any=[report])
    before = queue.contents()
    for parent in (batch_id, report, later_batch):
        with pytest.raises(InvalidArgument, match="cannot wait for the batch that it is in"):
            follow(client, batch_id=batch_id, **{option: [parent]})
    assert queue.contents() == before


def test_job_can_wait_for_another_job_of_its_batch(client: Client) -> None:
    batch_id, job_ids = fill(client, 1, close=False)
    follow(client, after=[batch_id])
    assert statuses(client, follow(client, batch_id=batch_id, after=job_ids)) == ["blocked"]


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_retry_makes_a_job_pending_and_brings_back_the_after_dependents(client: Client) -> None:
    batch_id, _ = fill(client, 2)
    report, clean_up = follow(client, after=[batch_id]), follow(client, after_any=[batch_id])
    _, failed = finish(client, "completed", "failed")
    with pytest.raises(ParentFailed):
        client.retry(report)
    result = client.retry(failed)
    assert (result.dependents_retried, result.warnings) == (1, [])
    assert (counts(client, batch_id), client.batch(batch_id).ended_at) == (("running", 1, 1, 0), None)
    assert statuses(client, report, clean_up) == ["blocked", "queued"]
    finish(client, "completed")
    assert (counts(client, batch_id), statuses(client, report)) == (("completed", 0, 2, 0), ["queued"])


@pytest.mark.costly
def test_retry_brings_back_more_dependents_than_one_script_visits(queue: Queue, client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    client.create_many([{"kind": "follow_up", "project": "p", "after": [batch_id]}] * 250)
    finish(client, "failed")
    queue.shampoo.ops.expire()
    assert client.retry(job_id).dependents_retried == 250


def test_dependent_fails_again_while_another_job_stays_failed(client: Client) -> None:
    batch_id, _ = fill(client, 2)
    report = follow(client, after=[batch_id])
    for job_id, status in zip(finish(client, "failed", "failed"), ("failed", "queued"), strict=True):
        client.retry(job_id)
        finish(client, "completed")
        assert statuses(client, report) == [status]


def test_retry_says_that_a_batch_with_deleted_failures_cannot_complete(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 4)
    _deleted, first, *others = finish(client, "failed", "failed", "failed", "failed")
    set_retention(queue, keep_failed=3)
    prune_jobs(queue)
    (warning,) = client.retry(first).warnings
    assert f"batch {batch_id} cannot complete" in warning
    result = queue.shampoo.ops.retry_many(others)
    assert (result.warnings, result.dependents_held_back) == ((warning,), ())
    finish(client, "completed", "completed", "completed")
    assert counts(client, batch_id) == ("failed", 0, 3, 1)


def test_cancelling_a_batch_cancels_all_its_pending_jobs(client: Client) -> None:
    batch_id, _ = fill(client, 250)
    report, clean_up = follow(client, after=[batch_id]), follow(client, after_any=[batch_id])
    finish(client, "completed")
    running = client.job_claim(kind="k").job_id
    assert client.batch_cancel(batch_id).cancelled
    client.job_complete(job_id=running, outcome="failed")
    assert counts(client, batch_id) == ("failed", 0, 1, 249)
    assert client.job(running).cancelled
    assert statuses(client, report, clean_up) == ["failed", "queued"]
    with pytest.raises(BatchClosed):
        client.enqueue(kind="k", batch_id=batch_id)


@pytest.mark.parametrize(("close", "status"), [(True, "completed"), (False, "failed")])
def test_retry_undoes_a_cancellation_unless_the_batch_was_still_open(client: Client, close: bool, status: str) -> None:
    batch_id, (job_id,) = fill(client, 1, close=close)
    client.batch_cancel(batch_id)
    assert bool(client.retry(job_id).warnings) == (status == "failed")
    finish(client, "completed")
    assert counts(client, batch_id) == (status, 0, 1, 0)


def test_cancelling_leaves_a_completed_batch_alone(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 0)
    batch = queue.shampoo.ops.batch_cancel(batch_id)
    assert (batch.status, batch.cancelled) == ("completed", False)


@pytest.mark.integration
@pytest.mark.parametrize("closes_cycle", [False, True])
def test_doctor_finds_a_cycle_through_a_large_batch(queue: Queue, client: Client, closes_cycle: bool) -> None:
    first, _ = fill(client, 0, close=False)
    second, _ = fill(client, 1_001, after=[first])
    report = follow(client, after=[second])
    culprit = follow(client, batch_id=first if closes_cycle else None, after_any=[report])

    findings = admin.doctor(queue.shampoo)

    assert [finding.code for finding in findings] == ["dependency_cycle"] * closes_cycle
    assert all(each in finding.message for finding in findings for each in (first, second, report))
    client.cancel(culprit)
    assert admin.doctor(queue.shampoo) == []
