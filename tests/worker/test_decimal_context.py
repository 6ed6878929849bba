"""Jobs round as a direct call does."""

import decimal
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest

from shampoo_queue import App, Job, Worker
from tests.worker.helpers import Harness, each_pool


def cents(_job: Job) -> str:
    """Round an amount, and then leave other settings behind."""
    amount = Decimal("2.665").quantize(Decimal("0.01"))
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    return str(amount)


async def cents_async(job: Job) -> str:
    return cents(job)


@pytest.fixture(autouse=True)
def _own_context() -> Iterator[None]:
    with decimal.localcontext():
        yield


@each_pool
@pytest.mark.parametrize("thread", ["same", "other"])
def test_each_job_gets_a_copy_of_the_context(harness: Harness, pool: Any, thread: str) -> None:
    worker = Worker()
    worker.handles("k", runs_in=pool, concurrency=1)(cents_async if pool == "async" else cents)
    job_ids = harness.create_many(2)
    if thread == "same":
        decimal.setcontext(decimal.Context(rounding=decimal.ROUND_HALF_UP))
        worker.run(harness.shampoo, "w", burst=True)
    else:
        decimal.getcontext().rounding = decimal.ROUND_HALF_UP
        harness.burst(worker)
    assert [harness.job(job_id).result_ref for job_id in job_ids] == ["2.67", "2.67"]
    assert decimal.getcontext().rounding == decimal.ROUND_HALF_UP


def test_changed_default_context_reaches_jobs(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decimal.DefaultContext, "rounding", decimal.ROUND_HALF_UP)
    worker = Worker()
    worker.handles("k")(cents)
    job_id = harness.create()
    harness.burst(worker)
    assert harness.job(job_id).result_ref == "2.67"


def test_context_reaches_the_jobs_of_a_test() -> None:
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    app = App()

    @app.job
    def plain() -> str:
        return cents(Job())

    @app.job
    async def coroutine() -> str:
        return cents(Job())

    with app.testing():
        assert [plain.enqueue().result(), coroutine.enqueue().result()] == ["2.67", "2.67"]
