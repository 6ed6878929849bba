"""Each precaution that the guide to transactions gives for SQLAlchemy sessions, with and without it."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from shampoo_queue import App, StepFailed, current_job

pytestmark = pytest.mark.second_run

ALLOWED, REFUSED = ("completed", False), ("failed", True)


class Base(DeclarativeBase): ...


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


def run_jobs(app: App) -> tuple[str, bool]:
    """Run the app's jobs in order. Return the last one's status, and whether a transaction has failed it."""
    with app.testing() as worker:
        for function in app.jobs.values():
            function.enqueue()
            (job,) = worker.drain()
    return job.status, "open transaction" in str(job.reason)


@pytest.mark.parametrize(("commits", "outcome"), [(True, ALLOWED), (False, REFUSED)])
def test_commit_after_a_read_frees_the_steps_of_threads(
    engine: Engine, commits: bool, outcome: tuple[str, bool]
) -> None:
    app = App()

    def summarize() -> None:
        current_job().step("summarize", str)

    @app.job
    def work() -> None:
        with Session(engine) as session, ThreadPoolExecutor(1) as pool:
            session.scalars(select(Order)).all()
            if commits:
                session.commit()
            context = copy_context()
            session.add(Order())
            pool.submit(lambda: context.run(summarize)).result()
            session.commit()

    assert run_jobs(app) == outcome


@pytest.mark.parametrize(("rolls_back", "outcome"), [(True, ALLOWED), (False, REFUSED)])
def test_rollback_lets_a_job_go_on_after_a_failed_step(
    engine: Engine, rolls_back: bool, outcome: tuple[str, bool]
) -> None:
    app = App()

    def book(session: Session) -> None:
        session.add(Order())
        session.flush()
        raise LookupError("sold out")

    @app.job
    def work() -> None:
        with Session(engine) as session:
            try:
                current_job().try_step("book", book, session)
            except StepFailed:
                if rolls_back:
                    session.rollback()
                current_job().step("apologize", str)

    assert run_jobs(app) == outcome


@pytest.mark.parametrize(("removes", "outcome"), [(True, REFUSED), (False, ALLOWED)])
def test_remove_lets_the_next_job_be_guarded(engine: Engine, removes: bool, outcome: tuple[str, bool]) -> None:
    app, session = App(), scoped_session(sessionmaker(engine))

    @app.job
    def read() -> None:
        session.scalars(select(Order)).all()
        if removes:
            session.remove()

    @app.job
    def save_before_the_commit() -> None:
        try:
            session.add(Order())
            current_job().save("cursor", 1)
        finally:
            session.remove()

    assert run_jobs(app) == outcome
