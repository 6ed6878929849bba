"""A job waits for a batch that it has opened."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client, admin, errors
from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.batches import read_results
from tests.engine.batches.helpers import (
    defer,
    fan_out,
    fill,
    finish,
    follow,
    open_batch,
    start_filler,
    statuses,
    suspend,
    wait,
)
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner


def resume(client: Client) -> JobClaimResult:
    return client.job_claim(kind="filler")


def fail(client: Client, claim: JobClaimResult) -> None:
    client.job_complete(job_id=claim.job_id, outcome="failed")


@pytest.mark.parametrize("engine", ["embedded", "memory", "redis7", "cluster"], indirect=True)
@pytest.mark.parametrize("outcome", ["completed", "failed"])
def test_job_is_due_when_the_last_job_of_its_batch_ends(
    queue: Queue, client: Client, outcome: CompletionOutcome
) -> None:
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 2)
    suspend(client, claim, batch_id)
    finish(client, outcome)
    assert not resume(client).claimed
    assert admin.doctor(queue.shampoo) == []
    finish(client, "completed")
    claim = resume(client)
    assert (claim.attempts, wait(client, claim, batch_id)) == (1, outcome)


def test_end_of_the_batch_before_the_deferral_lifts_its_delay(client: Client) -> None:
    claim = start_filler(client)
    assert wait(client, claim, fan_out(client, claim, 1)) == "waiting"
    finish(client, "completed")
    defer(client, claim, delay_seconds=limit("delay"))
    assert statuses(client, claim.job_id) == ["queued"]


def test_cancelled_batch_wakes_its_job_as_the_system(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 2)
    suspend(client, claim, batch_id)
    client.batch_cancel(batch_id)
    event = client.call("job_history", {"job_id": claim.job_id})["events"][0]
    assert (event["event"], event["actor"]) == ("job.expedited", "system")
    assert wait(client, resume(client), batch_id) == "failed"


def test_either_of_two_batches_wakes_the_job(client: Client) -> None:
    claim = start_filler(client)
    first, second = fan_out(client, claim, 1, "first"), fan_out(client, claim, 1, "second", kind="other")
    assert wait(client, claim, first) == "waiting"
    suspend(client, claim, second)
    finish(client, "completed")
    assert resume(client).claimed


def test_batch_does_not_end_the_delay_of_a_later_run(client: Client) -> None:
    claim = start_filler(client)
    suspend(client, claim, fan_out(client, claim, 1))
    client.send(claim.job_id, "skip", True)
    defer(client, resume(client), delay_seconds=60)
    finish(client, "completed")
    assert statuses(client, claim.job_id) == ["delayed"]


def test_results_outlast_retention_until_the_job_has_read_them(queue: Queue, client: Client, clock: Clock) -> None:
    for setting in ("keep_jobs", "keep_batches"):
        queue.shampoo.ops.change_setting(setting, 0)
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 2)
    suspend(client, claim, batch_id)
    for ref in "ab":
        client.job_complete(job_id=client.job_claim(kind="k").job_id, outcome="completed", result_ref=ref)
    Pruner(queue.shampoo).prune()
    clock.advance(120)
    assert wait(client, resume(client), batch_id) == "completed"
    rows, _cursor = client.execute(read_results(client.caller, batch_id))
    assert [result_ref for _, _, _, result_ref, _ in rows] == ["a", "b"]


def fail_with_batch(client: Client) -> tuple[str, str, str]:
    """Return the IDs of a job that has failed because its batch has, of that batch, and of the batch's job."""
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 1)
    suspend(client, claim, batch_id)
    (child,) = finish(client, "failed")
    claim = resume(client)
    assert wait(client, claim, batch_id) == "failed"
    fail(client, claim)
    return claim.job_id, batch_id, child


