"""`App.batch`, in blocking and async code."""

import asyncio

import pytest

from shampoo_queue import App, Fail, current_job
from shampoo_queue.contract.errors import BatchClosed
from shampoo_queue.worker.inline import InlineWorker


def test_follow_ups_run_after_all_jobs_and_can_read_the_counts(app: App, inline: InlineWorker) -> None:
    ran: list[object] = []

    @app.job
    def index(number: int) -> None:
        ran.append(number)

    @app.job(priority=100)
    def report(batch_id: str) -> int:
        ran.append("report")
        return app.batch_handle(batch_id).info().completed

    with app.batch("reindex") as batch:
        index.options(batch=batch).enqueue_many((number,) for number in range(3))
        handle = report.options(after=[batch]).enqueue(batch.batch_id)
        assert batch.info().status == "open"
    assert (batch.wait(timeout=5).status, handle.result()) == ("completed", 3)
    assert ran == [0, 1, 2, "report"]


def test_async_block_and_a_failed_job(app: App, inline: InlineWorker) -> None:
    @app.job
    async def index() -> None:
        raise Fail("unreadable")

    async def main() -> list[str]:
        async with app.batch("reindex") as batch:
            await index.options(batch=batch).aenqueue()
            report = await index.options(after=[batch]).aenqueue()
        return [(await batch.ainfo()).status, (await batch.await_end()).status, (await report.ainfo()).status]

    assert asyncio.run(main()) == ["running", "failed", "failed"]


def test_error_in_the_block_leaves_the_batch_open(app: App, inline: InlineWorker) -> None:
    @app.job
    def index(number: int) -> None: ...

    with pytest.raises(ZeroDivisionError), app.batch("half") as batch:
        index.options(batch=batch).enqueue_many((1 // number,) for number in (1, 0))
    with pytest.raises(TimeoutError, match="still open"):
        batch.wait()
    assert batch.cancel().status == "failed"


def test_running_job_adds_to_its_own_batch(app: App, inline: InlineWorker) -> None:
    @app.job
    def crawl(depth: int) -> None:
        if depth:
            crawl.options(batch=current_job().batch_id).enqueue_many([(depth - 1,)] * 2)

    with app.batch("crawl", project="site") as batch:
        first = crawl.options(batch=batch).enqueue(0)
    assert first.info().project == "site"
    with app.batch("crawl") as batch:
        crawl.options(batch=batch).enqueue(2)
    assert batch.wait().completed == 7
    assert crawl.enqueue(1).result() is None  # outside a batch, `batch_id` is None


def test_only_its_own_jobs_can_add_to_a_closed_batch(app: App, inline: InlineWorker) -> None:
    @app.job
    def add(more: bool) -> None:
        if more:
            add.options(batch=batch).enqueue(False)

    batch = app.batch("without a block")
    add.options(batch=batch).enqueue(True)
    batch.close()
    with pytest.raises(BatchClosed):
        add.options(batch=batch).enqueue(False)
    assert batch.wait().completed == 2


def test_job_cannot_wait_for_its_own_batch(app: App, inline: InlineWorker) -> None:
    @app.job(max_attempts=1)
    def wait() -> None:
        batch.wait()

    with app.batch("self") as batch:
        handle = wait.options(batch=batch).enqueue()
    assert batch.wait().status == "failed"
    assert "cannot wait for the batch that it is in" in (handle.info().last_error or "")
