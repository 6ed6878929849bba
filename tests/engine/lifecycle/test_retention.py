"""Writes delete old jobs and events in bounded steps, and never what is still needed."""

from collections.abc import Callable
from typing import Literal

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations.jobs.workers import send_heartbeat
from shampoo_queue.operations.manage.retention import Step, read_retention
from tests.support.queue import Clock, Queue
from tests.support.retention import JobFactory, Pruner, profile_fields, prune_jobs, set_retention, stored_job_ids
from tests.support.sample_jobs import create_sample_jobs, stored_jobs

DAY = 86_400
EVENTS_PER_STEP = 100
LIMITS_OF = [("completed", "keep_jobs"), ("failed", "keep_failed")]

State = Literal["completed", "failed"]


@pytest.fixture
def jobs(queue: Queue) -> JobFactory:
    return JobFactory(queue)


def event_numbers(queue: Queue) -> list[int]:
    return [int(entry_id.split(b"-")[1]) for entry_id, _ in queue.command("XRANGE", queue.key("history"), "-", "+")]


def approach_step(jobs: JobFactory) -> None:
    """Write events until the next one makes a step due. This adds no job."""
    quorum_id = jobs.queue.shampoo.registry.quorum_open("p")
    newest = event_numbers(jobs.queue)[-1]
    for _ in range(-(newest + 1) % EVENTS_PER_STEP):
        jobs.conductor.lane_create(quorum_id=quorum_id)


def trigger_step(jobs: JobFactory) -> str:
    """Make a `job_create` run a step, and return the ID of its job."""
    approach_step(jobs)
    return jobs.create(kind="trigger")[0]


def finish_in_batches(jobs: JobFactory, count: int, outcome: State = "completed") -> None:
    jobs.conductor.create_many([{"kind": "k", "project": "p"}] * count)
    jobs.worker.finish_many([JobOutcome(claim, outcome) for claim in jobs.worker.claim_many(count, kind="k")])


def count_finished(queue: Queue, state: State = "completed") -> int:
    return int(queue.command("ZCARD", queue.key("finished", state)))


# Limits


@pytest.mark.parametrize("engine", ["memory", "embedded", "redis7"], indirect=True)
@pytest.mark.parametrize(("state", "setting"), LIMITS_OF)
def test_tools_alone_keep_a_profile_near_its_limits(queue: Queue, jobs: JobFactory, state: State, setting: str) -> None:
    set_retention(queue, **{setting: 5, "keep_history": 50})
    for _ in range(12):
        newest = jobs.finish(10, state)
        assert 5 <= count_finished(queue, state) <= 5 + EVENTS_PER_STEP // 2
        assert len(event_numbers(queue)) <= 50 + 2 * EVENTS_PER_STEP  # only whole nodes of 100 events are freed
    assert stored_job_ids(queue) >= set(newest[-5:])


@pytest.mark.parametrize(("suffix", "value"), [("", 2), ("_bytes", 2_000), ("_bytes", 2_999)])
@pytest.mark.parametrize(("state", "setting"), LIMITS_OF)
def test_size_limits_delete_the_oldest_jobs(
    queue: Queue, jobs: JobFactory, state: State, setting: str, suffix: str, value: int
) -> None:
    finished = jobs.finish(5, state, payload="x" * 1_000)
    set_retention(queue, **{setting + suffix: value})
    trigger = trigger_step(jobs)
    assert stored_job_ids(queue) == {*finished[3:], trigger}


@pytest.mark.costly
@pytest.mark.parametrize(("state", "setting"), LIMITS_OF)
def test_age_counts_from_when_a_job_finished(
    queue: Queue, clock: Clock, jobs: JobFactory, state: State, setting: str
) -> None:
    set_retention(queue, **{f"{setting}_seconds": DAY})
    old = jobs.finish(3, state)
    (recent,) = jobs.create()
    clock.advance(DAY - 1)
    jobs.worker.job_complete(job_id=jobs.worker.job_claim().job_id, outcome=state)
    first_trigger = trigger_step(jobs)
    assert stored_job_ids(queue) == {*old, recent, first_trigger}
    clock.advance(1)
    second_trigger = trigger_step(jobs)
    assert stored_job_ids(queue) == {recent, first_trigger, second_trigger}


