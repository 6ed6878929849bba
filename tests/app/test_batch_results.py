"""`Batch.results` and `Batch.aresults`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import date
from decimal import Decimal

import pytest

from shampoo_queue import App, Batch, Fail, JobOutcome, current_job
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, ResultNotStored
from shampoo_queue.operations.batches import read_results
from shampoo_queue.worker.inline import InlineWorker
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention


def complete_in_reverse(app: App, results: list[str | None]) -> str:
    """Return a closed batch whose jobs have these results, and have completed from last to first."""
    with app.batch("b") as batch:
        app.client.create_many([{"kind": "k", "batch_id": batch.batch_id}] * len(results))
    claims = zip(app.client.claim_many(len(results)), results, strict=True)
    app.client.finish_many([JobOutcome(claim, "completed", result_json=text) for claim, text in claims][::-1])
    return batch.batch_id


def test_results_have_their_types_and_leave_out_jobs_without_one(app: App, inline: InlineWorker) -> None:
    @app.job
    def price(text: str) -> Decimal | None:
        if text == "bad":
            raise Fail("unreadable")
        return Decimal(text) if text else None

    @app.job(priority=9)
    def day() -> date:
        return date(2027, 1, 8)

    @app.job
    def notify() -> None: ...

    with app.batch("mixed") as batch:
        price.options(batch=batch).enqueue_many([("1.10",), ("bad",), ("",)])
        notify.options(batch=batch).enqueue()
        day.options(batch=batch).enqueue()
    assert list(batch.results(partial=True)) == []
    batch.wait()
    assert list(app.batch_handle(batch.batch_id).results(partial=True)) == [Decimal("1.10"), None, date(2027, 1, 8)]


def test_result_that_was_not_stored_raises(app: App, inline: InlineWorker) -> None:
    @app.job
    def opaque():  # type: ignore[no-untyped-def]
        return object()

    with app.batch("b") as batch:
        opaque.options(batch=batch).enqueue()
    batch.wait()
    with pytest.raises(ResultNotStored):
        list(batch.results())


@pytest.mark.parametrize("count", [200, 201])
def test_results_come_in_the_order_of_creation_across_pages(connected: App, count: int) -> None:
    batch = connected.batch_handle(complete_in_reverse(connected, [str(number) for number in range(count)]))

    async def read() -> list[int]:
        return [result async for result in batch.aresults()]

    assert list(batch.results()) == asyncio.run(read()) == list(range(count))


def test_page_of_large_results_is_short(connected: App) -> None:
    batch_id = complete_in_reverse(connected, [f'"{"x" * 600_000}"'] * 5)
    rows, _cursor = connected.client.execute(read_results(connected.client.caller, batch_id))
    assert len(rows) < 5
    assert [len(result) for result in connected.batch_handle(batch_id).results()] == [600_000] * 5


def test_only_a_deleted_job_with_a_result_raises(connected: App, queue: Queue) -> None:
    batch = connected.batch_handle(complete_in_reverse(connected, ["1", "2", None]))
    set_retention(queue, keep_jobs=2)
    assert (prune_jobs(queue), list(batch.results(partial=True))) == (1, [1, 2])
    set_retention(queue, keep_jobs=1)
    prune_jobs(queue)
    with pytest.raises(JobNotFound, match="retention has deleted 1 of the results"):
        next(batch.results(partial=True))


def test_results_that_are_not_whole_need_partial(connected: App) -> None:
    batch = connected.batch_handle(complete_in_reverse(connected, ["1", None, "3"]))

    async def read(*, partial: bool) -> list[int]:
        return [result async for result in batch.aresults(partial=partial)]

    for refused in (lambda: list(batch.results()), lambda: asyncio.run(read(partial=False))):
        with pytest.raises(InvalidArgument, match="only some jobs of one kind have a result"):
            refused()
    assert list(batch.results(partial=True)) == asyncio.run(read(partial=True)) == [1, 3]


@pytest.mark.parametrize("form", ["plain", "caught in a step", "try_step", "thread", "client", "async"])
def test_refusal_fails_a_job_without_a_retry(connected: App, form: str) -> None:
    def count(batch: Batch) -> int:
        with suppress(*[Exception] * (form == "caught in a step")):
            return len(list(batch.results()))
        return 0

    @connected.job(backoff=[0])
    def total(batch_id: str) -> None:
        job, batch = current_job(), connected.batch_handle(batch_id)
        if form == "plain":
            count(batch)
        elif form == "thread":
            with ThreadPoolExecutor(1) as threads:
                threads.submit(count, batch).result()
        elif form == "client":
            job.client.batch_results(batch_id)
        else:
            job.try_step("count", count, batch)

    @connected.job(backoff=[0])
    async def atotal(batch_id: str) -> None:
        await anext(connected.batch_handle(batch_id).aresults())

    handle = (atotal if form == "async" else total).enqueue(connected.batch("b").batch_id)
    connected.run(burst=True)
    job = handle.info()
    assert (job.status, job.attempts, job.steps, "still open" in str(job.reason)) == ("failed", 1, [], True)


@pytest.mark.parametrize("form", ["plain", "step", "client", "task group", "caught", "missing job"])
def test_deleted_results_fail_a_job_without_a_retry_unless_it_catches_that(
    connected: App, queue: Queue, form: str
) -> None:
    batch = connected.batch_handle(complete_in_reverse(connected, ["1", "2"]))
    set_retention(queue, keep_jobs=1)
    prune_jobs(queue)

    async def read() -> None:
        await anext(batch.aresults())

    async def read_in_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(read())

    @connected.job(backoff=[0], max_attempts=2)
    def total() -> None:
        job = current_job()
        if form == "step":
            job.step("total", sum, batch.results())
        elif form == "client":
            job.client.batch_results(batch.batch_id)
        elif form == "missing job":
            job.client.job(batch.batch_id)
        else:
            with suppress(*[JobNotFound] * (form == "caught")):
                sum(batch.results())

    atotal = connected.job(kind="atotal", backoff=[0], max_attempts=2)(read_in_group)
    handle = (atotal if form == "task group" else total).enqueue()
    connected.run(burst=True)
    job = handle.info()
    expected = {"caught": ("completed", 1, False), "missing job": ("failed", 2, False)}.get(form, ("failed", 1, True))
    assert (job.status, job.attempts, any("--from-start" in error.detail for error in job.errors)) == expected
