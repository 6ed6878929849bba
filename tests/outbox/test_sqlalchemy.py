"""Jobs that follow a session's transaction, on SQLite, PostgreSQL and MariaDB."""

import asyncio
import gc
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from scripts.generate import ROOT
from shampoo_queue import App, current_job
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, JobNotFound
from shampoo_queue.operations.jobs.filling import Fill, drop_fence
from shampoo_queue.operations.outbox import SeededJob, create_seeded
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.outbox.sweeper import Sweeper
from shampoo_queue.sqlalchemy import metadata
from shampoo_queue.sqlalchemy.tables import OUTBOX, QUEUES
from tests.project.docs.pages import find_blocks
from tests.support.cli import Cli
from tests.support.databases import ROLE, VENDORS, run_databases
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import HOST, Server, valkey, wait_until

DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mariadb": "pymysql"}
ASYNC_DRIVERS = {"sqlite": "aiosqlite", "postgresql": "asyncpg", "mariadb": "aiomysql"}
MODULE = """
import os, signal, sys
import sqlalchemy as sa
from sqlalchemy.orm import Session
from shampoo_queue import App

engine = sa.create_engine({url!r})
app = App(**{options!r}, outbox=engine)

@app.job
def ship(order: int | str) -> int | str: ...

if __name__ == "__main__":
    with Session(engine) as session:
        print(ship.options(session=session).enqueue(7).job_id, flush=True)
        kill = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
        if sys.argv[1] == "commit":
            sa.event.listen(session, "after_commit", kill)
        else:
            sa.event.listen(engine, "before_execute", lambda _, sql, *__: getattr(sql, "is_delete", 0) and kill())
        session.commit()
"""


class Shop:
    """An app with one job."""

    def __init__(self, engine: Any, **options: Any) -> None:
        self.options = options
        self.app = App(**options, outbox=engine)

        @self.app.job
        def ship(order: int | str) -> int | str:
            return order

        self.ship: Any = ship

    def list_job_ids(self) -> set[str]:
        return {job.job_id for job in self.app.queue.ops.jobs(limit=100).entries}


@pytest.fixture(scope="module", params=VENDORS)
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[sa.URL]:
    driver = f"{request.param}+{DRIVERS[request.param]}"
    if request.param == "sqlite":
        yield sa.URL.create(driver, database=str(tmp_path_factory.mktemp("database") / "shop"))
        return
    with run_databases(request.param, "shop") as port:
        yield sa.URL.create(driver, ROLE, host=HOST, port=port, database="shop")


@pytest.fixture
def database(url: sa.URL, monkeypatch: pytest.MonkeyPatch) -> Iterator[sa.Engine]:
    monkeypatch.setattr("shampoo_queue.outbox.sweeper.POLL_SECONDS", 0.02)
    engine = sa.create_engine(url)
    metadata.create_all(engine)
    yield engine
    metadata.drop_all(engine)
    engine.dispose()


@pytest.fixture
def open_shop(database: sa.Engine, queue: Queue) -> Iterator[Callable[..., Shop]]:
    queue.principal("web", "shop", conductor=True)

    def open_shop(engine: Any = database, **options: Any) -> Shop:
        audited = {"url": queue.engine.url, "profile": queue.profile, "principal": "web", "project": "shop"}
        shop = Shop(engine, **audited | options)
        stack.enter_context(closing(shop.app))
        return shop

    with ExitStack() as stack:
        yield open_shop


@pytest.fixture
def shop(open_shop: Callable[..., Shop]) -> Shop:
    return open_shop()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    """A Redis that the test may kill."""
    with Server(valkey(), tmp_path / "redis", "--appendonly", "yes", "--appendfsync", "always") as server:
        yield server


@contextmanager
def commit_without_sending(engine: sa.Engine) -> Iterator[Session]:
    with patch.object(Outbox, "send_committed", return_value=False), Session(engine) as session, session.begin():
        yield session


def read_rows(engine: sa.Engine) -> list[Any]:
    with engine.connect() as connection:
        return list(connection.execute(OUTBOX.select().order_by(OUTBOX.c.id)))


