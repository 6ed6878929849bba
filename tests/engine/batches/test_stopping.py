"""A job that is cancelled while it runs ends when its holder reports that it has stopped, or its lease runs out."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import JobClaimResult
from tests.engine.batches.helpers import counts, fill, follow, statuses
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention, stored_job_ids

LEASE_SECONDS = 60
type Stop = Callable[[JobClaimResult], object]


@pytest.fixture(params=["stopped", "failed", "expired"])
def stop(request: pytest.FixtureRequest, client: Client, clock: Clock) -> Stop:
    def expire(_claim: JobClaimResult) -> None:
        clock.advance(LEASE_SECONDS)
        client.job_claim(kind="none")

    ways: dict[str, Stop] = {
        "stopped": lambda claim: client.finish_many([JobOutcome(claim, "stopped")]),
        "failed": lambda claim: client.job_complete(job_id=claim.job_id, outcome="failed"),
        "expired": expire,
    }
    return ways[request.param]


def run(client: Client) -> JobClaimResult:
    return client.job_claim(kind="k", lease_seconds=LEASE_SECONDS)


def test_dependents_wait_for_the_stop(client: Client, stop: Stop) -> None:
    job_id = client.enqueue(kind="k", project="p").job_id
    dependents = [follow(client, after_any=[job_id]), follow(client, after=[job_id])]
    claim = run(client)
    client.cancel(job_id)
    dependents += [follow(client, after_any=[job_id]), follow(client, after=[job_id])]
    assert statuses(client, job_id, *dependents) == ["failed", *["blocked"] * 4]
    assert client.job(job_id).stopping_until
    stop(claim)
    assert statuses(client, *dependents) == ["queued", "failed"] * 2
    assert not client.job(job_id).stopping_until


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_batch_and_its_clean_up_wait_for_the_stop(queue: Queue, client: Client, stop: Stop) -> None:
    set_retention(queue, keep_failed=0)
    batch_id, _ = fill(client, 3)
    clean_up = follow(client, after_any=[batch_id])
    claim = run(client)
    assert client.batch_cancel(batch_id).stopping == 1
    prune_jobs(queue)
    assert (counts(client, batch_id), *statuses(client, clean_up)) == (("running", 1, 0, 2), "blocked")
    stop(claim)
    assert (counts(client, batch_id), *statuses(client, clean_up)) == (("failed", 0, 0, 3), "queued")
    prune_jobs(queue)
    assert claim.job_id not in stored_job_ids(queue)


@pytest.mark.parametrize("stop", ["stopped", "expired"], indirect=True)
@pytest.mark.parametrize("retries", [1, 2])
def test_retry_waits_for_the_stop(client: Client, stop: Stop, retries: int) -> None:
    batch_id, (job_id,) = fill(client, 1)
    claim = run(client)
    for _ in range(retries):
        client.cancel(job_id)
        client.retry(job_id)
    assert not run(client)
    assert client.job(job_id).stopping_until
    stop(claim)
    client.complete(run(client))
    assert counts(client, batch_id) == ("completed", 0, 1, 0)


@pytest.mark.usefixtures("clock")
def test_report_of_an_earlier_run_or_of_a_bystander_ends_nothing(queue: Queue, client: Client) -> None:
    job_id = client.enqueue(kind="k", project="p").job_id
    earlier = run(client)
    client.release(earlier)
    run(client)
    client.cancel(job_id)
    client.finish_many([JobOutcome(earlier, "stopped")])
    queue.principal("bystander", "p", conductor=True).job_complete(job_id=job_id, outcome="failed")
    assert client.job(job_id).stopping_until


@pytest.mark.usefixtures("clock")
def test_operator_can_start_the_retry_of_a_job_whose_holder_is_dead(queue: Queue, client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    run(client)
    client.cancel(job_id)
    client.retry(job_id)
    queue.shampoo.ops.run_now(job_id)
    client.fail(run(client))
    assert counts(client, batch_id) == ("failed", 0, 0, 1)


def test_job_whose_lease_has_expired_ends_at_once(client: Client, clock: Clock) -> None:
    batch_id, _ = fill(client, 1)
    run(client)
    clock.advance(LEASE_SECONDS)
    assert client.batch_cancel(batch_id).status == "failed"


@pytest.mark.parametrize("stop", ["stopped", "expired"], indirect=True)
def test_message_does_not_start_a_retry_before_the_stop(client: Client, stop: Stop) -> None:
    job_id = client.enqueue(kind="k", project="p").job_id
    claim = run(client)
    client.cancel(job_id)
    client.retry(job_id)
    client.send(job_id, "approval")
    assert not run(client)
    stop(claim)
    assert run(client).job_id == job_id


@pytest.mark.usefixtures("clock")
def test_explain_names_the_stop_that_a_job_waits_for(queue: Queue, client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    clean_up = follow(client, after_any=[batch_id, job_id])
    run(client)
    client.batch_cancel(batch_id)
    explain = queue.shampoo.ops.explain
    assert "still stopping" in explain(job_id).message
    assert "has not stopped" in explain(job_id).causes[0]
    batch_cause, job_cause = sorted(explain(clean_up).causes)
    assert batch_cause.endswith("with 1 pending and 0 failed") and job_cause.endswith("which is still stopping")
    client.retry(job_id)
    assert "has not stopped" in explain(job_id).causes[0]
