"""Handlers that hang are reported and replaced, up to a limit."""

import asyncio
from contextlib import closing
from unittest.mock import Mock

import pytest

from shampoo_queue.worker import WorkerFailed
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.runtime import dispatcher, stacks
from shampoo_queue.worker.state import jobs, machine, slots
from tests.support.servers import wait_until
from tests.worker.handlers import Gate, handle, handle_async
from tests.worker.helpers import Harness, WorkerClock, make_worker
from tests.worker.state.machine_driver import Driver, claim


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "TICK_SECONDS", 0.01)
    monkeypatch.setattr(jobs, "STUCK_CHECK_SECONDS", 0)
    monkeypatch.setattr(slots, "STUCK_SECONDS", 0)
    monkeypatch.setattr(dispatcher, "PING_SECONDS", 0.01)


@pytest.mark.parametrize("cause", ["time limit", "expired lease"])
@pytest.mark.parametrize("pool", ["thread", "async"])
def test_stuck_handler_is_logged_and_replaced(
    harness: Harness,
    gate: Gate,
    worker_clock: WorkerClock,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    pool: str,
    cause: str,
) -> None:
    monkeypatch.setattr(stacks, "BLOCKED_LOOP_PINGS", 10_000)
    harness.create("block" if pool == "thread" else "ignore cancellation", gate.path)
    worker = make_worker(pool, concurrency=1, attempts=1, time_limit=60 if cause == "time limit" else None)
    with harness.run(worker):
        gate.await_arrival()
        worker_clock.advance(100 if cause == "time limit" else 300)
        assert harness.wait(harness.create()).state == "completed"
        assert worker.stats().abandoned == 1
        wait_until(lambda: ", in handle" in caplog.text, "the log thread has written the stack")
        gate.open()
        wait_until(lambda: not worker.stats().abandoned, "the handler has returned")


@pytest.mark.costly
def test_too_many_stuck_threads_end_the_run(harness: Harness, gate: Gate) -> None:
    job_ids = harness.create_many(7, "block", gate.path)
    with pytest.raises(WorkerFailed, match="6 handlers of kind 'k' are stuck"):
        harness.burst(make_worker(concurrency=1, attempts=1, time_limit=0.01))
    assert [harness.job(job_id).state for job_id in job_ids] == ["failed"] * 6 + ["queued"]


@pytest.mark.costly
def test_blocked_loop_ends_the_run_and_defers_unstarted_jobs(
    harness: Harness, gate: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    harness.create("block", gate.path)
    unstarted = harness.create()
    with harness.run(make_worker("async", attempts=1, time_limit=0.01)) as run:
        try:
            wait_until(lambda: "deferred" in harness.events(unstarted), "the other job is deferred", 10)
        finally:
            gate.open()
        with pytest.raises(WorkerFailed, match="blocking the event loop"):
            run.join()
    assert ", in _block" in caplog.text


@pytest.mark.costly
def test_blocked_loop_claims_no_async_job_until_it_runs_again(
    harness: Harness, gate: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    worker = make_worker("async")
    worker.handles("thread")(handle)
    harness.create("block", gate.path)
    with harness.run(worker):
        try:
            gate.await_arrival()
            wait_until(lambda: "the event loop is blocked" in caplog.text, "the worker has warned")
            harness.wait(harness.create(kind="thread"))  # now no claim from before the warning is in flight
            waiting = harness.create()
            assert harness.wait(harness.create(kind="thread")).state == "completed"
            assert harness.events(waiting) == ["created"]
        finally:
            gate.open()
        assert harness.wait(waiting).state == "completed"
    assert "claims no async jobs until it runs again; set time_limit" in caplog.text


def test_monitor_reports_at_once_that_the_loop_runs_again() -> None:
    driver = Driver(Handler("k", handle_async))
    driver.start(claim())
    on_unblocked = Mock()
    with closing(asyncio.new_event_loop()) as loop:
        monitor = stacks.LoopMonitor(loop, driver.machine.slots, Mock(), on_unblocked)
        for pings, is_blocked in ((9, False), (10, True)):
            for _ in range(pings):
                monitor.ping()
            assert monitor.is_blocked == is_blocked
            loop.run_until_complete(asyncio.sleep(0))
            assert (monitor.is_blocked, on_unblocked.call_count) == (False, int(is_blocked))


def test_slots_that_stay_busy_without_a_time_limit_are_reported(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    harness.create("wait", gate.path)
    with harness.run(make_worker(concurrency=1, lease_seconds=3600)):
        gate.await_arrival()
        worker_clock.advance(300)
        wait_until(lambda: "set time_limit" in caplog.text, "the stall is logged")
    assert caplog.text.count("all slots of kind 'k'") == 1