def pass_time(engine: sa.Engine, **duration: float) -> None:
    delta = timedelta(**duration)
    for row in read_rows(engine):
        with engine.begin() as connection:
            times = {"created_at": row.created_at - delta, "locked_until": row.locked_until - delta}
            connection.execute(OUTBOX.update().filter_by(id=row.id).values(times))


def sweep(shop: Shop) -> None:
    (outbox,) = shop.app.connection.outboxes.list_outboxes()
    outbox.sweep(timedelta())


@pytest.mark.parametrize("is_testing", [False, True])
def test_job_is_created_if_and_only_if_its_transaction_commits(
    shop: Shop, database: sa.Engine, is_testing: bool
) -> None:
    with ExitStack() as stack:
        if is_testing:
            stack.enter_context(shop.app.testing())
        session = stack.enter_context(Session(database))
        ship = shop.ship.options(session=session)
        undone = [ship.enqueue(0)]  # this begins the transaction
        session.rollback()
        kept = [ship.enqueue(1)]
        with session.begin_nested():
            kept += ship.enqueue_many([(2,), (3,)])
        with session.begin_nested() as savepoint:
            with session.begin_nested():
                undone.append(ship.enqueue(4))
            savepoint.rollback()
        for use in (kept[1].result, kept[1].info, kept[1].cancel):
            with pytest.raises(InvalidArgument, match="when its transaction commits"):
                use()
        assert shop.list_job_ids() == set()
        session.commit()
        undone.append(ship.enqueue(5))
        session.close()
        assert (shop.list_job_ids(), read_rows(database)) == ({handle.job_id for handle in kept}, [])
        for handle in undone:
            with pytest.raises(JobNotFound, match="has not committed"):
                handle.result()
        if not is_testing:
            shop.app.run(burst=True)
        assert [handle.result(5) for handle in kept] == [1, 2, 3]


def test_async_session_sends_after_its_commit_and_a_worker_sends_the_rest(
    open_shop: Callable[..., Shop], url: sa.URL, database: sa.Engine
) -> None:
    vendor = url.get_backend_name()
    engine = create_async_engine(url.set(drivername=f"{vendor}+{ASYNC_DRIVERS[vendor]}"), pool_size=1, max_overflow=0)
    shop = open_shop(engine)

    async def order() -> list[Any]:
        async with AsyncSession(engine) as session:
            ship = shop.ship.options(session=session)
            with pytest.raises(InvalidArgument, match="needs aenqueue"):
                ship.enqueue(0)
            await ship.aenqueue(0)
            await session.rollback()
            async with session.begin(), shop.app.batch("b") as batch:
                (sent,) = await ship.options(batch=batch).aenqueue_many([(1,)])
                with pytest.raises(InvalidArgument, match="when its transaction commits"):
                    await sent.aresult()
            assert (shop.list_job_ids(), (await batch.ainfo()).status) == ({sent.job_id}, "running")
            with patch.object(Outbox, "send_committed", return_value=False):
                left = await ship.aenqueue_many([(2,), (3,)])
                await session.commit()
            assert (await left[0].ainfo()).status == "queued"
        await engine.dispose()
        return [sent, *left]

    handles = asyncio.run(order())
    open_shop(engine).app.run(burst=True)
    assert read_rows(database) == []
    assert [handle.result(0) for handle in handles] == [1, 2, 3]


