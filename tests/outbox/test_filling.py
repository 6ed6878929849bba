"""The rules for a job's batch also hold if its jobs and its close go through the outbox."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from shampoo_queue import App, Batch, current_job
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.sweeper import Sweeper
from shampoo_queue.sqlalchemy import metadata
from shampoo_queue.sqlalchemy.tables import OUTBOX
from tests.app.filling import Pipeline, fail_first_run, list_statuses
from tests.support.queue import Queue


class Service(Pipeline):
    """An app whose rows are sent at their commit, or with ``is_late`` only by `sweep`."""

    def __init__(self, app: App, engine: sa.Engine, is_late: bool) -> None:
        super().__init__(app)
        self.app, self.engine, self.is_late = app, engine, is_late

    def add(self, session: Session, batch: Batch, numbers: list[int]) -> None:
        self.page.options(session=session, batch=batch).enqueue_many((number,) for number in numbers)
        self.combine.options(session=session, after=[batch]).enqueue(batch.batch_id)

    def begin(self) -> AbstractContextManager[Session]:
        return sa.orm.sessionmaker(self.engine).begin()

    def sweep(self) -> None:
        (outbox,) = self.app.connection.outboxes.list_outboxes()
        with outbox.serving([], burst=True):
            pass

    def work(self) -> None:
        """Run the filler, and then everything. A worker begins with a sweep."""
        self.app.run(burst=True, kinds=["split"])
        self.app.run(burst=True)

    def count_rows(self) -> int:
        with self.engine.connect() as connection:
            return len(connection.execute(OUTBOX.select()).all())


@pytest.fixture(params=["at once", "late"])
def service(request: pytest.FixtureRequest, queue: Queue, tmp_path: Path, monkeypatch: Any) -> Iterator[Service]:
    queue.principal("c", "p", conductor=True)
    monkeypatch.setattr(Sweeper, "wake", lambda _: None)
    if request.param == "late":
        monkeypatch.setattr(Outbox, "send_committed", lambda *_: False)
    engine = sa.create_engine(f"sqlite:///{tmp_path}/service")
    metadata.create_all(engine)
    with closing(App(queue.engine.url, profile=queue.profile, principal="c", project="p", outbox=engine)) as app:
        yield Service(app, engine, request.param == "late")
    engine.dispose()


@pytest.mark.parametrize("closes_in_transaction", [False, True])
@pytest.mark.parametrize("second", [[2, 1, 3], [2, 3]])
def test_close_checks_the_rows_of_all_runs(service: Service, closes_in_transaction: bool, second: list[int]) -> None:
    app = service.app

    @app.job(backoff=[0])
    def split() -> None:
        is_first = current_job().attempts == 1
        if closes_in_transaction and not is_first:
            with service.begin() as session, app.batch("document") as batch:
                service.add(session, batch, second)
            return
        with app.batch("document") as batch:
            with service.begin() as session:
                service.add(session, batch, [1, 2] if is_first else second)
            fail_first_run()

    handle = split.enqueue()
    service.work()
    if 1 in second:
        assert (handle.info().status, list_statuses(app), service.combined) == ("completed", ["completed"], [[1, 2, 3]])
    else:
        assert (list_statuses(app), service.combined) == (["failed"], [])
        assert service.is_late or "earlier run" in (handle.info().reason or "")  # otherwise it had completed by then
    assert service.count_rows() == 0


@pytest.mark.costly
def test_close_waits_for_a_follow_up_that_is_the_only_row(service: Service) -> None:
    @service.app.job(backoff=[0])
    def split() -> None:
        with Session(service.engine) as session:
            with service.app.batch("document") as batch:
                service.page.options(batch=batch).enqueue(1)
                service.combine.options(after=[batch], session=session).enqueue(batch.batch_id)
                if current_job().attempts == 1:
                    session.commit()
                    service.sweep()
                    fail_first_run()
            session.commit()

    split.enqueue()
    service.work()
    assert (list_statuses(service.app), service.combined) == (["completed"], [[1]])


@pytest.mark.costly
def test_close_of_an_earlier_run_leaves_the_batch_to_the_present_one(service: Service) -> None:
    @service.app.job(backoff=[0])
    def split() -> None:
        with patch.object(Outbox, "send_committed", return_value=False), service.app.batch("document") as batch:
            service.sweep()
            with service.begin() as session:
                service.add(session, batch, [1, 2][: current_job().attempts])
        fail_first_run()

    handle = split.enqueue()
    service.work()
    assert (handle.info().status, service.combined, service.count_rows()) == ("completed", [[1, 2]], 0)


@pytest.mark.costly
@pytest.mark.parametrize("change", ["none", "job", "job after the block"])
def test_closed_batch_refuses_a_new_job_before_it_becomes_a_row(service: Service, change: str) -> None:
    @service.app.job(backoff=[0])
    def split() -> None:
        with service.begin() as session, service.app.batch("document") as batch:
            service.add(session, batch, [current_job().attempts if change == "job" else 1])
        service.sweep()
        if change == "job after the block":
            with service.begin() as session:
                service.add(session, batch, [2])
        fail_first_run()

    handle = split.enqueue()
    service.work()
    assert (service.pages, service.combined, service.count_rows()) == ([1], [[1]], 0)
    assert handle.info().status == ("completed" if change == "none" else "failed")
    assert change == "none" or "closed it without this job" in (handle.info().reason or "")


@pytest.mark.costly
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_committed", [True, False])
def test_later_run_can_wait_for_a_batch_whose_close_is_committed(
    service: Service, is_committed: bool, is_async: bool
) -> None:
    def fill() -> str:
        with Session(service.engine) as session:
            with service.app.batch("document") as batch:
                service.page.options(session=session, batch=batch).enqueue(1)
            if is_committed:
                session.commit()
        return batch.batch_id

    def split() -> None:
        batch_id = current_job().step("fill", fill)
        fail_first_run()
        current_job().wait(batch_id)

    async def asplit() -> None:
        batch_id = await current_job().astep("fill", fill)
        fail_first_run()
        await current_job().await_batch(batch_id)

    handle = service.app.job(kind="split", backoff=[0])(asplit if is_async else split).enqueue()
    service.work()
    assert (handle.info().status, service.pages) == (("completed", [1]) if is_committed else ("failed", []))
