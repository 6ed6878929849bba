"""A name stays used once a cursor has moved past it, as a user's own tests see it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue import App, Fail, Job, StepFailed, current_job
from tests.app.helpers import run

pytestmark = pytest.mark.second_run


def time_out(job: Job) -> None:
    with suppress(TimeoutError):
        job.receive("x", timeout=0)


def store_error(job: Job) -> None:
    with suppress(StepFailed):
        job.try_step("x", int, "no number")


def swallow(job: Job) -> None:
    with suppress(Exception):
        job.step("x", str)


@pytest.mark.parametrize(
    "sort,use",
    [
        ("step", lambda job: job.step("x", str)),
        ("step", lambda job: job.step(f"outer {job.load('turn')}", job.step, "x", str)),
        ("step", store_error),
        ("step", swallow),
        ("message", lambda job: job.receive("x")),
        ("message", time_out),
    ],
)
def test_name_without_the_cursor_is_refused_in_the_next_run(app: App, sort: str, use: Callable[[Job], Any]) -> None:
    turns: list[int] = []

    def work() -> None:
        job = current_job()
        for turn in range(job.load("turn", 0), 2):
            use(job)
            job.step(f"pay {turn}", turns.append, turn)
            job.save("turn", turn + 1)

    job = run(app, work, *([] if use is time_out else ["x"]), max_attempts=3)
    assert (job.status, job.attempts, turns) == ("failed", 1, [0])
    assert f"the cursor 'turn' has moved past the {sort} 'x': put the cursor in the {sort}'s name" in str(job.reason)


def test_repeat_of_a_step_cannot_use_a_name_that_its_own_run_has_retired() -> None:
    job = Job()  # unlike `app.testing()`, this goes on after the save, as a worker does
    pages: list[str] = []

    def import_page() -> None:
        page = job.load("page", 0)
        pages.append(job.step("fetch", str, page))
        job.save("page", page + 1)
        raise ConnectionError

    with pytest.raises(ConnectionError):
        job.step("import", import_page)
    with pytest.raises(Fail, match="the cursor 'page' has moved past the step 'fetch'"):
        job.step("import", import_page)
    assert pages == ["0"]


@pytest.mark.costly
def test_load_that_is_too_early_is_cured_by_moving_it_down_and_a_retry(app: App) -> None:
    calls: list[Any] = []
    is_early = True

    @app.job
    def work() -> None:
        job = current_job()
        if is_early:
            job.load("page")
        job.step("log in", calls.append, "log in")
        for page in range(job.load("page", 0), 3):
            job.step(f"page {page}", calls.append, page)
            job.save("page", page + 1)

    with app.testing() as worker:
        handle = work.enqueue()
        assert "move job.load() below it, and retry" in str(worker.drain()[0].reason)
        is_early = False
        app.client.retry(handle.job_id)
        handle.result()
    assert calls == ["log in", 0, 1, 2]


def test_cursor_that_rereads_rows_is_cured_by_dropping_it_and_a_retry(app: App) -> None:
    mails: list[int] = []
    has_cursor = True

    @app.job
    def work() -> None:
        job = current_job()
        since = job.load("since", 0) if has_cursor else 0
        for row, changed_at in enumerate([10, 20, 20, 30]):
            if changed_at >= since:
                job.step(f"mail {row}", mails.append, row)
                job.save("since", changed_at)

    with app.testing() as worker:
        handle = work.enqueue()
        assert str(worker.drain()[0].reason).endswith("already identifies its row, drop the cursor and retry")
        has_cursor = False
        app.client.retry(handle.job_id)
        handle.result()
    assert mails == [0, 1, 2, 3]


def count(job: Job) -> None:
    job.save("tokens", job.load("tokens", 0) + 1)


@pytest.mark.costly
@pytest.mark.parametrize(
    "save", [count, lambda job: job.save("other", job.attempts), lambda job: job.save("tokens", 0)], ids=range(3)
)
def test_counter_an_unloaded_value_and_an_unchanged_one_retire_nothing(app: App, save: Callable[[Job], None]) -> None:
    def work() -> list[int]:
        job, results = current_job(), []
        job.save("tokens", job.load("tokens", 0))
        for turn in range(3):
            results.append(job.step(f"turn {turn}", int, turn))
            save(job)
        return results

    assert run(app, work, interrupt=True).result == "[0,1,2]"


@pytest.mark.costly
def test_counter_inside_a_step_retires_nothing_that_came_before_the_step(app: App) -> None:
    def work() -> int:
        job = current_job()
        job.load("tokens")
        for turn in range(3):
            job.step(f"turn {turn}", count, job)
        return int(job.load("tokens"))

    assert run(app, work).result == "3"


@pytest.mark.costly
def test_load_inside_a_finished_step_does_not_count_after_it(app: App) -> None:
    def work() -> None:
        job = current_job()
        job.step("read", job.load, "state")
        job.step("ask", str)
        job.save("state", 1)
        job.load("state")

    assert run(app, work, interrupt=True).status == "completed"


@pytest.mark.parametrize("is_beside,status", [(True, "completed"), (False, "failed")])
def test_task_counts_only_if_it_has_started_after_the_load(app: App, is_beside: bool, status: str) -> None:
    async def work() -> None:
        job, has_loaded = current_job(), asyncio.Event()

        async def ask() -> None:
            await has_loaded.wait()
            await job.astep("ask", str)

        task = asyncio.create_task(ask()) if is_beside else None
        first_page = await job.aload("page", 0)
        has_loaded.set()
        await (task or asyncio.create_task(ask()))
        for page in range(first_page, 2):
            await job.astep(f"page {page}", str)
            await job.asave("page", page + 1)

    assert run(app, work).status == status


@pytest.mark.costly
@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize("skipped_by", ["step", "cursor"])
def test_enclosing_step_or_cursor_keeps_the_names_that_its_run_has_skipped(
    app: App, skipped_by: str, interrupt: bool
) -> None:
    def import_pages(tenant: int) -> None:
        job = current_job()
        for page in range(job.load(f"page of {tenant}", 0), 1):
            job.step(f"page {page}", str, tenant)
            job.save(f"page of {tenant}", page + 1)

    def work() -> None:
        job = current_job()
        for tenant in range(job.load("tenant", 0), 2):
            if skipped_by == "step":
                job.step(f"tenant {tenant}", import_pages, tenant)
            else:
                import_pages(tenant)
                job.save("tenant", tenant + 1)

    assert "'page of 0' has moved past the step 'page 0'" in str(run(app, work, interrupt=interrupt).reason)


@pytest.mark.costly
@pytest.mark.parametrize("has_steps,runs", [(True, 3), (False, 1)])
def test_every_test_ends_the_run_when_a_value_first_retires_a_name(app: App, has_steps: bool, runs: int) -> None:
    started = []

    def work() -> None:
        job = current_job()
        started.append(job.attempts)
        for cursor in ("users", "orders"):
            for page in range(job.load(cursor, 0), 3):
                if has_steps:
                    job.step(f"{cursor} {page}", str)
                job.save(cursor, page + 1)

    assert (run(app, work).status, started) == ("completed", [1] * runs)
