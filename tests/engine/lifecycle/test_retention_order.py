"""Failed jobs that never ran are deleted before those that did, except for the newest."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations.manage.retention import Step, read_retention
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner, prune_jobs, set_retention, stored_job_ids

DAY = 86_400
PAYLOAD = "x" * 1_000


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "", conductor=True)


def add(client: Client, kind: str = "unserved", **options: object) -> str:
    return str(client.call("job_enqueue", {"kind": kind, "payload": PAYLOAD, **options})["job_id"])


def add_failure(client: Client) -> str:
    job_id = add(client, "k")
    client.fail(client.job_claim(kind="k"))
    return job_id


def add_cancelled(client: Client, **options: object) -> str:
    job_id = add(client, "unserved", **options)
    client.cancel(job_id)
    return job_id


def fail_through_parent(client: Client, clock: Clock, parent: str) -> str:
    return add(client, after=[parent])


def fail_through_exhausted_parent(client: Client, clock: Clock, parent: str) -> str:
    job_id = add(client, after=[add(client, "once", max_attempts=1)])
    client.release(client.job_claim(kind="once"))
    return job_id


def fail_through_deadline(client: Client, clock: Clock, parent: str) -> str:
    job_id = add(client, ttl_seconds=1)
    clock.advance(1)
    client.wait(job_id)
    return job_id


def cancel(client: Client, clock: Clock, parent: str) -> str:
    return add_cancelled(client)


def defer_and_cancel(client: Client, clock: Clock, parent: str) -> str:
    job_id = add(client, "k")
    client.defer(client.job_claim(kind="k"), delay_seconds=DAY)
    client.cancel(job_id)
    return job_id


def failed_ids(queue: Queue) -> set[str]:
    return {job.job_id for job in queue.shampoo.ops.jobs(status="failed").entries}


@pytest.mark.parametrize(("setting", "value"), [("keep_failed", 3), ("keep_failed_bytes", 3_500)])
@pytest.mark.parametrize(
    "fail", [fail_through_parent, fail_through_exhausted_parent, fail_through_deadline, cancel, defer_and_cancel]
)
def test_jobs_that_never_ran_do_not_push_out_a_failure(
    queue: Queue, clock: Clock, client: Client, fail: Callable[[Client, Clock, str], str], setting: str, value: int
) -> None:
    failure = add_failure(client)
    never_ran = [fail(client, clock, failure) for _ in range(5)]
    set_retention(queue, **{setting: value})
    prune_jobs(queue)
    assert failed_ids(queue) == {failure, *never_ran[-2:]}


@pytest.mark.parametrize(("setting", "value"), [("keep_failed", 20), ("keep_failed_bytes", 20_500)])
@pytest.mark.parametrize("count", [1, 30])
def test_a_tenth_of_the_limit_is_reserved_for_the_newest_jobs_that_never_ran(
    queue: Queue, client: Client, setting: str, value: int, count: int
) -> None:
    failures = [add_failure(client) for _ in range(20)]
    kept = [add_cancelled(client) for _ in range(count)][-2:]
    set_retention(queue, **{setting: value})
    prune_jobs(queue)
    assert failed_ids(queue) == {*failures[len(kept) :], *kept}


def test_large_jobs_that_never_ran_take_no_more_than_their_share(queue: Queue, client: Client) -> None:
    failures = [add_failure(client) for _ in range(20)]
    add_cancelled(client, payload="small")
    add_cancelled(client, payload=PAYLOAD * 10)
    set_retention(queue, keep_failed_bytes=20_500)
    prune_jobs(queue)
    assert failed_ids(queue) == set(failures)


def test_reserved_job_is_deleted_when_it_is_too_old(queue: Queue, clock: Clock, client: Client) -> None:
    add_cancelled(client)
    clock.advance(2 * DAY)
    failures = [add_failure(client) for _ in range(10)]
    set_retention(queue, keep_failed=10, keep_failed_seconds=DAY)
    prune_jobs(queue)
    assert failed_ids(queue) == set(failures)


@pytest.mark.costly
def test_root_of_a_chain_outlasts_it_although_its_links_are_deleted_as_they_fail(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_failed=1)
    chain = [add(client, "k")]
    for _ in range(250):
        chain.append(add(client, after=[chain[-1]]))
    cleanup = add(client, "cleanup", after_any=[chain[-1]])
    client.fail(client.job_claim(kind="k"))
    queue.shampoo.ops.expire()
    prune_jobs(queue)
    assert stored_job_ids(queue) == {chain[0], chain[-1], cleanup}
    assert client.job(chain[-1]).reason == f"dependency {chain[-2]} failed"
    assert client.job_claim(kind="cleanup").job_id == cleanup


@pytest.mark.parametrize("history", ["claimed", "expired", "released", "requeued", "requeued and deferred"])
def test_cancelled_job_that_has_used_an_attempt_has_run(
    queue: Queue, clock: Clock, client: Client, history: str
) -> None:
    job_id = add(client, "k")
    claim = client.job_claim(kind="k")
    if history == "expired":
        clock.advance(DAY)
        queue.shampoo.ops.expire()
    if history == "released":
        client.release(claim)
    if "requeued" in history:
        client.fail(claim)
        queue.shampoo.ops.retry(job_id)
    if "deferred" in history:
        client.defer(client.job_claim(kind="k"), delay_seconds=DAY)
    client.cancel(job_id)
    add_cancelled(client)
    set_retention(queue, keep_failed=1)
    prune_jobs(queue)
    assert stored_job_ids(queue) == {job_id}


def test_requeued_job_leaves_the_limit_and_is_ranked_again_when_it_fails(queue: Queue, client: Client) -> None:
    job_id = add_cancelled(client)
    queue.shampoo.ops.retry(job_id)
    assert queue.problems() == []
    client.fail(client.job_claim())
    add_cancelled(client)
    set_retention(queue, keep_failed=1)
    prune_jobs(queue)
    assert stored_job_ids(queue) == {job_id}


def test_step_of_a_lane_is_kept_like_a_job_that_ran(queue: Queue, client: Client) -> None:
    lane_id = client.lane_create(quorum_id=queue.shampoo.registry.quorum_open("")).lane_id
    step = add_cancelled(client, lane_id=lane_id, unique_key="code")
    add_cancelled(client, lane_id=lane_id)
    add_cancelled(client, unique_key="other")
    set_retention(queue, keep_failed=1)
    prune_jobs(queue)
    assert stored_job_ids(queue) == {step}


def test_held_parent_returns_to_its_rank(queue: Queue, client: Client) -> None:
    ran, never_ran = add_failure(client), add_cancelled(client)
    reader = add(client, "reader", after_any=[ran, never_ran])
    set_retention(queue, keep_failed=0)
    assert prune_jobs(queue) == 0
    set_retention(queue, keep_failed=1)
    client.complete(client.job_claim(kind="reader"))
    prune_jobs(queue)
    assert stored_job_ids(queue) == {ran, reader}


@pytest.mark.parametrize("add_jobs", [(add_failure, add_cancelled), (add_cancelled, add_failure)])
def test_age_limit_applies_to_both_sorts(
    queue: Queue, clock: Clock, client: Client, add_jobs: tuple[Callable[[Client], str], ...]
) -> None:
    add_old, add_recent = add_jobs
    set_retention(queue, keep_failed_seconds=DAY)
    add_old(client)
    clock.advance(2 * DAY)
    recent = add_recent(client)
    assert queue.shampoo.execute(read_retention(queue.shampoo.operator)).over_limits == {"keep_failed_seconds": DAY}
    prune_jobs(queue)
    assert stored_job_ids(queue) == {recent}


def test_failure_is_kept_while_a_step_leaves_jobs_that_never_ran(queue: Queue, client: Client) -> None:
    failure = add_failure(client)
    client.create_many([{"kind": "unserved", "after": [failure]}] * 150)
    set_retention(queue, keep_failed=1)
    assert Pruner(queue.shampoo).prune_step() == Step(100, 0, "more", "")
    assert prune_jobs(queue) == 50
    assert stored_job_ids(queue) == {failure}


def test_waiting_client_is_not_left_hanging_by_a_job_that_is_deleted_as_it_fails(
    queue: Queue, clock: Clock, client: Client
) -> None:
    failure = add_failure(client)
    set_retention(queue, keep_failed=1)
    job_id = add(client, ttl_seconds=1, payload="x" * 65_536)  # large enough to make a step due
    clock.advance(1)
    with pytest.raises(JobNotFound):
        client.wait(job_id, timeout=30)
    assert stored_job_ids(queue) == {failure}


def test_deleted_job_that_never_ran_does_not_excuse_a_lost_failure(unaudited: Queue) -> None:
    client = unaudited.principal("c", "", conductor=True)
    failure = add_failure(client)
    add_cancelled(client)
    set_retention(unaudited, keep_failed=1)
    assert prune_jobs(unaudited) == 1
    assert admin.doctor(unaudited.shampoo) == []
    unaudited.command("DEL", unaudited.key("job", failure))
    assert [finding.code for finding in admin.doctor(unaudited.shampoo, history_only=True)] == ["record_lost"]


@pytest.mark.costly
def test_repair_moves_a_job_to_the_index_of_its_rank(queue: Queue, client: Client) -> None:
    add_failure(client)
    add_cancelled(client)
    failed, never_ran = queue.key("finished", "failed"), queue.key("finished", "never_ran")
    queue.command("ZUNIONSTORE", failed, 2, failed, never_ran)
    queue.command("DEL", never_ran)
    assert {finding.code for finding in admin.doctor(queue.shampoo)} == {"index_missing", "index_stale"}
    admin.doctor(queue.shampoo, repair=True)
    assert queue.problems() == []


def test_export_has_both_sorts_in_order_and_reports_the_deleted_ones(queue: Queue, client: Client) -> None:
    first = add_failure(client)
    add_cancelled(client)
    others = [add_cancelled(client), add_failure(client)]
    set_retention(queue, keep_failed=3)
    prune_jobs(queue)
    (page,) = admin.export_pages(queue.shampoo, "finished:0")
    assert [line.get("job_id") or line["gap"] for line in page] == [first, "failed", *others]
