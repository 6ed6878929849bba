"""Graceful and forced shutdown, by `Worker.stop` and by signals."""

import logging
import os
import random
import signal
import threading
import time

import pytest

from shampoo_queue.worker import Job, Worker
from tests.support.cli import signal_until_exit
from tests.support.queue import Clock
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import POOLS, TIMEOUT, Harness, make_worker


def test_stop_finishes_running_jobs_and_claims_no_more(
    harness: Harness, gate: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    running_job = harness.create("wait", gate.path)
    next_job = harness.create()
    with harness.run(make_worker(concurrency=1)) as run:
        gate.await_arrival()
        run.worker.stop()
        gate.open()
        assert run.join().completed == 1
    assert harness.job(next_job).attempts == 0
    assert find_warnings(caplog, running_job) == []


@pytest.mark.parametrize("force", [False, True])
def test_jobs_are_deferred_when_the_grace_period_ends(harness: Harness, gate: Gate, force: bool) -> None:
    job_id = harness.create("wait", gate.path)
    with harness.run(make_worker(), grace_seconds=600 if force else 0.05) as run:
        gate.await_arrival()
        stats = run.stop(now=force)
    assert (stats.deferred, stats.abandoned, stats.lost) == (1, 0, 0)
    assert harness.last_reason(job_id) == "drained"
    assert harness.client.job_claim().job_id == job_id


def find_warnings(caplog: pytest.LogCaptureFixture, job_id: str) -> list[str]:
    """Return the warnings and errors that name a job."""
    return [text for _, level, text in caplog.record_tuples if level >= logging.WARNING and job_id in text]


@pytest.mark.parametrize("pool", POOLS)
def test_one_warning_names_each_interrupted_job(
    harness: Harness, gate: Gate, pool: str, caplog: pytest.LogCaptureFixture
) -> None:
    job_ids = harness.create_many(2, "wait", gate.path)
    with harness.run(make_worker(pool, concurrency=2)) as run:
        gate.await_arrival(2)
        run.stop(now=True)
    for job_id in job_ids:
        assert find_warnings(caplog, job_id) == [f"job {job_id} was interrupted by the shutdown, and will start over"]


def test_interrupted_job_has_met_its_deadline(harness: Harness, gate: Gate, clock: Clock) -> None:
    job_id = harness.conductor.enqueue(kind="k", project="p", payload=["wait", gate.path], ttl_seconds=10).job_id
    with harness.run(make_worker()) as run:
        gate.await_arrival()
        clock.advance(10)
        assert run.stop(now=True).deferred == 1
    assert harness.client.job_claim().job_id == job_id


def test_interrupting_a_job_with_max_attempts_1_fails_it(harness: Harness, gate: Gate) -> None:
    job_id = harness.conductor.enqueue(kind="k", project="p", payload=["wait", gate.path], max_attempts=1).job_id
    with harness.run(make_worker()) as run:
        gate.await_arrival()
        run.stop(now=True)
    assert harness.events(job_id) == ["created", "claimed", "failed"]


@pytest.mark.parametrize("pool", POOLS)
def test_interrupting_the_only_attempt_fails_the_job(
    harness: Harness, gate: Gate, pool: str, caplog: pytest.LogCaptureFixture
) -> None:
    job_id = harness.create("wait", gate.path)
    with harness.run(make_worker(pool, attempts=1)) as run:
        gate.await_arrival()
        assert run.stop(now=True).failed == 1
    assert "interrupted by a worker shutdown" in (harness.job(job_id).reason or "")
    (line,) = find_warnings(caplog, job_id)
    assert "during its only attempt" in line


def test_stop_before_run_applies_to_the_next_run_only(harness: Harness) -> None:
    job_id = harness.create()
    worker = make_worker()
    worker.stop()
    worker.run(harness.shampoo, "w")
    assert harness.job(job_id).attempts == 0
    assert harness.burst(worker).completed == 1


def test_stuck_thread_is_abandoned_and_its_job_deferred(
    harness: Harness, gate: Gate, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("shampoo_queue.worker.state.shutdown.INTERRUPT_SECONDS", 0.05)
    job_id = harness.create("block", gate.path)
    with harness.run(make_worker()) as run:
        gate.await_arrival()
        assert run.stop(now=True).abandoned == 1
    error, warning = find_warnings(caplog, job_id)
    assert error.startswith("abandoning the handler") and warning.endswith("will start over")
    assert harness.events(job_id) == ["created", "claimed", "deferred"]


@pytest.mark.costly
def test_stop_racing_with_a_wakeup_leaves_no_job_claimed(harness: Harness) -> None:
    rng = random.Random(5)
    for _ in range(15):
        with harness.run(make_worker()) as run:
            harness.wait(harness.create())
            harness.await_idle()
            threading.Timer(rng.uniform(0, 0.002), run.worker.stop).start()
            job_id = harness.create()
            run.join()
        assert harness.job(job_id).state in ("completed", "queued")


@pytest.mark.costly
def test_sigterm_works_while_the_loop_is_blocked_and_handlers_are_restored(harness: Harness) -> None:
    original = signal.getsignal(signal.SIGTERM)
    worker = Worker()

    @worker.handles("k")
    async def block_loop(job: Job) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        wait_until(lambda: worker.stats().state == "stopping", "the signal is handled")

    harness.create()
    assert worker.run(harness.shampoo, "w").completed == 1
    assert signal.getsignal(signal.SIGTERM) == original


@pytest.mark.integration
def test_second_sigint_defers_the_jobs_of_every_pool(harness: Harness, gate: Gate) -> None:
    jobs = [harness.create("wait", gate.path, kind=pool) for pool in POOLS]
    with harness.spawn("--grace-seconds", "600") as process:
        gate.await_arrival(3)
        harness.await_idle()
        signal_until_exit(process, signal.SIGINT)
        assert process.wait(TIMEOUT) == 130
    assert {(harness.job(job_id).state, harness.last_reason(job_id)) for job_id in jobs} == {("queued", "drained")}


@pytest.mark.slow
@pytest.mark.parametrize("pool, action", [("thread", "block"), ("async", "block"), ("async", "ignore cancellation")])
def test_stuck_handler_does_not_prevent_exit(harness: Harness, gate: Gate, pool: str, action: str) -> None:
    job_id = harness.create(action, gate.path, kind=pool)
    with harness.spawn("--grace-seconds", "0") as process:
        gate.await_arrival()
        process.terminate()
        assert process.wait(TIMEOUT) == 1
    assert harness.events(job_id) == ["created", "claimed", "deferred"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(9))
def test_sigterm_at_a_random_moment_leaves_no_job_claimed(harness: Harness, seed: int) -> None:
    jobs = [job_id for pool in POOLS for job_id in harness.create_many(40, "sleep", 0.01, kind=pool)]
    with harness.spawn("--grace-seconds", ("0", "0.05", "10")[seed % 3]) as process:
        harness.wait(jobs[0])
        time.sleep(random.Random(seed).uniform(0, 0.4))
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    assert {harness.job(job_id).state for job_id in jobs} <= {"completed", "queued"}
