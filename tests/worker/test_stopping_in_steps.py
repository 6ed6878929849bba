"""A stopping worker lets a step go past its saves and inner steps, for half the grace period."""

import asyncio
import contextvars
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import App, current_job
from shampoo_queue.worker import Job, Lost, Suspended, Worker
from shampoo_queue.worker.resume import run as job_run
from tests.support.servers import wait_until
from tests.worker import charging
from tests.worker.helpers import Harness, WorkerClock, each_pool

pytestmark = pytest.mark.second_run

GRACE_SECONDS = 200


def make_worker(handler: Callable[[Job], Any], **options: Any) -> Worker:
    worker = Worker(grace_seconds=GRACE_SECONDS)
    worker.handles("k", attempts=1, lease_seconds=3_600, **options)(handler)
    return worker


@pytest.mark.parametrize(
    ("pool", "handler"),
    [
        ("thread", charging.check_out),
        ("thread", charging.check_out_with_a_pool),
        ("async", charging.acheck_out),
        ("process", charging.check_out),
    ],
)
def test_step_finishes_and_the_next_one_does_not_begin(
    harness: Harness, tmp_path: Path, pool: str, handler: Callable[[Job], Any]
) -> None:
    events, hold = tmp_path / "events", tmp_path / "charge"
    hold.touch()
    job_id = harness.create(str(tmp_path))
    with harness.run(make_worker(handler, runs_in=pool, concurrency=1)) as run:
        wait_until(events.exists, "the step runs")
        run.worker.stop()
        hold.unlink()
        assert run.join().deferred == 1
    assert events.read_text().split() == ["charge", "receipt"]
    harness.burst(make_worker(handler, runs_in=pool, concurrency=1))
    assert (harness.job(job_id).status, events.read_text().split()) == ("completed", ["charge", "receipt", "ship"])


@pytest.mark.parametrize(
    ("before_stop", "steps"),
    [(0, ["0", "1", "2", "3"]), (50, ["0", "1"]), (500, ["0"])],
    ids=["new step", "older step", "long step"],
)
def test_long_step_stops_at_a_safe_point_and_keeps_its_attempt(
    harness: Harness, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch, before_stop: int, steps: list[str]
) -> None:
    monkeypatch.setattr(job_run, "now", worker_clock.now)
    worker_clock.freeze()

    def convert(job: Job) -> None:
        worker_clock.advance(before_stop)
        worker.stop()
        for page in range(99):
            job.step(str(page), worker_clock.advance, 30)

    worker, job_id = make_worker(lambda job: job.step("convert", convert, job)), harness.create()
    assert harness.burst(worker).deferred == 1
    job = harness.job(job_id)
    assert (job.status, job.attempts, job.steps) == ("queued", 0, steps)


def test_step_that_begins_late_in_the_shutdown_stops_at_its_first_save(
    harness: Harness, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(job_run, "now", worker_clock.now)
    caplog.set_level("INFO", "shampoo_queue")

    def handle(job: Job) -> None:
        worker.stop()
        wait_until(lambda: "stopping" in caplog.text, "the shutdown has begun")
        worker_clock.advance(GRACE_SECONDS / 2 + 1)
        job.step("late", job.save, "page", 1)

    worker, job_id = make_worker(handle), harness.create()
    assert harness.burst(worker).deferred == 1
    assert harness.job(job_id).steps == []


def test_step_goes_on_after_a_task_beside_it_has_given_the_job_back(harness: Harness) -> None:
    async def handle(job: Job) -> None:
        has_begun = asyncio.Event()

        async def charge() -> None:
            has_begun.set()
            await asyncio.to_thread(wait_until, lambda: job._lease_handle.suspension, "the job is given back")  # type: ignore[attr-defined]
            await job.asave("cents", 5)
            await job.astep("receipt", str)

        async def quote() -> None:
            await has_begun.wait()
            worker.stop()

        await asyncio.gather(job.astep("charge", charge), job.astep("quote", quote))

    worker, job_id = make_worker(handle), harness.create()
    assert harness.burst(worker).deferred == 1
    assert harness.job(job_id).steps == ["charge", "quote", "receipt"]


@each_pool
@pytest.mark.costly
def test_run_waits_for_a_step_in_a_thread_after_it_has_been_given_back(
    harness: Harness, tmp_path: Path, pool: str
) -> None:
    hold = tmp_path / "quote"
    hold.touch()
    job_id = harness.create(str(tmp_path))
    handler = charging.acharge_in_a_thread if pool == "async" else charging.charge_in_a_thread
    with harness.run(make_worker(handler, runs_in=pool, concurrency=1)) as run:
        wait_until((tmp_path / "events").exists, "both steps run")
        run.worker.stop()
        hold.unlink()
        assert run.join().deferred == 1
    assert harness.job(job_id).steps == ["charge", "quote", "receipt"]


@pytest.mark.costly
def test_run_waits_only_half_the_grace_period_for_a_step_that_needs_its_handler(
    harness: Harness, worker_clock: WorkerClock
) -> None:
    has_begun, is_fed = threading.Event(), threading.Event()

    def upload(job: Job) -> None:
        with suppress(Suspended, Lost):
            job.step("upload", lambda: has_begun.set() or is_fed.wait())  # type: ignore[func-returns-value]

    def handle(job: Job) -> None:
        threading.Thread(target=contextvars.copy_context().run, args=[upload, job], daemon=True).start()
        has_begun.wait()
        try:
            job.step("quote", worker.stop)
        finally:
            worker_clock.advance(GRACE_SECONDS / 2 + 1)

    worker, job_id = make_worker(handle), harness.create()
    assert harness.burst(worker).deferred == 1
    is_fed.set()
    assert (harness.job(job_id).attempts, harness.job(job_id).steps) == (0, ["quote"])


def test_cancelled_job_begins_no_inner_step(harness: Harness) -> None:
    calls: list[str] = []

    def charge(job: Job) -> None:
        worker.stop()
        harness.conductor.cancel(job.job_id)
        with pytest.raises(Exception, match="cancelled"):
            job.check()
        calls.append("charge")
        job.step("receipt", calls.append, "receipt")

    worker = make_worker(lambda job: job.step("charge", charge, job))
    harness.create()
    harness.burst(worker)
    assert calls == ["charge"]


def test_interruption_by_a_test_still_repeats_a_step_that_saves() -> None:
    app, calls = App(), []

    def charge() -> None:
        calls.append("charge")
        current_job().save("cents", 5)

    @app.job
    def check_out() -> None:
        current_job().step("charge", charge)

    with app.testing(interrupt=True):
        check_out.enqueue().result()
    assert calls == ["charge", "charge"]