def test_large_job_makes_a_step_due(queue: Queue, jobs: JobFactory) -> None:
    set_retention(queue, keep_jobs_bytes=150_000)
    finished = jobs.finish(5, payload="x" * 65_536)
    assert stored_job_ids(queue) == set(finished[3:])


def test_heartbeat_ages_out_an_idle_profile(queue: Queue, clock: Clock, jobs: JobFactory) -> None:
    set_retention(queue, keep_jobs_seconds=DAY)
    jobs.finish()
    clock.advance(DAY)
    jobs.worker.execute(send_heartbeat(jobs.worker.caller, "worker", ["k"], 4, 0))
    assert stored_job_ids(queue) == set()


def test_successes_of_any_size_cannot_evict_failures(queue: Queue, clock: Clock, jobs: JobFactory) -> None:
    set_retention(queue, keep_jobs=1, keep_jobs_bytes=1, keep_jobs_seconds=1, keep_failed=3, keep_failed_bytes=30)
    failed = jobs.finish(3, "failed", payload="x" * 10)
    clock.advance(DAY)
    finish_in_batches(jobs, 100)
    jobs.finish(2, payload="x" * 65_536)
    assert stored_job_ids(queue) == set(failed)


def test_old_events_are_trimmed_except_the_newest(queue: Queue, clock: Clock, jobs: JobFactory) -> None:
    jobs.finish()
    set_retention(queue, keep_history_seconds=DAY)
    clock.advance(DAY)
    jobs.create(2)
    before = event_numbers(queue)
    assert Pruner(queue.shampoo).prune()["events"] == len(before) - 2
    assert event_numbers(queue) == before[-2:]
    clock.advance(DAY)
    Pruner(queue.shampoo).prune()
    assert event_numbers(queue) == before[-1:]


def test_job_traffic_does_not_push_out_other_events(queue: Queue, jobs: JobFactory) -> None:
    set_retention(queue, keep_history=10)
    lane_id = jobs.conductor.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    (job_id,) = jobs.create(kind="waiting")
    finish_in_batches(jobs, 100)
    assert (queue.events(lane_id), queue.events(job_id)) == (["lane.created"], [])
    assert [job.job_id for job in queue.shampoo.ops.jobs(kind="waiting").entries] == [job_id]
    assert jobs.worker.job_claim().job_id == job_id


# What is deleted


