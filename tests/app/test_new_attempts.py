"""Which retries get further, and so become the first attempt. No program can retry without end."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any
from uuid import uuid4

import pytest

from shampoo_queue import App, StepFailed, current_job
from shampoo_queue.contract import JobInfo

pytestmark = pytest.mark.second_run

ATTEMPTS = 3
MAX_RUNS = 30


def run(function: Callable[[], Any], max_attempts: int = ATTEMPTS) -> tuple[JobInfo, list[int]]:
    """Return the job once it has ended, and `Job.attempts` at the start of each run."""
    app = App()
    work = app.job(kind="work", max_attempts=max_attempts)(function)
    starts: list[int] = []

    @app.worker.on_claim
    def note_start(job: Any) -> None:
        starts.append(job.attempts)
        if len(starts) > MAX_RUNS:
            job.client.cancel(job.job_id)

    with app.testing() as worker:
        handle = work.enqueue()
        worker.drain()
        return handle.info(), starts


def fail() -> None:
    raise ConnectionError("overloaded")


def fail_first(calls: Counter[str], name: str, times: int = 1) -> None:
    calls[name] += 1
    if calls[name] <= times:
        fail()


@pytest.mark.parametrize("max_attempts", [ATTEMPTS, 20])
def test_each_step_can_use_all_attempts(max_attempts: int) -> None:
    calls = Counter[str]()

    def agent() -> None:
        for name in ("plan", "act", "report"):
            current_job().step(name, fail_first, calls, name, 2)

    job, starts = run(agent, max_attempts)
    assert (job.status, job.attempts, starts) == ("completed", 1, [1, 2, 3, 2, 3, 2, 3])
    assert [attempt.attempt for attempt in job.attempt_log] == [1, 2, 1, 2, 1, 2, 1]


@pytest.mark.costly
def test_inner_step_gets_further_although_the_step_around_it_is_running() -> None:
    calls = Counter[str]()

    def converse() -> None:
        for name in "abcd":
            current_job().step(name, fail_first, calls, name)

    job, starts = run(lambda: current_job().step("agent", converse))
    assert (job.status, starts) == ("completed", [1, 2, 2, 2, 2])


def test_step_that_succeeds_when_the_run_repeats_it_gets_further() -> None:
    calls = Counter[str]()

    def work() -> int:
        job = current_job()
        with suppress(ConnectionError):
            job.step("call", fail_first, calls, "call", 3)
        job.step("call", fail_first, calls, "call", 3)
        return job.attempts

    job, starts = run(work)
    assert (job.result, starts) == ("1", [1, 2])


def test_job_with_one_attempt_never_repeats_a_step() -> None:
    def work() -> None:
        current_job().step("quote", str)
        current_job().step("charge", fail)

    assert run(work, max_attempts=1)[1] == [1]


def random_name() -> None:
    current_job().step("first", str)
    current_job().step(str(uuid4()), str)
    current_job().step(str(uuid4()), str)
    fail()


def random_name_inside_a_failing_step() -> None:
    current_job().step("outer", random_name)


def counter_in_a_name() -> None:
    job = current_job()
    number = job.load("runs", 0)
    job.save("runs", number + 1)
    job.step(f"run {number}", str)
    fail()


def attempt_in_a_name() -> None:
    current_job().step(f"attempt {current_job().attempts}", str)
    fail()


def saved_value() -> None:
    current_job().save(str(uuid4()), True)
    fail()


def stored_error() -> None:
    job = current_job()
    for number in range(job.attempts):
        with suppress(StepFailed):
            job.try_step(f"call {number}", fail)
    fail()


@pytest.mark.costly
@pytest.mark.parametrize(
    "function",
    [random_name, random_name_inside_a_failing_step, counter_in_a_name, attempt_in_a_name, saved_value, stored_error],
)
def test_retry_that_only_seems_to_get_further_uses_its_attempt(function: Callable[[], None]) -> None:
    job, starts = run(function)
    assert (job.status, starts) == ("failed", [1, 2, 3])


@pytest.mark.costly
def test_skipping_a_step_by_a_cursor_is_not_passing_it() -> None:
    def work() -> None:
        job = current_job()
        page = job.load("page", 0)
        job.step(f"page {page}", str)
        job.save("page", page + 1)
        fail()

    job, starts = run(work)
    assert (job.status, starts) == ("failed", [1, 1, 2, 3])  # a test ends the first run at its save


@pytest.mark.costly
@pytest.mark.parametrize("has_raised", [False, True], ids=["running", "raised"])
def test_busy_branch_does_not_keep_a_failing_step_going(has_raised: bool) -> None:
    runs = count(1)

    async def work() -> None:
        job, has_stored, has_failed = current_job(), asyncio.Event(), asyncio.Event()

        async def fail_in_turn() -> None:
            if not has_raised:
                await has_stored.wait()
            fail()

        async def keep_busy() -> None:
            if has_raised:
                await has_failed.wait()
            for number in range(next(runs)):
                await job.astep(f"busy {number}", str)
            has_stored.set()

        failing = asyncio.create_task(job.astep("failing", fail_in_turn))
        failing.add_done_callback(lambda _: has_failed.set())
        await asyncio.gather(failing, job.astep("branch", keep_busy_then_fail, keep_busy), return_exceptions=True)
        fail()

    async def keep_busy_then_fail(keep_busy: Callable[[], Any]) -> None:
        await keep_busy()
        fail()

    job, starts = run(work)
    assert (job.status, starts) == ("failed", [1, 2, 3])
    assert job.steps == ["busy 0", "busy 1", "busy 2"]