@pytest.mark.integration
@pytest.mark.parametrize("killed_after", ["commit", "send"])
def test_job_runs_once_after_a_kill(shop: Shop, database: sa.Engine, killed_after: str) -> None:
    source = MODULE.format(url=str(database.url), options=shop.options)
    killed = subprocess.run([sys.executable, "-c", source, killed_after], cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert (killed.returncode, len(read_rows(database))) == (-signal.SIGKILL, 1)
    completed = shop.app.run(burst=True).completed
    pass_time(database, minutes=1)
    completed += shop.app.run(burst=True).completed
    assert (completed, read_rows(database)) == (1, [])
    assert shop.app.handle(killed.stdout.strip()).result(0) == 7


@pytest.mark.parametrize("was_connected", [False, True])
def test_outage_does_not_reach_the_caller_and_the_producer_catches_up(
    open_shop: Callable[..., Shop], database: sa.Engine, server: Server, was_connected: bool
) -> None:
    shop = open_shop(url=server.url, principal=None)
    handles = []
    for order in range(not was_connected, 4):
        if order == 1:
            server.kill()
        with Session(database) as session, session.begin():
            handles.append(shop.ship.options(session=session).enqueue(order))
    assert len(read_rows(database)) == 3
    pass_time(database, seconds=5)
    server.revive()
    wait_until(lambda: not read_rows(database), "the outbox is empty")
    assert shop.list_job_ids() == {handle.job_id for handle in handles}


def test_options_text_and_context_survive_the_outbox(shop: Shop, database: sa.Engine) -> None:
    context = {"request": "ü"}
    shop.app.on_enqueue(lambda: context)
    text = "Łukasz 🧴\0" * 20_000

    @shop.app.job(kind="Łódź")
    def echo(text: str) -> list[Any]:
        return [len(text), text[:9], dict(current_job().context)]

    run_at = datetime.now(UTC) + timedelta(hours=1)
    with commit_without_sending(database) as session:
        handle = echo.options(session=session).enqueue(text)
        ship = shop.ship.options(session=session)
        timed = ship.options(run_at=run_at, priority=3, group="g", max_attempts=2).enqueue(1)
        delayed = ship.options(delay_seconds=600).enqueue(2)
    context["request"] = "the sender's"
    pass_time(database, minutes=11)
    shop.app.run(burst=True)
    assert handle.result(0) == [len(text), text[:9], {"request": "ü"}]
    info = timed.info()
    assert (info.status, info.priority, info.group, info.max_attempts) == ("delayed", 3, "g", 2)
    assert delayed.result(0) == 2  # its delay has passed in the outbox


@pytest.mark.parametrize("gap", [0, 100])
def test_dependents_and_handle_follow_the_job_that_has_the_unique_key(
    shop: Shop, database: sa.Engine, gap: int
) -> None:
    existing = shop.ship.options(unique_key="k").enqueue(1)
    with Session(database) as session, session.begin():
        ship = shop.ship.options(session=session)
        duplicate = ship.options(unique_key="k").enqueue(2)
        ship.enqueue_many([(0,)] * gap)
        child = ship.options(after=[duplicate]).enqueue(duplicate.job_id)
        grandchild = ship.options(after_any=[child]).enqueue(3)
    assert (duplicate, read_rows(database)) == (existing, [])
    assert grandchild.info().blocked_by == [child.job_id]
    shop.app.run(burst=True)
    assert (duplicate.result(0), child.result(0)) == (1, existing.job_id)


def test_handle_says_that_another_process_found_a_duplicate(shop: Shop, database: sa.Engine) -> None:
    shop.ship.options(unique_key="k").enqueue(1)
    with commit_without_sending(database) as session:
        duplicate = shop.ship.options(session=session, unique_key="k").enqueue(2)
    with patch("shampoo_queue.outbox.pending.watched_duplicates", {}):
        sweep(shop)
    with pytest.raises(JobNotFound, match="it was a duplicate"):
        duplicate.result()


@pytest.mark.parametrize("closes_inside", [False, True])
def test_batch_closes_only_after_its_jobs_were_sent(
    shop: Shop, database: sa.Engine, queue: Queue, closes_inside: bool
) -> None:
    queue.shampoo.ops.change_setting("payload_max", 1024)
    batch = shop.app.batch("b")
    with Session(database) as session, session.begin():
        shop.ship.options(session=session, batch=batch).enqueue_many([(1,), ("x" * 2000,)])
        with session.begin_nested() as savepoint:
            shop.ship.options(session=session, batch=batch.batch_id).enqueue(3)
            savepoint.rollback()
        with pytest.raises(InvalidArgument, match="wait for it after"):
            batch.wait()
        if closes_inside:
            batch.close()
    if not closes_inside:
        batch.close()
    shop.app.close()
    sweep(shop)
    assert (batch.info().status, batch.info().total) == ("open", 1)
    queue.shampoo.ops.change_setting("payload_max", 10_000)
    pass_time(database, minutes=1)
    sweep(shop)
    assert (batch.info().status, batch.info().total, read_rows(database)) == ("running", 2, [])


@pytest.mark.parametrize("is_first_committed", [False, True])
def test_batch_closes_only_after_each_session_that_fills_it(
    shop: Shop, database: sa.Engine, is_first_committed: bool
) -> None:
    with shop.app.testing(), Session(database) as first, Session(database) as second:
        batch = shop.app.batch("b")
        for session in (first, second, first):
            shop.ship.options(session=session, batch=batch).enqueue(1)
        if not is_first_committed:
            with pytest.raises(InvalidArgument, match="several open transactions"):
                batch.close()
        first.commit()
        if is_first_committed:
            batch.close()
        second.commit()
        assert batch.close().total == 3


@pytest.mark.parametrize("is_left", [False, True])
def test_job_that_fills_a_batch_in_transactions_is_safe_to_repeat(
    open_shop: Callable[..., Shop], database: sa.Engine, queue: Queue, is_left: bool
) -> None:
    queue.shampoo.registry.grant("web", "acme")
    shop = open_shop(project=None, projects=["*"])
    runs: list[list[Any]] = []

    @shop.app.job(max_attempts=2, backoff=[0])
    def load() -> str:
        with shop.app.batch("b") as batch:
            if not runs:
                with Session(database) as session:
                    shop.ship.options(session=session, batch=batch).enqueue_many([(1,), (1,)])  # rolled back
            with commit_without_sending(database) if is_left else sessionmaker(database).begin() as session:
                ship = shop.ship.options(session=session)
                runs.append([*ship.options(batch=batch).enqueue_many([(1,), (1,)]), ship.enqueue(2)])
            if len(runs) == 1:
                raise ConnectionError
        return batch.batch_id

    handle = load.options(project="acme").enqueue()
    with patch.object(Sweeper, "wake"):
        for kind in ("load", "ship"):
            shop.app.run(burst=True, kinds=[kind])
    batch = shop.app.batch_handle(handle.result(0)).info()
    assert (batch.status, batch.total, read_rows(database), len(shop.list_job_ids())) == ("completed", 2, [], 4)
    assert runs[0] == runs[1] and runs[0][2].info().project == "acme"


def test_app_keeps_no_jobs_of_earlier_batches_in_memory(shop: Shop, database: sa.Engine) -> None:
    def count_shipments() -> int:
        gc.collect()
        return sum(type(each) is Shipment for each in gc.get_objects())

    before = count_shipments()
    for _ in range(3):
        with Session(database) as session, session.begin(), shop.app.batch("b") as batch:
            shop.ship.options(session=session, batch=batch).enqueue(1)
    assert count_shipments() <= before + 1


def test_batch_waits_for_the_rows_that_a_crashed_process_left(
    open_shop: Callable[..., Shop], shop: Shop, database: sa.Engine
) -> None:
    batch = shop.app.batch("b")
    with commit_without_sending(database) as session:
        shop.ship.options(session=session, batch=batch).enqueue(1)
    with patch.object(Sweeper, "wake"):
        assert open_shop().app.batch_handle(batch.batch_id).close().status == "open"
    sweep(shop)
    assert (batch.info().status, batch.info().total, read_rows(database)) == ("running", 1, [])


def test_batch_that_was_filled_in_no_transaction_closes_without_the_database(
    open_shop: Callable[..., Shop], tmp_path: Path
) -> None:
    shop = open_shop(sa.create_engine(f"sqlite:///{tmp_path}/missing/shop"))
    assert shop.app.batch("b").close().status == "completed"


@pytest.mark.parametrize("kind", ["crawl", "acrawl"])
def test_job_ends_only_after_what_it_added_to_its_own_batch_was_sent(
    shop: Shop, database: sa.Engine, kind: str
) -> None:
    @shop.app.job
    def crawl() -> None:
        with commit_without_sending(database) as session:
            shop.ship.options(session=session, batch=current_job().batch_id).enqueue(1)

    @shop.app.job
    async def acrawl() -> None:
        crawl()

    with patch.object(Sweeper, "wake"):
        with shop.app.batch("b") as batch:
            shop.app.jobs[kind].options(batch=batch).enqueue()
        shop.app.run(burst=True)
    assert (batch.info().status, batch.info().total, read_rows(database)) == ("completed", 2, [])


def test_knowing_a_batch_does_not_give_the_seeds_of_its_jobs(shop: Shop, database: sa.Engine, queue: Queue) -> None:
    stranger = queue.principal("stranger", "other", conductor=True)

    @shop.app.job
    def load() -> None:
        with shop.app.batch("b") as batch:
            job = shop.ship.build_job((1,), {})
            guess = drop_fence(Fill(batch.batch_id, 0).take_key(job))
            stranger.execute(create_seeded(stranger.caller, [SeededJob({"kind": "k", "project": "other"}, guess, "")]))
            with Session(database) as session, session.begin():
                shop.ship.options(session=session, batch=batch).enqueue(1)

    load.enqueue()
    assert shop.app.run(burst=True).completed == 2


def test_job_outside_a_transaction_can_follow_one_that_is_still_a_row(shop: Shop, database: sa.Engine) -> None:
    with patch.object(Sweeper, "wake"):
        with commit_without_sending(database) as session:
            first, second = shop.ship.options(session=session).enqueue_many([(1,), (2,)])
            with pytest.raises(InvalidArgument, match="when its transaction commits"):
                shop.ship.options(after=[first]).enqueue(3)
        child = shop.ship.options(after=[first]).enqueue(3)
        other = asyncio.run(shop.ship.options(after_any=[second]).aenqueue(4))
    assert (child.info().blocked_by, other.info().blocked_by) == ([first.job_id], [second.job_id])


def test_job_cannot_follow_one_that_was_rolled_back(shop: Shop, database: sa.Engine) -> None:
    with Session(database) as session, session.begin():
        ship = shop.ship.options(session=session)
        kept = ship.enqueue(1)
        with session.begin_nested() as savepoint:
            undone = ship.enqueue(2)
            savepoint.rollback()
        with pytest.raises(JobNotFound, match="has not committed"):
            ship.options(after=[kept, undone]).enqueue(3)
        with pytest.raises(JobNotFound, match="has not committed"):
            asyncio.run(ship.options(after_any=[undone]).aenqueue(4))
    assert (shop.list_job_ids(), read_rows(database)) == ({kept.job_id}, [])


def test_session_overrides_an_earlier_on_commit(shop: Shop, database: sa.Engine) -> None:
    with Session(database) as session:
        shop.ship.options(on_commit=False).options(session=session).enqueue(1)
    assert shop.list_job_ids() == set()


def test_rejected_row_stays_is_listed_and_blocks_no_other(
    shop: Shop, database: sa.Engine, queue: Queue, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with Session(database) as session, session.begin():
        ship = shop.ship.options(session=session)
        denied = ship.options(project="other").enqueue("s3cret")
        sent = ship.enqueue(2)
    assert shop.list_job_ids() == {sent.job_id}
    wait_until(lambda: "jobs are stuck in the outbox" in caplog.text, "the row is reported")
    with pytest.raises(TimeoutError, match="still in the outbox: Denied"):
        denied.result(0)
    shop.app.close()
    name = f"shop_{tmp_path.name}"
    (tmp_path / f"{name}.py").write_text(MODULE.format(url=str(database.url), options=shop.options))
    with patch.object(sys, "path", [str(tmp_path), *sys.path]):
        listed = Cli(queue).run("outbox", f"{name}:app").out.decode()
        assert (json.loads(listed)["job_id"], json.loads(listed)["error"][:6]) == (denied.job_id, "Denied")
        Cli(queue).done("outbox", f"{name}:app", "--discard", denied.job_id)
        assert Cli(queue).done("outbox", f"{name}:app", "--adopt")["rows"] == 0
        sys.modules.pop(name).app.close()
    assert read_rows(database) == []
    assert "s3cret" not in caplog.text + listed


def test_row_goes_only_to_the_queue_that_it_was_meant_for(
    open_shop: Callable[..., Shop], shop: Shop, database: sa.Engine, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    stranger = open_shop(url=server.url, principal=None)
    with commit_without_sending(database) as session:
        ours = shop.ship.options(session=session).enqueue_many([(1,), (2,)])
        theirs = stranger.ship.options(session=session).enqueue(3)
    with database.begin() as connection:  # as if it was written in an outage
        connection.execute(OUTBOX.update().filter_by(job_id=ours[0].job_id).values(queue_id=""))
    open_shop().app.run(burst=True, kinds=["ship"])
    assert shop.list_job_ids() == {handle.job_id for handle in ours}
    assert "has rows for another queue" in caplog.text
    with commit_without_sending(database) as session:
        late = shop.ship.options(session=session).enqueue(4)
    with database.begin() as connection:
        connection.execute(OUTBOX.update().filter_by(job_id=late.job_id).values(queue_id=""))
    open_shop(url=server.url, principal=None).app.run(burst=True)
    assert stranger.list_job_ids() == {theirs.job_id}
    assert "belongs to another queue" in caplog.text


def test_producer_takes_no_row_of_an_unknown_queue_before_a_worker_has_run(
    open_shop: Callable[..., Shop], shop: Shop, database: sa.Engine
) -> None:
    with commit_without_sending(database) as session:
        shop.ship.options(session=session).enqueue(1)
    with database.begin() as connection:
        connection.execute(OUTBOX.update().values(queue_id=""))
    sweep(open_shop())
    with database.connect() as connection:
        assert (len(read_rows(database)), connection.execute(QUEUES.select()).all()) == (1, [])


def test_client_with_only_a_token_sends_its_jobs(
    open_shop: Callable[..., Shop], database: sa.Engine, queue: Queue
) -> None:
    with RunningServer(queue.engine.url) as http:
        shop = open_shop(url=http.url, token=queue.shampoo.registry.issue_token("web").token, profile=None)
        with Session(database) as session, session.begin():
            ship = shop.ship.options(session=session, unique_key="k", run_at=datetime.now(UTC))
            first, second = ship.enqueue_many([(1,), (2,)])
        assert (read_rows(database), first) == ([], second)
        shop.app.close()


def test_open_transaction_holds_up_no_other(shop: Shop, database: sa.Engine) -> None:
    if database.dialect.name == "sqlite":
        pytest.skip("SQLite has one writer")
    with Session(database) as slow, Session(database) as quick:
        ship = shop.ship.options(session=quick)
        handles = ship.enqueue_many([(1,)] * 20)
        shop.ship.options(session=slow).enqueue(0)
        handles += ship.enqueue_many([(2,)] * 20)
        quick.commit()
        assert shop.list_job_ids() == {handle.job_id for handle in handles}


@pytest.mark.parametrize("how", ["statement", "translation"])
def test_row_of_a_tenants_session_goes_where_the_sweeps_read(shop: Shop, database: sa.Engine, how: str) -> None:
    if database.dialect.name == "sqlite":
        pytest.skip("SQLite has no schemas")
    tenant = database.execution_options(schema_translate_map={None: "acme"})
    with tenant.begin() as connection:
        connection.exec_driver_sql("CREATE SCHEMA IF NOT EXISTS acme")
        metadata.create_all(connection)
    with commit_without_sending(tenant if how == "translation" else database) as session:
        if how == "statement":
            session.execute(sa.text("SET search_path = acme" if database.dialect.name == "postgresql" else "USE acme"))
        handle = shop.ship.options(session=session).enqueue(1)
    sweep(shop)
    database.dispose()
    assert shop.list_job_ids() == {handle.job_id}


def test_session_that_joins_a_transaction_waits_for_that(shop: Shop, database: sa.Engine) -> None:
    for is_committed in (False, True):
        with database.connect() as connection, connection.begin() as outer:
            with Session(connection) as session, session.begin():
                handle = shop.ship.options(session=session).enqueue(1)
            assert shop.list_job_ids() == set()
            if not is_committed:
                outer.rollback()
    shop.app.run(burst=True)
    assert shop.list_job_ids() == {handle.job_id}


def test_batch_cannot_close_inside_the_transaction_that_a_session_joined(shop: Shop, database: sa.Engine) -> None:
    batch = shop.app.batch("b")
    with database.connect() as connection, connection.begin():
        with Session(connection) as session, session.begin():
            handle = shop.ship.options(session=session, batch=batch).enqueue(1)
        for use in (batch.close, handle.result):
            with pytest.raises(InvalidArgument, match="commits"):
                use()
    batch.close()
    shop.app.close()
    shop.app.run(burst=True)
    assert (batch.info().status, handle.result(0)) == ("completed", 1)


def test_scoped_session_with_binds_and_a_pool_of_one(open_shop: Callable[..., Shop], url: sa.URL) -> None:
    engine = sa.create_engine(url, pool_size=1, max_overflow=0, pool_timeout=1)
    shop = open_shop(engine)
    session = scoped_session(sessionmaker(binds={sa.Table("orders", sa.MetaData()): engine}))
    handle = shop.ship.options(session=session).enqueue(1)
    session.commit()
    engine.dispose()
    assert shop.list_job_ids() == {handle.job_id}


def test_missing_table_is_named_and_leaves_the_transaction_usable(shop: Shop, database: sa.Engine) -> None:
    OUTBOX.drop(database)
    with Session(database) as session, session.begin():
        with pytest.raises(ConfigurationError, match=r"no table \S*shampoo_outbox: create"):
            shop.ship.options(session=session).enqueue(1)
        assert session.scalar(sa.select(1)) == 1


def test_what_cannot_work_is_refused(open_shop: Callable[..., Shop], shop: Shop, database: sa.Engine) -> None:
    with database.connect() as connection:
        sessions: dict[str, Any] = {
            "must be a Session": connection,
            "does not write to the database": Session(sa.create_engine("sqlite://")),
            "AUTOCOMMIT": Session(database.execution_options(isolation_level="AUTOCOMMIT")),
        }
        for reason, session in sessions.items():
            with pytest.raises(InvalidArgument, match=reason), closing(session):
                shop.ship.options(session=session).enqueue(1)
    with Session(database) as session, session.begin():
        with pytest.raises(ConfigurationError, match=r"App\(outbox=engine\)"):
            open_shop(None).ship.options(session=session).enqueue(1)
        with pytest.raises(InvalidArgument, match=r"calls\[1\]"):
            shop.ship.options(session=session).enqueue_many([(1,), ()])
        with pytest.raises(InvalidArgument, match="within a year"):
            shop.ship.options(session=session, run_at=datetime.now(UTC) + timedelta(days=400)).enqueue(1)
        with pytest.raises(InvalidArgument, match="belongs to one transaction"):
            shop.app.job(session=session, kind="k")(lambda: None)
    with pytest.raises(ConfigurationError, match="must be an Engine"):
        App(outbox="sqlite://")
    assert (shop.list_job_ids(), read_rows(database)) == (set(), [])


def test_guides_example_creates_its_job(database: sa.Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)

    Base.metadata.create_all(database)
    monkeypatch.setenv("SHAMPOO_URL", f"memory://guide-{database.name}")
    source, _ = find_blocks("docs/how-to/safe-jobs.md", "python", heading="Enqueue in the transaction")
    names: dict[str, Any] = {"__name__": __name__, "engine": database, "Session": Session, "order": Order()}
    exec(source, names)
    with closing(names["app"]):
        assert names["handle"].info().status == "queued"


def test_app_imports_no_database_library() -> None:
    code = "import sys, shampoo_queue; shampoo_queue.App(); assert not {'django', 'sqlalchemy'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
