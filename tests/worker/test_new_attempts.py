"""A retry that gets further becomes the first attempt: in each pool, over HTTP, and for the worker's own limits."""

import asyncio
from contextlib import nullcontext
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.contract import AttemptError
from shampoo_queue.worker import Job, Worker
from tests.worker import flaky
from tests.worker.helpers import Harness, WorkerClock, each_pool

pytestmark = pytest.mark.second_run


@pytest.mark.parametrize(
    ("pool", "is_remote"),
    [
        ("thread", False),
        ("async", False),
        ("process", False),
        pytest.param("process", True, marks=pytest.mark.integration),
    ],
)
def test_job_outlasts_more_errors_than_its_handler_has_attempts(
    harness: Harness, tmp_path: Path, pool: Any, is_remote: bool
) -> None:
    worker = Worker()
    # A second error in a row would be the last, and its backoff an hour.
    worker.handles("k", runs_in=pool, attempts=2, backoff=[0, 3600])(
        flaky.arun_agent if pool == "async" else flaky.run_agent
    )
    ends: list[tuple[str, int]] = []
    worker.on_done(lambda job, result: ends.append((result.outcome, job.attempts)))
    job_id = harness.create(str(tmp_path))
    with harness.use_server_process() if is_remote else nullcontext():
        harness.burst(worker)
    job = harness.job(job_id)
    assert (job.status, job.attempts) == ("completed", 1)
    assert ends == [("released", 1)] * flaky.STEPS + [("completed", 1)]
    assert (tmp_path / "failed").read_text() == "1" * flaky.STEPS
    assert [error.attempt for error in job.errors] == [1] * flaky.STEPS


@each_pool
@pytest.mark.parametrize(
    ("errors", "attempts"),
    [(["ConnectionError", "TimeLimitExceeded"], 3), (["TimeLimitExceeded", "TimeoutError"], 1)],
    ids=["time limit", "other error"],
)
def test_last_error_decides_whether_the_attempts_start_again(
    harness: Harness, pool: Any, errors: list[str], attempts: int
) -> None:
    job_id = harness.create()
    for error in errors:
        harness.client.release(harness.client.job_claim(), error=AttemptError(error, "as a worker reports it"))
    worker = Worker()
    worker.handles("k", runs_in=pool)(flaky.atake_turn if pool == "async" else flaky.take_turn)
    harness.burst(worker)
    job = harness.job(job_id)
    assert (job.attempts, job.result) == (attempts, str(attempts))


def test_time_limit_ends_an_endless_loop_of_steps(harness: Harness, worker_clock: WorkerClock) -> None:
    runs: list[int] = []

    async def converse(job: Job) -> None:
        runs.append(job.attempts)
        assert len(runs) < 9
        for turn in count():
            await job.astep(f"turn {turn}", str)
            if turn == len(runs):
                worker_clock.advance(11)
                await asyncio.Event().wait()

    job_id = harness.create()
    worker = Worker()
    worker.handles("k", time_limit=10, attempts=3, backoff=[0], no_retry_on=[AssertionError])(converse)
    harness.burst(worker)
    job = harness.job(job_id)
    assert (job.status, runs, len(job.steps)) == ("failed", [1, 2, 3], 4)


def test_backoff_starts_again(harness: Harness) -> None:
    def handle(job: Job) -> None:
        job.step("plan", str)
        raise ConnectionError

    job_id = harness.create()
    for _ in range(3):
        harness.client.release(harness.client.job_claim())
    worker = Worker()
    worker.handles("k", backoff=[100, 10_000])(handle)
    harness.burst(worker)
    assert harness.job(job_id).attempts == 1
    assert 0 < harness.delay_seconds(job_id) < 1000


def test_handler_with_one_attempt_does_not_repeat_a_step_after_a_crash(harness: Harness) -> None:
    clock = harness.queue.stop_clock()
    job_id = harness.create()
    harness.client.job_claim(lease_seconds=1)
    clock.advance(1)
    calls: list[None] = []
    worker = Worker()
    worker.handles("k", attempts=1)(lambda job: job.step("charge", calls.append, None))
    harness.burst(worker)
    assert (harness.job(job_id).state, calls) == ("failed", [])
