"""A delay that a worker imposes is recorded, explained, and can be ended by an operator."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.contract.errors import JobNotDelayed
from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import last_event
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "p", conductor=True)


def enqueue(boss: Client, kind: str = "k", **options: Any) -> str:
    return boss.enqueue(kind=kind, project="p", group="g", group_limit=9, **options).job_id


@pytest.mark.parametrize("outcome", ["completed", "failed", "released", "deferred"])
def test_outcome_event_records_the_group_delay(queue: Queue, boss: Client, outcome: Any) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), outcome, group_delay_seconds=30)])
    assert last_event(queue, job_id).items() >= {"group": "g", "group_delay_ms": 30_000}.items()


def test_event_names_the_group_that_the_job_moved_to(queue: Queue, boss: Client) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), "deferred", group="h", group_delay_seconds=30)])
    assert last_event(queue, job_id).items() >= {"group": "h", "group_delay_ms": 30_000}.items()


def test_ignored_delays_are_not_recorded(queue: Queue, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.finish_many([JobOutcome(boss.job_claim(), "completed", delay_seconds=5, group_delay_seconds=30)])
    assert last_event(queue, job_id).keys().isdisjoint({"delay_ms", "group", "group_delay_ms"})


@pytest.mark.parametrize("outcome", ["released", "deferred"])
def test_outcome_event_records_the_delay_of_the_job(queue: Queue, boss: Client, outcome: Any) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), outcome, delay_seconds=5)])
    assert last_event(queue, job_id)["delay_ms"] == 5_000


def delay_group(boss: Client) -> None:
    enqueue(boss, "other")
    boss.finish_many([JobOutcome(boss.job_claim(kind="other"), "completed", group_delay_seconds=600)])


def add_job_with_status(boss: Client, clock: Clock, status: str) -> str:
    if status == "delayed":
        return enqueue(boss, delay_seconds=60)
    if status == "blocked":
        parent_id = boss.enqueue(kind="parent", project="p").job_id
        return enqueue(boss, after=[parent_id], delay_seconds=60)
    job_id = enqueue(boss)
    if status in ("claimed", "expired"):
        boss.job_claim(kind="k", lease_seconds=10)
    if status == "expired":
        clock.advance(10)
    return job_id


@pytest.mark.parametrize("status", ["queued", "delayed", "blocked", "claimed", "expired"])
def test_explain_shows_the_group_delay(queue: Queue, boss: Client, clock: Clock, status: str) -> None:
    job_id = add_job_with_status(boss, clock, status)
    delay_group(boss)
    result = queue.shampoo.ops.explain(job_id)
    assert [result.reason, *result.other_reasons].count("group_delayed") == 1
    assert result.group_delayed_until == format_timestamp(clock.now + 600_000)
    assert "shampoo job run-now" in result.message
    clock.advance(600)
    result = queue.shampoo.ops.explain(job_id)
    assert (result.group_delayed_until, result.other_reasons) == ("", ())


@pytest.mark.parametrize("status", ["queued", "delayed", "blocked", "expired"])
def test_run_now_ends_the_group_delay(queue: Queue, boss: Client, clock: Clock, status: str) -> None:
    job_id = add_job_with_status(boss, clock, status)
    delay_group(boss)
    queue.shampoo.ops.run_now(job_id)
    (event,) = (event for event in queue.shampoo.history(limit=1000) if event.event == "profile.group_resumed")
    assert (event.project, event.group, event.reason) == ("p", "g", job_id)
    assert queue.problems() == []
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    assert not admin.doctor(queue.shampoo, history_only=True)
    if status == "blocked":
        assert not boss.job_claim(kind="k")
        boss.complete(boss.job_claim(kind="parent"))
    assert boss.job_claim(kind="k").job_id == job_id


@pytest.mark.parametrize("chosen", [0, 1])
def test_run_now_keeps_the_order_of_the_group(queue: Queue, boss: Client, chosen: int) -> None:
    job_ids = [enqueue(boss) for _ in range(3)]
    delay_group(boss)
    assert not boss.job_claim()
    queue.shampoo.ops.run_now(job_ids[chosen])
    assert [claim.job_id for claim in boss.claim_many(3)] == job_ids


def test_run_now_wakes_a_waiter(queue: Queue, boss: Client) -> None:
    delay_group(boss)
    job_id = enqueue(boss)
    waiters = Waiters(queue)
    assert waiters.waits("boss", "idle", "k")
    queue.shampoo.ops.run_now(job_id)
    assert waiters.notifications("idle") == 1


@pytest.mark.costly
def test_run_now_frees_more_kinds_than_one_step_handles(queue: Queue, boss: Client) -> None:
    delay_group(boss)
    job_ids = [enqueue(boss, f"kind{number}") for number in range(40)]
    queue.shampoo.ops.run_now(job_ids[-1])
    assert queue.problems() == []
    for job_id in job_ids:
        assert boss.complete(boss.job_claim()).job_id == job_id


def test_run_now_needs_a_waiting_job_and_a_delay_in_force(queue: Queue, boss: Client, clock: Clock) -> None:
    running_id = add_job_with_status(boss, clock, "claimed")
    waiting_id = enqueue(boss)
    delay_group(boss)
    before = queue.contents()
    with pytest.raises(JobNotDelayed):
        queue.shampoo.ops.run_now(running_id)
    assert queue.contents() == before
    clock.advance(600)
    with pytest.raises(JobNotDelayed):
        queue.shampoo.ops.run_now(waiting_id)
