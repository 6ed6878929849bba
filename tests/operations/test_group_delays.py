"""A delay that a worker imposes is recorded, explained, and can be ended by an operator."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import last_event
from tests.support.queue import Clock, Queue


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "p", conductor=True)


def enqueue(boss: Client, kind: str = "k", **options: Any) -> str:
    return boss.enqueue(kind=kind, project="p", group="g", group_limit=9, **options).job_id


@pytest.mark.parametrize("outcome", ["completed", "failed", "released", "deferred"])
def test_outcome_event_records_the_group_delay(queue: Queue, boss: Client, outcome: Any) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), outcome, group_delay=30)])
    assert last_event(queue, job_id).items() >= {"group": "g", "group_delay_ms": 30_000}.items()


def test_event_names_the_group_that_the_job_moved_to(queue: Queue, boss: Client) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), "deferred", group="h", group_delay=30)])
    assert last_event(queue, job_id).items() >= {"group": "h", "group_delay_ms": 30_000}.items()


def test_ignored_delays_are_not_recorded(queue: Queue, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.finish_many([JobOutcome(boss.job_claim(), "completed", delay_seconds=5, group_delay=30)])
    assert last_event(queue, job_id).keys().isdisjoint({"delay_ms", "group", "group_delay_ms"})


@pytest.mark.parametrize("outcome", ["released", "deferred"])
def test_outcome_event_records_the_delay_of_the_job(queue: Queue, boss: Client, outcome: Any) -> None:
    job_id = enqueue(boss)
    boss.finish_many([JobOutcome(boss.job_claim(), outcome, delay_seconds=5)])
    assert last_event(queue, job_id)["delay_ms"] == 5_000


def delay_group(boss: Client) -> None:
    enqueue(boss, "other")
    boss.finish_many([JobOutcome(boss.job_claim(kind="other"), "completed", group_delay=600)])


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