@pytest.mark.costly
def test_unfinished_jobs_are_never_deleted(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    queue.shampoo.ops.retry(queue.shampoo.ops.jobs(status="failed").entries[0].job_id)
    unfinished = {job_id for job_id, job in stored_jobs(queue).items() if job["state"] in ("queued", "claimed")}
    set_retention(queue, keep_jobs=0, keep_failed=0)
    prune_jobs(queue)
    assert stored_job_ids(queue) == unfinished


@pytest.mark.parametrize(("state", "setting"), LIMITS_OF)
def test_wrong_index_entry_is_dropped_and_deletes_nothing(
    queue: Queue, jobs: JobFactory, state: State, setting: str
) -> None:
    (other_state,) = jobs.finish(outcome="failed" if state == "completed" else "completed")
    claimed, queued = jobs.create(2)
    jobs.worker.job_claim()
    queue.command("ZADD", queue.key("finished", state), 1, claimed, 2, queued, 3, other_state, 4, "missing")
    set_retention(queue, **{setting: 0})
    assert prune_jobs(queue) == 0
    assert stored_job_ids(queue) == {claimed, queued, other_state}
    assert count_finished(queue, state) == 0


def test_deleted_job_is_not_found_and_leaves_its_lane(queue: Queue, jobs: JobFactory) -> None:
    lane_id = jobs.conductor.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    deleted, kept = queue.create(jobs.conductor, 2, lane_id=lane_id)
    jobs.worker.complete(jobs.worker.job_claim())
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 1
    assert queue.command("ZRANGE", queue.key("jobs_of", lane_id), 0, -1) == [kept.encode()]
    with pytest.raises(JobNotFound):
        jobs.worker.job_complete(job_id=deleted, outcome="completed")


@pytest.mark.parametrize(("state", "setting"), LIMITS_OF)
def test_limits_span_projects_and_empty_queues_leave_no_key(queue: Queue, state: State, setting: str) -> None:
    projects = ("", "a", "a:b", "a;", "ab")
    client = queue.principal("c", *projects, conductor=True)
    client.create_many([{"kind": kind, "project": project, "payload": "xy"} for project in projects for kind in "klm"])
    client.finish_many([JobOutcome(claim, state) for claim in client.claim_many(15)])
    set_retention(queue, **{setting: 1})
    assert prune_jobs(queue) == 14
    set_retention(queue, **{setting: 0})
    assert prune_jobs(queue) == 1
    lasting = {key.split(":")[2] for key, (_, _, ttl) in queue.snapshot().items() if ttl < 0}
    assert lasting <= {"profile", "history", "journal", "principal", "principals", "metrics", "metrics_recent"}


# Parents


def complete_parent(client: Client) -> str:
    claim = client.job_claim(kind="parent")
    client.complete(claim, result=42)
    return claim.job_id


def add_dependent(client: Client, parent: str) -> str:
    return client.enqueue(kind="child", project="p", after=[parent]).job_id


@pytest.mark.parametrize("completed_first", [False, True])
def test_parent_is_held_until_its_last_dependent_ends(queue: Queue, jobs: JobFactory, completed_first: bool) -> None:
    client = jobs.conductor
    (parent,) = jobs.create(kind="parent")
    if completed_first:
        complete_parent(client)
    dependents = [add_dependent(client, parent) for _ in range(3)]
    if not completed_first:
        complete_parent(client)
    set_retention(queue, keep_jobs=0)
    endings: list[Callable[[], object]] = [
        lambda: client.complete(client.job_claim(kind="child")),
        lambda: client.fail(client.job_claim(kind="child")),
        lambda: queue.shampoo.ops.cancel(dependents[2], "unwanted"),
    ]
    for end_dependent in endings:
        prune_jobs(queue)
        assert queue.command("GET", queue.key("result", parent)) == b"42"
        assert queue.problems() == []
        end_dependent()
    prune_jobs(queue)
    assert stored_job_ids(queue) == set(dependents[1:])


def test_requeued_dependent_holds_its_parent_again(queue: Queue, jobs: JobFactory) -> None:
    client = jobs.conductor
    jobs.create(kind="parent")
    parent = complete_parent(client)
    dependent = add_dependent(client, parent)
    client.fail(client.job_claim())
    queue.shampoo.ops.retry(dependent)
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 0
    client.complete(client.job_claim())
    assert prune_jobs(queue) == 2


@pytest.mark.parametrize(("setting", "value"), [("keep_jobs", 2), ("keep_jobs_bytes", 20)])
def test_held_parent_counts_against_no_limit(queue: Queue, jobs: JobFactory, setting: str, value: int) -> None:
    jobs.create(kind="parent", payload="x" * 1_000)
    parent = complete_parent(jobs.conductor)
    dependent = add_dependent(jobs.conductor, parent)
    set_retention(queue, **{setting: value})
    for _ in range(2):
        finished = jobs.finish(3, payload="x" * 10)
        prune_jobs(queue)
        assert stored_job_ids(queue) == {parent, dependent, *finished[1:]}


def test_deleted_dependent_leaves_no_link_at_its_parents(queue: Queue, jobs: JobFactory) -> None:
    parents = jobs.create(2, kind="parent")
    deleted, kept = (jobs.conductor.enqueue(kind="child", project="p", after=parents).job_id for _ in range(2))
    jobs.conductor.cancel(deleted)
    set_retention(queue, keep_failed=0)
    assert prune_jobs(queue) == 1
    for parent in parents:
        assert queue.command("ZRANGE", queue.key("dependents", parent), 0, -1) == [kept.encode()]


# When steps run


def test_rejected_call_deletes_nothing(queue: Queue, jobs: JobFactory) -> None:
    jobs.finish(2)
    set_retention(queue, keep_jobs=0)
    approach_step(jobs)
    before = queue.contents()
    with pytest.raises(JobNotFound):
        jobs.worker.job_complete(job_id="6f2f1a52-0000-4000-8000-000000000000", outcome="completed")
    assert queue.contents() == before
    trigger = jobs.create()
    assert stored_job_ids(queue) == set(trigger)


def test_paused_profile_loses_nothing(queue: Queue, jobs: JobFactory) -> None:
    finished = jobs.finish(2)
    set_retention(queue, keep_jobs=0)
    approach_step(jobs)
    queue.shampoo.ops.pause_profile("backup")  # its event makes a step due
    assert stored_job_ids(queue) == set(finished)
    queue.shampoo.ops.resume_profile()
    assert prune_jobs(queue) == 2


def test_maintenance_lock_suspends_steps_until_it_expires(queue: Queue, clock: Clock, jobs: JobFactory) -> None:
    finished, pruner = jobs.finish(2), Pruner(queue.shampoo)
    set_retention(queue, keep_jobs=0)
    assert pruner.acquire_lock("doctor", 25)
    trigger = trigger_step(jobs)
    assert pruner.prune_step() == Step(0, 0, "suspended", "")
    assert stored_job_ids(queue) == {*finished, trigger}
    clock.advance(25)
    assert prune_jobs(queue) == 2


@pytest.mark.costly
def test_failing_step_is_recorded_and_does_not_fail_the_call(queue: Queue, jobs: JobFactory) -> None:
    finished = jobs.finish(2)
    set_retention(queue, keep_jobs=0)
    queue.command("SET", queue.key("finished", "failed"), "not an index")
    trigger = trigger_step(jobs)
    assert stored_job_ids(queue) == {*finished, trigger}
    assert "WRONGTYPE" in profile_fields(queue)["retention_error"]
    assert Pruner(queue.shampoo).prune_step().status == "failed"

    queue.command("DEL", queue.key("finished", "failed"))
    assert "WRONGTYPE" in queue.shampoo.execute(read_retention(queue.shampoo.operator)).error
    trigger_step(jobs)
    assert count_finished(queue) == 0
    assert queue.shampoo.execute(read_retention(queue.shampoo.operator)).error == ""


def test_job_that_cannot_be_read_fails_the_step_and_stays_indexed(queue: Queue, jobs: JobFactory) -> None:
    jobs.finish(2)
    set_retention(queue, keep_jobs=0)
    all_but_job_hashes = ("~*}:[^j]*", "~*}:jobs", "~*}:journal")
    queue.command("ACL", "SETUSER", "default", "resetkeys", *all_but_job_hashes)
    try:
        step = Pruner(queue.shampoo).prune_step()
    finally:
        queue.command("ACL", "SETUSER", "default", "allkeys")
    assert step.status == "failed"
    assert "ACL" in step.error
    assert prune_jobs(queue) == 2


@pytest.mark.costly
def test_work_per_call_is_bounded_after_lowering_a_limit(queue: Queue, jobs: JobFactory) -> None:
    finish_in_batches(jobs, 1_000)
    set_retention(queue, keep_jobs=10)
    assert count_finished(queue) == 1_000
    trigger_step(jobs)
    assert count_finished(queue) == 800
    jobs.create(kind="large")
    jobs.worker.complete(jobs.worker.job_claim(kind="large"), result="x" * 200_000)  # four steps are due
    assert count_finished(queue) == 801 - 600
    assert prune_jobs(queue) == 191


@pytest.mark.costly
def test_backlog_of_failures_does_not_stop_the_deletion_of_successes(queue: Queue, jobs: JobFactory) -> None:
    finish_in_batches(jobs, 250, "failed")
    finish_in_batches(jobs, 150)
    set_retention(queue, keep_jobs=0, keep_failed=0)
    assert Pruner(queue.shampoo).prune_step() == Step(200, 0, "more", "")
    assert (count_finished(queue, "failed"), count_finished(queue)) == (150, 50)
