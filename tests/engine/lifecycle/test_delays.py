"""Jobs created or released with `delay_seconds`."""

from typing import Any

import pytest

from shampoo_queue import admin
from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import PROJECT, last_event, rejected
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


def test_delayed_job_is_claimable_exactly_when_due(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    star = queue.principal("s", "*")
    job_id = conductor.job_create(kind="k", project=PROJECT, delay_seconds=1.5).job_id
    assert read_job(queue.shampoo, job_id)["due_at"] == format_timestamp(clock.now + 1_500)
    assert "due_at" not in last_event(queue, job_id)
    for seconds in (0, 1, 0.499):
        clock.advance(seconds)
        for client in (conductor, worker, star):
            assert not client.job_claim()
            assert not client.job_claim(kind="k")
    clock.advance(0.001)
    assert worker.job_claim().job_id == job_id
    assert read_job(queue.shampoo, job_id)["due_at"] is None


def test_delay_is_rounded_up_to_a_millisecond(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=0.0001)
    assert not conductor.job_claim()
    clock.advance(0.001)
    assert conductor.job_claim()


@pytest.mark.parametrize("seconds", [0, 0.0, -0.0])
def test_zero_delay_is_immediate(queue: Queue, clock: Clock, seconds: float) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.job_create(kind="k", project=PROJECT, delay_seconds=seconds).job_id
    assert read_job(queue.shampoo, job_id)["due_at"] is None
    assert conductor.job_claim().job_id == job_id


@pytest.mark.parametrize("seconds", [-0.001, 31_536_000.001, float("inf"), float("nan"), "5", True], ids=str)
def test_create_rejects_an_invalid_delay(queue: Queue, clock: Clock, seconds: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    rejected(queue, "invalid_argument", conductor.job_create, kind="k", project=PROJECT, delay_seconds=seconds)


def test_delay_can_be_a_year(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=31_536_000)
    clock.advance(31_536_000 - 0.001)
    assert not conductor.job_claim()
    clock.advance(0.001)
    assert conductor.job_claim()


def test_jobs_are_ordered_by_due_time(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    delays = (3, 0, 1, 2, 1.5)
    jobs = [conductor.job_create(kind="k", project=PROJECT, delay_seconds=delay).job_id for delay in delays]
    clock.advance(2)
    jobs += queue.create(conductor, project=PROJECT, kind="l")
    clock.advance(10)
    assert [conductor.job_claim().job_id for _ in range(6)] == [jobs[n] for n in (1, 2, 4, 3, 5, 0)]


@pytest.mark.parametrize("grants", [(PROJECT, "q"), ("*",)], ids=str)
@pytest.mark.parametrize("kind", ["k", None])
def test_delayed_job_does_not_block_a_due_job(
    queue: Queue, clock: Clock, grants: tuple[str, ...], kind: str | None
) -> None:
    conductor, worker = queue.principal("c", PROJECT, "q", conductor=True), queue.principal("w", *grants)
    for delayed_kind, project in (("k", PROJECT), ("a", PROJECT), ("k", "q")):
        conductor.job_create(kind=delayed_kind, project=project, delay_seconds=60)
    due = [queue.create(conductor, project=project)[0] for project in (PROJECT, "q")]
    assert sorted(worker.job_claim(kind=kind).job_id for _ in range(2)) == sorted(due)
    assert not worker.job_claim(kind=kind)


def test_wildcard_skips_projects_with_only_delayed_jobs(queue: Queue, clock: Clock) -> None:
    projects = [f"d{n:02}" for n in range(70)]
    conductor, star = queue.principal("c", *projects, "due", conductor=True), queue.principal("s", "*")
    conductor.create_many([{"kind": "k", "project": project, "delay_seconds": 60} for project in projects])
    (due,) = queue.create(conductor, project="due")
    assert star.job_claim().job_id == due
    assert not star.job_claim()


def test_round_robin_ignores_delayed_jobs(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a", "b", conductor=True)
    a1, a2 = (conductor.job_create(kind="k", project="a", delay_seconds=delay).job_id for delay in (0, 5))
    b1, b2 = queue.create(conductor, 2, project="b")
    assert [conductor.job_claim().job_id for _ in range(3)] == [a1, b1, b2]
    clock.advance(5)
    (b3,) = queue.create(conductor, project="b")
    assert [conductor.job_claim().job_id for _ in range(2)] == [a2, b3]


def test_retry_must_have_the_same_delay(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first = conductor.job_create(kind="k", project=PROJECT, delay_seconds=5, request_id="r")
    clock.advance(1)
    again = conductor.job_create(kind="k", project=PROJECT, delay_seconds=5, request_id="r")
    assert (again.job_id, again.replayed) == (first.job_id, True)
    for delay in (0, 6):
        rejected(
            queue,
            "request_id_reused",
            conductor.job_create,
            kind="k",
            project=PROJECT,
            delay_seconds=delay,
            request_id="r",
        )
    clock.advance(4)
    assert conductor.job_claim().job_id == first.job_id


def test_delayed_job_cannot_be_requeued(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.job_create(kind="k", project=PROJECT, delay_seconds=60).job_id
    rejected(queue, "job_not_retryable", queue.shampoo.ops.retry, job_id)


def test_released_job_is_claimable_after_its_delay(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    claim = worker.job_claim()
    clock.advance(1)
    assert worker.release(claim, delay_seconds=2.5, reason="no disk").state == "queued"
    job = read_job(queue.shampoo, job_id)
    assert (job["state"], job["owner"], job["lease_until"], job["attempts"]) == ("queued", None, None, 1)
    assert job["due_at"] == format_timestamp(clock.now + 2_500)
    assert last_event(queue, job_id) == {
        "event": "job.released",
        "entity_id": job_id,
        "project": PROJECT,
        "actor": "w",
        "holder": "h",
        "from": "claimed",
        "to": "queued",
        "attempts": 1,
        "fence": claim.fence,
        "reason": "no disk",
        "delay_ms": 2_500,
    }
    clock.advance(2.499)
    assert not conductor.job_claim()
    assert not conductor.job_claim(kind="k")
    clock.advance(0.001)
    assert conductor.job_claim().attempts == 2
    assert read_job(queue.shampoo, job_id)["due_at"] is None


def test_expired_claim_can_be_released_with_a_delay(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, project=PROJECT)
    claim = worker.job_claim(lease_seconds=1)
    clock.advance(2)
    worker.release(claim, delay_seconds=5)
    assert not conductor.job_claim()
    clock.advance(5)
    assert conductor.job_claim()


def test_delayed_retry_does_not_block_the_queue(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    failing, second = queue.create(conductor, 2, project=PROJECT)
    conductor.release(conductor.job_claim(), delay_seconds=3)
    clock.advance(1)
    (third,) = queue.create(conductor, project=PROJECT)
    clock.advance(9)
    assert [conductor.job_claim().job_id for _ in range(3)] == [second, third, failing]


def test_exhausted_job_stays_exhausted_after_its_delay(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    for _ in range(5):
        conductor.release(conductor.job_claim(), delay_seconds=10)
        assert not conductor.job_claim()
        clock.advance(10)
    assert not conductor.job_claim()
    queue.shampoo.ops.retry(job_id)
    assert read_job(queue.shampoo, job_id)["due_at"] is None
    assert conductor.job_claim().attempts == 1


def test_delayed_exhausted_job_can_be_requeued_or_cancelled(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for action in (queue.shampoo.ops.retry, lambda job_id: queue.shampoo.ops.cancel(job_id, "enough")):
        (job_id,) = queue.create(conductor, project=PROJECT)
        for _ in range(5):
            clock.advance(10)
            conductor.release(conductor.job_claim(), delay_seconds=10)
        action(job_id)
        assert read_job(queue.shampoo, job_id)["due_at"] is None
        if action == queue.shampoo.ops.retry:
            conductor.complete(conductor.job_claim())
    assert not conductor.job_claim()


@pytest.mark.parametrize("seconds", [-1, 31_536_001, float("nan"), "5", True], ids=str)
def test_release_rejects_an_invalid_delay(queue: Queue, clock: Clock, seconds: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, project=PROJECT)
    rejected(queue, "invalid_argument", conductor.release, conductor.job_claim(), delay_seconds=seconds)


@pytest.mark.parametrize("options", [{}, {"group": "g"}])
def test_retry_keeps_the_schedule_of_a_job_that_never_ran(queue: Queue, clock: Clock, options: dict[str, Any]) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.enqueue(kind="k", project=PROJECT, delay_seconds=60, **options).job_id
    due_at = format_timestamp(clock.now + 60_000)
    for _ in range(2):
        conductor.cancel(job_id)
        assert read_job(queue.shampoo, job_id)["due_at"] is None
        assert queue.problems() == []
        assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
        clock.advance(20)
        queue.shampoo.ops.retry(job_id)
        assert read_job(queue.shampoo, job_id)["due_at"] == due_at
        assert not conductor.job_claim()
    clock.advance(20)
    assert conductor.job_claim().job_id == job_id


@pytest.mark.parametrize("parent_fails_first", [False, True])
def test_retry_keeps_the_schedule_of_a_failed_dependent(queue: Queue, clock: Clock, parent_fails_first: bool) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    parent_id = conductor.enqueue(kind="k", project=PROJECT).job_id
    if parent_fails_first:
        conductor.cancel(parent_id)
    job_id = conductor.enqueue(kind="k", project=PROJECT, delay_seconds=60, after=[parent_id]).job_id
    if not parent_fails_first:
        conductor.cancel(parent_id)
    assert not queue.shampoo.ops.retry_many([parent_id, job_id]).rejected
    conductor.complete(conductor.job_claim())
    assert not conductor.job_claim()
    clock.advance(60)
    assert conductor.job_claim().job_id == job_id


@pytest.mark.parametrize("history", ["time passed", "run now", "ran"])
def test_retry_is_immediate_once_the_schedule_is_over(queue: Queue, clock: Clock, history: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.enqueue(kind="k", project=PROJECT, delay_seconds=60).job_id
    if history != "time passed":
        queue.shampoo.ops.run_now(job_id)
    if history == "ran":
        conductor.release(conductor.job_claim(), delay_seconds=600)
    conductor.cancel(job_id)
    if history == "time passed":
        clock.advance(60)
    queue.shampoo.ops.retry(job_id)
    assert conductor.job_claim().job_id == job_id
