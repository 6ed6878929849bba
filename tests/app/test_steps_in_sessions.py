"""A step is refused while its job has enqueued in a SQLAlchemy transaction that may still roll back."""

import asyncio
from collections.abc import Iterator

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from shampoo_queue import App, current_job


@pytest.fixture
def engine() -> Iterator[sa.Engine]:
    engine = sa.create_engine("sqlite://")
    yield engine
    engine.dispose()


@pytest.mark.parametrize(
    "order,status",
    [
        ("enqueue step commit", "failed"),
        ("enqueue save commit", "failed"),
        ("enqueue-in-step commit", "failed"),
        ("enqueue commit step save", "completed"),
        ("enqueue rollback step", "completed"),
        ("step enqueue commit", "completed"),
    ],
)
def test_step_needs_the_transaction_to_have_ended(engine: sa.Engine, order: str, status: str) -> None:
    app = App(outbox=engine)

    @app.job
    def ship() -> None: ...

    @app.job(max_attempts=3)
    def checkout() -> None:
        job = current_job()
        with Session(engine) as session:
            actions = {
                "enqueue": ship.options(session=session).enqueue,
                "enqueue-in-step": lambda: job.step("ship", ship.options(session=session).enqueue),
                "step": lambda: job.step("book", str),
                "save": lambda: job.save("cursor", 1),
                "commit": session.commit,
                "rollback": session.rollback,
            }
            for name in order.split():
                actions[name]()

    with app.testing() as worker:
        checkout.enqueue()
        job = worker.drain()[0]
    assert (job.status, job.attempts) == (status, 1)
    assert status == "completed" or "put the whole transaction inside a step" in str(job.reason)


def test_transaction_of_one_task_does_not_refuse_the_step_of_another(engine: sa.Engine) -> None:
    app = App(outbox=engine)

    @app.job
    def ship() -> None: ...

    @app.job(max_attempts=1)
    async def checkout() -> None:
        job, has_enqueued, has_stored = current_job(), asyncio.Event(), asyncio.Event()

        async def book() -> None:
            with Session(engine) as session, session.begin():
                ship.options(session=session).enqueue()
                has_enqueued.set()
                await has_stored.wait()

        async def quote() -> None:
            await has_enqueued.wait()
            await job.astep("quote", str)
            has_stored.set()

        await asyncio.gather(job.astep("book", book), quote())

    with app.testing() as worker:
        checkout.enqueue()
        assert [job.status for job in worker.drain()] == ["completed"] * 2
