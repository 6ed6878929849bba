"""A job under `App.testing` reaches no real queue."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from shampoo_queue import App, JobFailed, Shampoo
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.sqlalchemy import metadata
from shampoo_queue.sqlalchemy.tables import OUTBOX
from tests.support.queue import Queue

REFUSAL = r"the job 'bill' runs under app\.testing\(\), so it cannot use a real queue"


def run_in_test(app: App, action: Callable[[], object]) -> None:
    @app.job(max_attempts=1)
    def bill() -> None:
        action()

    with app.testing():
        bill.enqueue().result()


def in_thread(action: Callable[[], object]) -> None:
    with ThreadPoolExecutor(1) as pool:
        pool.submit(action).result()


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize(
    "use",
    [
        lambda _, job: job.enqueue(),
        lambda _, job: job.enqueue_many([()]),
        lambda _, job: asyncio.run(job.aenqueue()),
        lambda _, job: in_thread(job.enqueue),
        lambda other, _: other.batch("b").close(),
    ],
    ids=["enqueue", "many", "async", "thread", "batch"],
)
def test_another_app_is_refused(app: App, connected: App, use: Callable[[App, Any], None], is_connected: bool) -> None:
    invoice = connected.job(kind="invoice")(lambda: None)
    if is_connected:
        assert connected.client and connected.connection.async_client
    with pytest.raises(JobFailed, match=REFUSAL):
        run_in_test(app, lambda: use(connected, invoice))
    assert not connected.client.job_claim()
    assert invoice.enqueue().info().status == "queued"


@pytest.mark.parametrize("connect", [Shampoo.connect, lambda: App().client])
def test_connection_without_a_url_is_refused(
    app: App, connect: Callable[[], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SHAMPOO_URL", raising=False)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with pytest.raises(JobFailed, match=REFUSAL):
        run_in_test(app, connect)
    assert list(tmp_path.iterdir()) == []


def test_job_that_the_test_calls_directly_is_refused(app: App, connected: App) -> None:
    @app.job
    def bill() -> None:
        connected.client.enqueue(kind="invoice")

    with app.testing(), pytest.raises(ConfigurationError, match=REFUSAL):
        bill()
    assert not connected.client.job_claim()
    bill()
    assert connected.client.job_claim()


def connect_to(url: str) -> None:
    Shampoo.connect(url).close()


@pytest.mark.integration
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_process_that_the_job_starts_is_refused(app: App, queue: Queue, method: str) -> None:
    def connect_in_child() -> None:
        with ProcessPoolExecutor(1, get_context(method)) as pool:
            pool.submit(connect_to, queue.engine.url).result()

    with pytest.raises(JobFailed, match=REFUSAL):
        run_in_test(app, connect_in_child)
    connect_in_child()


def test_outbox_of_another_app_gets_no_row(app: App, queue: Queue, tmp_path: Path) -> None:
    queue.principal("c", "default", conductor=True)
    engine = sa.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sa.NullPool)
    metadata.create_all(engine)
    with closing(App(queue.engine.url, profile=queue.profile, principal="c", outbox=engine)) as other:
        invoice = other.job(kind="invoice")(lambda: None)

        def enqueue() -> None:
            with Session(engine) as session, session.begin():
                invoice.options(session=session).enqueue()

        enqueue()  # an outbox that knows its queue makes no call before the commit
        with pytest.raises(JobFailed, match=REFUSAL):
            run_in_test(app, enqueue)
    with engine.connect() as connection:
        assert connection.execute(OUTBOX.select()).all() == []


@pytest.mark.costly
def test_queues_in_memory_are_allowed(app: App) -> None:
    other = App()
    invoice = other.job(kind="invoice")(lambda: None)
    with other.testing() as worker, Shampoo.connect("memory://isolation") as queue:
        run_in_test(app, lambda: (invoice.enqueue(), queue.ops.jobs()))
        assert [job.kind for job in worker.drain()] == ["invoice"]


def test_the_test_itself_may_use_a_real_queue(app: App, connected: App) -> None:
    with app.testing():
        app.job(kind="own")(lambda: None).enqueue().result()
        assert connected.client.enqueue(kind="k").state == "queued"


def test_first_call_may_be_a_grant(app: App) -> None:
    with app.testing():
        assert app.queue.registry.grant(app.client.principal, "acme")
