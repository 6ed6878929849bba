"""`Batch.results` and `Batch.aresults`."""

import asyncio
from datetime import date
from decimal import Decimal

import pytest

from shampoo_queue import App, Fail, JobOutcome
from shampoo_queue.contract.errors import JobNotFound, ResultNotStored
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
    assert list(batch.results()) == []
    batch.wait()
    assert list(app.batch_handle(batch.batch_id).results()) == [Decimal("1.10"), None, date(2027, 1, 8)]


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
    assert (prune_jobs(queue), list(batch.results())) == (1, [1, 2])
    set_retention(queue, keep_jobs=1)
    prune_jobs(queue)
    with pytest.raises(JobNotFound, match="retention has deleted 1 of the results"):
        next(batch.results())
