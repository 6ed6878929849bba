"""Steps that return the handles of jobs and batches, and jobs that wait for their batches."""

import asyncio
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

from shampoo_queue import App, Batch, BatchFailed, JobHandle, StepFailed, current_job, errors


class Shop:
    def __init__(self) -> None:
        self.app = App()
        self.priced: list[int] = []
        self.is_broken = False

        @self.app.job(max_attempts=1)
        def price(item: int) -> Decimal:
            if item == 2 and self.is_broken:
                raise ValueError("no price")
            self.priced.append(item)
            return Decimal(item)

        self.price = price

    def split(self) -> Batch:
        with self.app.batch("prices") as batch:
            self.price.options(batch=batch).enqueue_many([(1,), (2,)])
        return batch

    def enqueue_or_not(self) -> JobHandle[Decimal] | None:
        return self.price.enqueue(1)


@pytest.fixture
def shop() -> Shop:
    return Shop()


@pytest.mark.parametrize(
    "enqueue,count",
    [
        (lambda shop: [current_job().step("price", shop.price.enqueue, 1)], 1),
        (lambda shop: [current_job().step("price", lambda: shop.price.enqueue(1))], 1),
        (lambda shop: [current_job().step("price", shop.enqueue_or_not)], 1),
        (lambda shop: current_job().step("price", shop.price.enqueue_many, [(1,), (1,)]), 2),
        (lambda shop: current_job().step("price", shop.price.enqueue_many, []), 0),
    ],
)
@pytest.mark.parametrize("is_other_app", [False, True])
def test_step_enqueues_once_and_every_run_gets_a_typed_handle(
    shop: Shop, enqueue: Callable[[Shop], list[JobHandle[Any]]], count: int, is_other_app: bool
) -> None:
    app, handles = App() if is_other_app else shop.app, []

    @app.job
    def work() -> None:
        handles.extend(enqueue(shop))

    with shop.app.testing(), app.testing(interrupt=True):
        work.enqueue().result()
        assert [repr(handle.result()) for handle in handles] == ["Decimal('1')"] * count
    assert shop.priced == [1] * count


def test_async_step_returns_a_handle(shop: Shop) -> None:
    @shop.app.job
    async def work() -> list[str]:
        return [(await current_job().astep("price", shop.price.aenqueue, 1)).job_id]

    with shop.app.testing(interrupt=True):
        assert shop.price.handle(*work.enqueue().result()).result() == 1
    assert shop.priced == [1]


def test_step_cannot_return_a_batch_that_it_has_left_open(shop: Shop) -> None:
    @shop.app.job
    def work() -> None:
        current_job().step("open", shop.app.batch, "prices")

    with shop.app.testing(), pytest.raises(errors.JobFailed, match="close it in the step"):
        work.enqueue().result()


@pytest.mark.parametrize("by_id", [False, True])
def test_job_waits_for_its_batch_with_its_only_attempt(shop: Shop, by_id: bool) -> None:
    @shop.app.job(max_attempts=1)
    def total() -> Decimal:
        batch = current_job().step("split", shop.split)
        current_job().wait(batch.batch_id if by_id else batch)
        return sum(batch.results(), Decimal())

    with shop.app.testing():
        assert total.enqueue().result() == 3


@pytest.mark.costly
def test_job_fails_with_its_batch_and_continues_once_both_are_retried(shop: Shop) -> None:
    @shop.app.job(max_attempts=3)
    async def total() -> Decimal:
        batch = await current_job().astep("split", shop.split)
        try:
            await current_job().await_batch(batch)
        except BatchFailed:
            await current_job().astep("go on", str)
        return sum(batch.results(), Decimal())

    shop.is_broken = True
    with shop.app.testing() as worker:
        handle = total.enqueue()
        (failed,) = [job for job in worker.drain() if job.kind == "price" and job.status == "failed"]
        job = handle.info()
        assert (job.status, job.attempts, job.errors[0].type) == ("failed", 1, "BatchFailed")
        assert "retry its jobs, and then this one" in str(job.reason) and "job.try_step()" in str(job.reason)
        shop.is_broken = False
        shop.app.client.retry(failed.job_id)
        shop.app.client.retry(handle.job_id)
        assert handle.result() == 3
    assert shop.priced == [1, 2]


@pytest.mark.costly
def test_try_step_goes_on_after_a_failed_batch(shop: Shop) -> None:
    @shop.app.job
    def total() -> list[Any]:
        job = current_job()
        batch = job.step("split", shop.split)
        with pytest.raises(StepFailed) as failure:
            job.try_step("wait", job.wait, batch)
        return [failure.value.type, job.step("read", lambda: len(list(batch.results(partial=True))))]

    shop.is_broken = True
    with shop.app.testing(interrupt=True):
        assert total.enqueue().result() == ["BatchFailed", 1]


@pytest.mark.costly
def test_wait_for_another_jobs_batch_fails_without_a_retry(shop: Shop) -> None:
    @shop.app.job(max_attempts=3)
    def work(batch_id: str) -> None:
        current_job().wait(batch_id)

    with shop.app.testing() as worker:
        handle = work.enqueue(shop.split().batch_id)
        worker.drain()
        assert (handle.info().status, handle.info().attempts) == ("failed", 1)


def test_drain_leaves_a_job_waiting_for_a_batch_that_nobody_runs(shop: Shop) -> None:
    @shop.app.job
    def work() -> None:
        with shop.app.batch("elsewhere") as batch:
            shop.app.client.enqueue(kind="unserved", payload={}, batch_id=batch.batch_id)
        current_job().wait(batch)

    with shop.app.testing() as worker:
        work.enqueue()
        assert [job.status for job in worker.drain()] == ["delayed"]


def split_and_count() -> tuple[Batch, int]:
    raise AssertionError("it must be refused before the call")


@pytest.mark.parametrize(
    "handler,cure",
    [
        (lambda shop: current_job().step("s", lambda: (shop.split(), 2)), "alone, or in a list"),
        (lambda shop: current_job().step("s", lambda: {"a": shop.price.enqueue(1)}), "alone, or in a list"),
        (lambda shop: current_job().step("s", lambda: [shop.price.enqueue(1), None]), "alone, or in a list"),
        (lambda _: current_job().step("s", split_and_count), "alone, or in a list"),
        (lambda _: current_job().step("s", lambda: Decimal(1)), "only the return annotation of <lambda>"),
        (lambda shop: current_job().step(shop.price.enqueue, shop), "a step takes a name, a function"),
        (lambda shop: current_job().wait(shop.price.enqueue(1)), "one batch or its ID, not a JobHandle"),
        (lambda shop: asyncio.run(current_job().await_batch(shop.priced)), "one batch or its ID, not a list"),
    ],
)
def test_mistake_names_its_cure(shop: Shop, handler: Callable[[Shop], object], cure: str) -> None:
    @shop.app.job(max_attempts=1)
    def work() -> None:
        handler(shop)

    with shop.app.testing() as worker:
        handle = work.enqueue()
        worker.drain()
        assert cure in (handle.info().reason or "")
