"""Where a step meets the block of a batch."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest

from shampoo_queue import App, Batch, StepFailed, current_job
from shampoo_queue.worker.inline import InlineWorker
from tests.app.filling import Pipeline, fail_first_run, list_statuses

REFUSAL = "a step inside its block cannot add to it: choose the jobs in the step and enqueue them outside it"
ADDITIONS: dict[str, Callable[[Pipeline, Batch, Batch], object]] = {
    "one": lambda jobs, batch, _: jobs.page.options(batch=batch).enqueue(1),
    "many": lambda jobs, batch, _: jobs.page.options(batch=batch).enqueue_many([(1,), (2,)]),
    "by ID": lambda jobs, batch, _: jobs.page.options(batch=batch.batch_id).enqueue(1),
    "after another": lambda jobs, batch, other: jobs.page.options(batch=batch.batch_id, after=[other]).enqueue(1),
    "request ID": lambda _, batch, __: current_job().client.enqueue(kind="k", batch_id=batch.batch_id, request_id="r"),
    "in bulk": lambda _, batch, __: current_job().client.create_many([{"kind": "k", "batch_id": batch.batch_id}]),
}


@pytest.mark.parametrize("is_caught", [False, True])
@pytest.mark.parametrize("form", ADDITIONS)
def test_step_inside_a_block_cannot_add_to_it(app: App, inline: InlineWorker, form: str, is_caught: bool) -> None:
    jobs = Pipeline(app)

    def add(batch: Batch, other: Batch) -> None:
        with suppress(*[Exception] * is_caught):
            ADDITIONS[form](jobs, batch, other)

    @app.job
    def split() -> None:
        with app.batch("outer") as batch, app.batch("inner") as other:
            current_job().try_step("add", add, batch, other)

    handle = split.enqueue()
    inline.drain()
    job = handle.info()
    assert (job.status, job.attempts, job.steps, REFUSAL in str(job.reason)) == ("failed", 1, [], True)
    assert [batch.total for batch in app.client.batches().batches] == [0, 0]


def test_async_step_inside_a_block_cannot_add_to_it(connected: App) -> None:
    jobs = Pipeline(connected)

    async def add(batch: Batch) -> None:
        await asyncio.gather(jobs.page.options(batch=batch).aenqueue(1))

    @connected.job
    async def split() -> None:
        async with connected.batch("document") as batch:
            await current_job().astep("add", add, batch)

    handle = split.enqueue()
    connected.run(burst=True)
    assert (handle.info().attempts, REFUSAL in str(handle.info().reason), jobs.pages) == (1, True, [])


@pytest.mark.costly
@pytest.mark.second_run
def test_step_inside_a_block_may_choose_the_jobs_and_enqueue_others(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    plans = [[1, 2], [3]]

    def choose(batch: Batch) -> list[int]:
        jobs.page.enqueue(9)
        jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        return plans.pop(0)

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            for number in current_job().step("choose", choose, batch):
                jobs.page.options(batch=batch).enqueue(number)
            fail_first_run()

    handle = split.enqueue()
    inline.drain()
    assert (handle.info().status, sorted(jobs.pages), jobs.combined) == ("completed", [1, 2, 9], [[1, 2]])


def split_in_vain(app: App, jobs: Pipeline, name: str) -> None:
    with app.batch(name) as batch:
        jobs.page.options(batch=batch, delay_seconds=60).enqueue(1)
        raise ValueError("page 2 is corrupt")


@pytest.mark.parametrize("is_async", [False, True])
def test_stored_error_cancels_the_batch_whose_block_has_raised(connected: App, is_async: bool) -> None:
    jobs = Pipeline(connected)

    async def asplit() -> None:
        async with connected.batch("pages") as batch:
            await jobs.page.options(batch=batch, delay_seconds=60).aenqueue(1)
            raise ValueError("page 2 is corrupt")

    @connected.job
    def read() -> None:
        with suppress(StepFailed):
            current_job().try_step("split", current_job().step, "inner", split_in_vain, connected, jobs, "pages")

    @connected.job
    async def aread() -> None:
        with suppress(StepFailed):
            await current_job().atry_step("split", asplit)

    handle = (aread if is_async else read).enqueue()
    connected.run(burst=True)
    (batch,) = connected.client.batches().batches
    assert (handle.info().status, batch.status, batch.cancelled, batch.failed) == ("completed", "failed", True, 1)


def test_stored_error_leaves_every_other_batch_alone(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    def give_up() -> None:
        app.batch("without a block").info()
        with suppress(ValueError), app.batch("tried again"):
            raise ValueError
        with app.batch("tried again"):
            pass
        split_in_vain(app, jobs, "raised inside")

    @app.job
    def read() -> None:
        with suppress(ValueError):
            split_in_vain(app, jobs, "raised outside")
        with app.batch("around"), suppress(StepFailed):
            current_job().try_step("split", give_up)

    read.enqueue().result()
    assert {batch.name: batch.status for batch in app.client.batches().batches} == {
        "raised outside": "open",
        "around": "completed",
        "without a block": "open",
        "tried again": "completed",
        "raised inside": "failed",
    }


@pytest.mark.costly
@pytest.mark.second_run
def test_error_that_is_not_stored_leaves_the_batch_to_the_next_run(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    def fill() -> None:
        with app.batch("pages") as batch:
            jobs.page.options(batch=batch).enqueue(1)
            fail_first_run()

    @app.job
    def split() -> None:
        current_job().step("fill", fill)

    split.enqueue()
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([1], ["completed"])