def test_job_continues_when_it_is_retried_after_its_batch(queue: Queue, client: Client) -> None:
    job_id, batch_id, child = fail_with_batch(client)
    queue.shampoo.ops.retry(child)
    finish(client, "completed")
    assert statuses(client, job_id) == ["failed"]
    queue.shampoo.ops.retry(job_id)
    assert wait(client, resume(client), batch_id) == "completed"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_job_that_was_retried_before_its_batch_continues_unless_it_is_cancelled(
    queue: Queue, client: Client, is_cancelled: bool
) -> None:
    job_id, batch_id, child = fail_with_batch(client)
    queue.shampoo.ops.retry(job_id)
    claim = resume(client)
    assert wait(client, claim, batch_id) == "failed"
    if is_cancelled:
        queue.shampoo.ops.cancel(job_id, "stop")
    fail(client, claim)
    for outcome in ("failed", "completed"):
        assert statuses(client, job_id) == ["failed"]
        queue.shampoo.ops.retry(child)
        finish(client, outcome)
    assert statuses(client, job_id) == ["failed" if is_cancelled else "queued"]


def need_through_after(client: Client, claim: JobClaimResult) -> str:
    return fan_out(client, claim, 1, after=[follow(client, after_any=[claim.job_id])])


def need_through_unique_key(client: Client, claim: JobClaimResult) -> str:
    return fan_out(client, claim, 1, kind="filler", unique_key="u")


def need_through_another_wait(client: Client, claim: JobClaimResult) -> str:
    batch_id = fan_out(client, claim, 1)
    child = client.job_claim(kind="k")
    suspend(client, child, fan_out(client, child, 1, after=[claim.job_id]))
    return batch_id


def need_through_an_open_batch(client: Client, claim: JobClaimResult) -> str:
    return fan_out(client, claim, 1, after=[open_batch(client, claim, "open")])


def open_as_another_job(client: Client, _claim: JobClaimResult) -> str:
    return fan_out(client, start_filler(client), 1)


@pytest.mark.parametrize(
    ("prepare", "cause"),
    [
        (open_batch, "still open"),
        (open_as_another_job, "has not opened"),
        (lambda client, _claim: fill(client, 1)[0], "has not opened"),
        (lambda _client, claim: claim.job_id, "has not opened"),
        (need_through_after, "cannot end before this job"),
        (need_through_unique_key, "cannot end before this job"),
        (need_through_another_wait, "cannot end before this job"),
        (need_through_an_open_batch, "cannot end before this job"),
    ],
)
def test_wait_that_could_never_end_is_refused(
    queue: Queue, client: Client, prepare: Callable[[Client, JobClaimResult], str], cause: str
) -> None:
    claim = start_filler(client, unique_key="u")
    batch_id = prepare(client, claim)
    before = queue.contents()
    with pytest.raises(errors.InvalidArgument, match=cause):
        wait(client, claim, batch_id)
    assert queue.contents() == before


def test_child_may_not_wait_for_a_batch_that_needs_its_waiting_parent(client: Client) -> None:
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 1)
    suspend(client, claim, batch_id)
    child = client.job_claim(kind="k")
    with pytest.raises(errors.InvalidArgument, match="cannot end before this job"):
        wait(client, child, fan_out(client, child, 1, after=[claim.job_id]))
    with pytest.raises(errors.InvalidArgument, match="the batch that it is in"):
        client.enqueue(kind="k", batch_id=batch_id, after=[claim.job_id])


@pytest.mark.integration
def test_doctor_finds_a_cycle_behind_more_dependents_than_a_wait_follows(queue: Queue, client: Client) -> None:
    claim = start_filler(client)
    fill(client, 1_000, after=[claim.job_id])
    suspend(client, claim, fan_out(client, claim, 1, after=[claim.job_id]))
    assert [finding.code for finding in admin.doctor(queue.shampoo)] == ["dependency_cycle"]


def test_closed_batch_does_not_need_the_job_that_opened_it(client: Client) -> None:
    claim = start_filler(client)
    first = fan_out(client, claim, 1, "first", kind="other")
    second = fan_out(client, claim, 1, "second")
    third = fan_out(client, claim, 1, "third", after=[first])
    assert wait(client, claim, third) == "waiting"
    suspend(client, claim, second)
    client.job_claim(kind="k")
    assert client.enqueue(kind="k", batch_id=second, after=[first]).job_id


def test_only_the_current_claim_can_wait(client: Client, clock: Clock) -> None:
    stale = start_filler(client)
    batch_id = fan_out(client, stale, 1)
    clock.advance(limit("lease_default") + 1)
    assert resume(client).claimed
    with pytest.raises(errors.LeaseExpired):
        wait(client, stale, batch_id)
