"""Handlers that defer jobs and use concurrency groups."""

import logging
import threading
from typing import Any

import pytest

from shampoo_queue.worker import Defer, Fail, Job, Release, Worker
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import TIMEOUT, Harness, WorkerClock, make_worker


def join_group(job: Job) -> str:
    if job.group is None:
        raise Defer(group="g", group_limit=2)
    return f"{job.project} {job.group} {job.group_limit} {job.attempts}"


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_deferral_is_no_failure(harness: Harness, pool: Any, caplog: pytest.LogCaptureFixture) -> None:
    job_id, worker = harness.create(), Worker()
    worker.handles("k", runs_in=pool, attempts=1, concurrency=1)(join_group)
    stats = harness.burst(worker)
    assert (stats.deferred, stats.completed, stats.ended) == (1, 1, 1)
    assert harness.job(job_id).result_ref == "p g 2 1"
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING and job_id in record.message]


@pytest.mark.parametrize(
    "arguments", [{"delay_seconds": 1e9}, {"group": ""}, {"group_limit": 2}, {"group_delay_seconds": "1"}]
)
def test_invalid_deferral_is_rejected_in_the_handler(arguments: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(arguments))):
        Defer(**arguments)


def test_freed_slot_is_reused_in_the_same_round_trip(harness: Harness) -> None:
    harness.conductor.create_many([{"kind": "k", "project": "p", "payload": "[]", "group": "g"}] * 40)
    assert harness.script_calls_per_job(concurrency=8) == 1


@pytest.mark.costly
@pytest.mark.parametrize("exception", [Release, Fail, Defer])
def test_burst_outlasts_a_group_delay(harness: Harness, exception: Any) -> None:
    worker, claimed_at_ms = Worker(), []

    @worker.handles("k")
    def handle(job: Job) -> None:
        claimed_at_ms.append(job.fence or 0)  # a first claim's fence is the server's time
        if len(claimed_at_ms) == 1:
            raise exception(group_delay_seconds=0.1)

    harness.conductor.create_many([{"kind": "k", "project": "p", "group": "g"}] * 2)
    harness.burst(worker)
    assert claimed_at_ms[1] >= claimed_at_ms[0] + 100


@pytest.mark.parametrize("exception", [Release, Fail, Defer])
def test_any_outcome_of_a_cancelled_job_frees_its_slot(harness: Harness, exception: Any) -> None:
    first, second = (harness.conductor.enqueue(kind="k", project="p", group="g").job_id for _ in range(2))
    worker = Worker()

    @worker.handles("k")
    def handle(job: Job) -> None:
        if job.job_id == first:  # it ends before its worker hears of the cancellation
            harness.queue.shampoo.ops.cancel(first, "not needed")
            raise exception

    harness.burst(worker)
    assert harness.job(second).state == "completed"


def test_burst_waits_for_a_slot_held_elsewhere(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "shampoo_queue.worker")
    harness.conductor.create_many([{"kind": "k", "project": "p", "payload": "[]", "group": "g"}] * 2)
    claim = harness.conductor.job_claim()
    with harness.run(make_worker(), burst=True) as run:
        wait_until(lambda: "waiting for due jobs" in caplog.text, "the worker waits")
        harness.conductor.complete(claim)
        assert run.join().completed == 1


def test_burst_does_not_wait_for_jobs_that_it_may_not_claim(harness: Harness) -> None:
    harness.create(kind="other")
    harness.queue.principal("stranger", "q", conductor=True).job_create(kind="k", project="q")
    harness.conductor.enqueue(kind="k", project="p", group="g", delay_seconds=3600)
    assert harness.burst(make_worker()).ended == 0
    harness.create()
    harness.queue.shampoo.ops.pause("project", "p")
    assert harness.burst(make_worker()).ended == 0


@pytest.mark.parametrize("retried", [False, True])
def test_cancelled_handler_keeps_its_group_slot_until_it_returns(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, retried: bool
) -> None:
    job: dict[str, Any] = {"kind": "k", "project": "p", "group": "g"}
    cancelled = harness.conductor.enqueue(**job, payload=["block", gate.path]).job_id
    waiting = harness.conductor.enqueue(**job, payload=[]).job_id
    with harness.run(make_worker()) as run:
        gate.await_arrival()
        harness.conductor.cancel(cancelled)
        if retried:
            harness.conductor.retry(cancelled)
        worker_clock.advance(3)
        wait_until(lambda: run.worker.stats().lost == 1, "the cancellation is noticed")
        worker_clock.advance(60)
        harness.wait(harness.create())
        assert (harness.job(waiting).attempts, run.worker.stats().abandoned) == (0, 0)
        gate.open()
        assert harness.wait(waiting).state == "completed"


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize("returns", [True, False])
def test_timed_out_handler_keeps_its_group_slot_until_it_returns_or_is_abandoned(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, returns: bool, attempts: int
) -> None:
    slow, waiting = (harness.conductor.enqueue(kind="k", project="p", group="g").job_id for _ in range(2))
    worker, interrupted = Worker(), threading.Event()

    @worker.handles("k", time_limit=60, attempts=attempts, backoff=[0], lease_seconds=3600)
    def handle(job: Job) -> None:
        if job.job_id == slow and job.attempts == 1:
            gate.arrive()
            wait_until(lambda: job.lost, "the time limit has passed")
            interrupted.set()
            wait_until(gate.is_open, "the gate is open", TIMEOUT)

    worker_clock.freeze()
    with harness.run(worker):
        gate.await_arrival()
        worker_clock.advance(61)
        assert interrupted.wait(TIMEOUT)
        harness.wait(harness.create())  # outcomes are sent in order
        assert (harness.job(slow).state, harness.job(slow).attempts, harness.job(waiting).attempts) == ("claimed", 1, 0)
        if returns:
            gate.open()
        else:
            worker_clock.advance(3 if attempts == 1 else 601)  # a retry waits for the handler
        assert harness.wait(waiting).state == "completed"
        assert [error.type for error in harness.wait(slow).errors] == ["TimeLimitExceeded"]
        assert worker.stats().abandoned == (0 if returns else 1)
        worker_clock.thaw()


def test_run_now_frees_the_slot_of_a_cancelled_job(harness: Harness) -> None:
    cancelled, waiting = (harness.conductor.enqueue(kind="k", project="p", group="g").job_id for _ in range(2))
    assert harness.client.job_claim()
    harness.conductor.cancel(cancelled)
    assert not harness.client.job_claim()
    harness.queue.shampoo.ops.run_now(waiting)
    assert harness.client.job_claim().job_id == waiting
