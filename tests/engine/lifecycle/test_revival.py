"""Retrying a parent brings back the dependents that failed only because of it."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.client import Ops
from shampoo_queue.contract.errors import JobNotRetryable, ParentFailed
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue

MANY = 250  # more dependents than two steps visit


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


@pytest.fixture
def ops(queue: Queue) -> Ops:
    return queue.shampoo.ops


def enqueue(client: Client, *parents: str, kind: str = "k", **options: Any) -> str:
    return client.enqueue(kind=kind, after=parents, **options).job_id


def fan_out(client: Client, parent: str) -> list[str]:
    return [job.job_id for job in client.create_many([{"kind": "k", "after": [parent]}] * MANY)]


def fail_next(queue: Queue, client: Client) -> None:
    """Fail the next job, and all that depend on it."""
    client.fail(client.job_claim())
    queue.shampoo.ops.expire()


def drain(client: Client) -> list[str]:
    job_ids = []
    while claim := client.job_claim():
        client.complete(claim)
        job_ids.append(claim.job_id)
    return job_ids


@pytest.mark.parametrize("outcome", ["fail", "cancel", "release"])
def test_retry_brings_back_the_whole_graph(queue: Queue, client: Client, outcome: str) -> None:
    root = enqueue(client, max_attempts=1)
    second = enqueue(client, root)
    third = enqueue(client, second)
    join = enqueue(client, root, third)
    claim = client.job_claim()
    getattr(client, outcome)(root if outcome == "cancel" else claim)
    client.finish_many([JobOutcome(claim, "stopped")])
    born_failed = enqueue(client, join)
    result = client.retry(root)
    assert (result.dependents_retried, result.dependents_held_back) == (4, {})
    assert not queue.problems()
    assert drain(client) == [root, second, third, join, born_failed]


@pytest.mark.costly
@pytest.mark.parametrize("caller", ["client", "ops"])
@pytest.mark.parametrize("shape", ["wide", "deep"])
def test_retry_reaches_more_dependents_than_one_script_visits(
    queue: Queue, client: Client, shape: str, caller: str, request: pytest.FixtureRequest
) -> None:
    jobs = [enqueue(client)]
    for _ in range(MANY):
        jobs.append(enqueue(client, jobs[0 if shape == "wide" else -1]))
    fail_next(queue, client)
    assert request.getfixturevalue(caller).retry(jobs[0]).dependents_retried == MANY
    assert queue.shampoo.ops.status().jobs["blocked"] == MANY


def test_dependents_keep_their_order(client: Client) -> None:
    root = enqueue(client)
    children = [enqueue(client, root) for _ in range(20)]
    client.fail(client.job_claim())
    client.retry(root)
    assert drain(client) == [root, *children]


@pytest.mark.costly
def test_steps_get_past_any_number_of_jobs_that_stay_failed(queue: Queue, client: Client, ops: Ops) -> None:
    root, other = enqueue(client), enqueue(client)
    held = [job.job_id for job in client.create_many([{"kind": "k", "after": [root, other]}] * MANY)]
    fan_out(client, root)
    fail_next(queue, client)
    fail_next(queue, client)
    result = ops.retry(root)
    assert (result.dependents_retried, result.dependents_held_back) == (MANY, dict.fromkeys(held, "parent_failed"))


@pytest.mark.costly
def test_one_script_is_bounded_and_the_rest_follow_without_its_client(queue: Queue, client: Client, ops: Ops) -> None:
    root = enqueue(client)
    children = fan_out(client, root)
    grandchild = enqueue(client, max(children))
    fail_next(queue, client)
    queue.shampoo.execute(queue.shampoo.operator.run_script("job_requeue", "operator", root, ""))
    assert ops.status().jobs["blocked"] == 100
    assert sorted(drain(client)) == sorted([root, *children, grandchild])


@pytest.mark.costly
def test_failure_that_is_still_spreading_stops_at_the_retry(queue: Queue, client: Client, ops: Ops) -> None:
    root = enqueue(client)
    fan_out(client, root)
    ops.cancel(root, "unwanted")
    assert ops.retry(root).dependents_retried == 100
    ops.expire()
    assert ops.status().jobs.items() >= {"blocked": MANY, "failed": 0}.items()


def test_jobs_that_failed_for_another_reason_stay_failed(client: Client, ops: Ops, clock: Clock) -> None:
    root = enqueue(client)
    cancelled, overdue = enqueue(client, root), enqueue(client, root, ttl_seconds=1)
    ops.cancel(cancelled, f"dependency {root} failed")
    clock.advance(1)
    ops.expire()
    client.fail(client.job_claim())
    result = ops.retry(root)
    assert (result.dependents_retried, result.dependents_held_back) == (0, {})
    assert drain(client) == [root]
    assert ops.job(overdue).status == ops.job(cancelled).status == "failed"


def test_dependents_keep_their_deadlines(client: Client, ops: Ops, clock: Clock) -> None:
    root = enqueue(client)
    too_late, in_time = (enqueue(client, root, ttl_seconds=seconds) for seconds in (10, 20))
    client.fail(client.job_claim())
    clock.advance(10)
    assert ops.retry(root).dependents_held_back == {too_late: "ttl_expired"}
    clock.advance(10)
    assert drain(client) == [root]
    assert ops.job(in_time).reason == "not started within its ttl_seconds"


def test_held_back_dependents_stay_failed_and_are_reported(queue: Queue, client: Client, ops: Ops) -> None:
    root = enqueue(client)
    duplicate = enqueue(client, root, unique_key="u")
    below_duplicate = enqueue(client, duplicate)
    large = enqueue(client, root, payload="x" * 1_000)
    client.fail(client.job_claim())
    enqueue(client, unique_key="u")
    ops.change_setting("max_bytes", 500)
    assert ops.retry(root).dependents_held_back == {duplicate: "unique_key_in_use", large: "quota_exceeded"}
    assert len(drain(client)) == 2
    assert {ops.job(job_id).status for job_id in (duplicate, below_duplicate, large)} == {"failed"}
    assert ops.retry(duplicate).dependents_retried == 1


def test_dependent_comes_back_with_the_last_of_its_failed_parents(queue: Queue, client: Client, ops: Ops) -> None:
    first, second = enqueue(client), enqueue(client)
    child = enqueue(client, first, second)
    fail_next(queue, client)
    fail_next(queue, client)
    assert ops.retry(first).dependents_held_back == {child: "parent_failed"}
    assert ops.retry(second).dependents_retried == 1
    assert drain(client) == [first, second, child]


@pytest.mark.parametrize("has_run", [False, True])
def test_own_retry_of_a_revived_job_succeeds_once(queue: Queue, client: Client, ops: Ops, has_run: bool) -> None:
    root = enqueue(client)
    child = enqueue(client, root, ttl_seconds=60)
    client.fail(client.job_claim())
    seen = ops.job(child).last_event
    ops.retry(root)
    ran = drain(client) if has_run else []
    ops.retry(child, event=seen)
    assert ops.job(child).start_by is None
    with pytest.raises(JobNotRetryable):
        ops.retry(child)
    assert ran + drain(client) == [root, child]


@pytest.mark.parametrize(("outcome", "words"), [("fail", "has failed"), ("release", "is exhausted")])
def test_retry_that_would_block_a_job_for_good_is_refused(
    queue: Queue, client: Client, outcome: str, words: str
) -> None:
    root = enqueue(client, max_attempts=1)
    child = enqueue(client, root)
    getattr(client, outcome)(client.job_claim())
    before = queue.contents()
    with pytest.raises(ParentFailed, match=f"{root} {words}"):
        client.retry(child)
    assert queue.contents() == before


def test_bulk_retry_takes_jobs_in_any_order(queue: Queue, client: Client, ops: Ops) -> None:
    chain = [enqueue(client)]
    for _ in range(4):
        chain.append(enqueue(client, chain[-1]))
    for job_id in (chain[3], chain[2], chain[0]):
        ops.cancel(job_id, "unwanted")
    result = ops.retry_many([chain[4], chain[3], chain[2], chain[0]])
    assert (len(result.succeeded), result.rejected) == (4, ())
    assert (result.dependents_retried, result.dependents_held_back) == ((chain[1],), ())
    assert drain(client) == chain


@pytest.mark.costly
def test_command_retries_dependents_that_are_listed_before_their_parent(queue: Queue, client: Client, ops: Ops) -> None:
    root = enqueue(client)
    ops.cancel_many([*fan_out(client, root), root], "unwanted")
    (group,) = ops.failures().groups
    assert Cli(queue).done("job", "retry", "--cause", group.cause, "--yes") == {"retried": MANY + 1, "rejected": {}}


@pytest.mark.parametrize("is_bulk", [False, True])
def test_command_reports_the_dependents(queue: Queue, client: Client, is_bulk: bool) -> None:
    root = enqueue(client, kind="root")
    enqueue(client, root)
    held = enqueue(client, root, unique_key="u")
    client.fail(client.job_claim())
    enqueue(client, unique_key="u")
    result = Cli(queue).done("job", "retry", *(("--kind", "root", "--yes") if is_bulk else (root,)))
    assert (result["dependents_retried"], result["dependents_held_back"]) == (1, {held: "unique_key_in_use"})


def test_resent_retry_has_the_same_report(client: Client) -> None:
    root = enqueue(client)
    enqueue(client, root)
    client.fail(client.job_claim())
    first, second = (client.call("job_retry", {"job_id": root}, request_id="r") for _ in range(2))
    assert first == second == {"job_id": root, "state": "queued", "dependents_retried": 1, "dependents_held_back": {}}


def test_doctor_accepts_revived_jobs(queue: Queue) -> None:
    client = queue.principal("c", "", conductor=True)
    root = enqueue(client)
    enqueue(client, enqueue(client, root, ttl_seconds=3_600))
    client.fail(client.job_claim())
    client.retry(root)
    assert not list(admin.doctor(queue.shampoo))
