"""What only SQLAlchemy's adapter does, on SQLite, PostgreSQL and MariaDB."""

import asyncio
import gc
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from threading import Barrier
from typing import Any
from unittest.mock import patch

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from scripts.generate import ROOT
from shampoo_queue import App
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.sqlalchemy import metadata
from shampoo_queue.sqlalchemy.store import SqlStore
from shampoo_queue.sqlalchemy.tables import OUTBOX
from tests.outbox.helpers import POOL_SIZE, Database, Shop, behind_pgbouncer, create_pooler_engine, run_database
from tests.project.docs.pages import find_blocks
from tests.support.cli import Cli
from tests.support.databases import VENDORS
from tests.support.queue import Queue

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


@pytest.fixture(scope="module", params=VENDORS)
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[sa.URL]:
    with run_database(request.param, tmp_path_factory.mktemp("database")) as url:
        yield url


@pytest.fixture
def shop_engine(url: sa.URL) -> Iterator[sa.Engine]:
    shop_engine = sa.create_engine(url)
    metadata.create_all(shop_engine)
    yield shop_engine
    metadata.drop_all(shop_engine)
    shop_engine.dispose()


@pytest.fixture
def database(shop_engine: sa.Engine) -> Database:
    return Database(shop_engine, shop_engine)


@pytest.fixture
def create_engine(url: sa.URL) -> Iterator[Callable[..., sa.Engine]]:
    """Gives further engines of the database."""

    def create(**options: Any) -> sa.Engine:
        engine = sa.create_engine(url, **options)
        stack.callback(engine.dispose)
        return engine

    with ExitStack() as stack:
        yield create


@pytest.fixture
def _on_postgresql(url: sa.URL) -> None:
    if url.get_backend_name() != "postgresql":
        pytest.skip("only PostgreSQL has a search path")


@contextmanager
def commit_without_sending(engine: sa.Engine) -> Iterator[Session]:
    with patch.object(Outbox, "send_committed", return_value=False), Session(engine) as session, session.begin():
        yield session


def create_async_twin(url: sa.URL, **options: Any) -> Any:
    vendor = url.get_backend_name()
    return create_async_engine(url.set(drivername=f"{vendor}+{ASYNC_DRIVERS[vendor]}"), **options)


def run_at_connect(engine: sa.Engine, sql: str) -> None:
    @sa.event.listens_for(engine, "connect")
    def run(connection: Any, _record: object) -> None:
        with closing(connection.cursor()) as cursor:
            cursor.execute(sql)
        connection.commit()


def test_async_session_sends_after_its_commit_and_a_worker_sends_the_rest(
    open_shop: Callable[..., Shop], url: sa.URL, database: Database
) -> None:
    engine = create_async_twin(url, pool_size=1, max_overflow=0)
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
    assert database.read_rows() == []
    assert [handle.result(0) for handle in handles] == [1, 2, 3]


@pytest.mark.integration
@pytest.mark.parametrize("killed_after", ["commit", "send"])
def test_job_runs_once_after_a_kill(shop: Shop, shop_engine: sa.Engine, database: Database, killed_after: str) -> None:
    source = MODULE.format(url=str(shop_engine.url), options=shop.options)
    killed = subprocess.run([sys.executable, "-c", source, killed_after], cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert (killed.returncode, len(database.read_rows())) == (-signal.SIGKILL, 1)
    completed = shop.app.run(burst=True).completed
    database.pass_time(minutes=1)
    completed += shop.app.run(burst=True).completed
    assert (completed, database.read_rows()) == (1, [])
    assert shop.app.handle(killed.stdout.strip()).result(0) == 7


@pytest.mark.parametrize("is_first_committed", [False, True])
def test_batch_closes_only_after_each_session_that_fills_it(
    shop: Shop, shop_engine: sa.Engine, is_first_committed: bool
) -> None:
    with shop.app.testing(), Session(shop_engine) as first, Session(shop_engine) as second:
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


def test_batch_that_was_filled_in_no_transaction_closes_without_the_database(
    open_shop: Callable[..., Shop], tmp_path: Path
) -> None:
    shop = open_shop(sa.create_engine(f"sqlite:///{tmp_path}/missing/shop"))
    assert shop.app.batch("b").close().status == "completed"


def test_session_overrides_an_earlier_on_commit(shop: Shop, shop_engine: sa.Engine) -> None:
    with Session(shop_engine) as session:
        shop.ship.options(on_commit=False).options(session=session).enqueue(1)
    assert shop.list_job_ids() == set()


@pytest.mark.costly
def test_command_lists_discards_and_adopts(
    shop: Shop,
    shop_engine: sa.Engine,
    database: Database,
    queue: Queue,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
) -> None:
    with Session(shop_engine) as session, session.begin():
        ship = shop.ship.options(session=session)
        denied = ship.options(project="other").enqueue("s3cret")
        sent = ship.enqueue(2)
    assert shop.list_job_ids() == {sent.job_id}
    name = f"shop_{tmp_path.name}"
    (tmp_path / f"{name}.py").write_text(MODULE.format(url=str(shop_engine.url), options=shop.options))
    with patch.object(sys, "path", [str(tmp_path), *sys.path]):
        listed = Cli(queue).run("outbox", f"{name}:app").out.decode()
        assert (json.loads(listed)["job_id"], json.loads(listed)["error"][:6]) == (denied.job_id, "Denied")
        Cli(queue).done("outbox", f"{name}:app", "--discard", denied.job_id)
        assert Cli(queue).done("outbox", f"{name}:app", "--adopt")["rows"] == 0
        sys.modules.pop(name).app.close()
    assert database.read_rows() == []
    assert "s3cret" not in caplog.text + listed


@pytest.mark.parametrize("how", ["statement", "translation"])
def test_row_of_a_tenants_session_goes_where_the_sweeps_read(shop: Shop, shop_engine: sa.Engine, how: str) -> None:
    if shop_engine.dialect.name == "sqlite":
        pytest.skip("SQLite has no schemas")
    tenant = shop_engine.execution_options(schema_translate_map={None: "acme"})
    with tenant.begin() as connection:
        connection.exec_driver_sql("CREATE SCHEMA IF NOT EXISTS acme")
        metadata.create_all(connection)
    with commit_without_sending(tenant if how == "translation" else shop_engine) as session:
        if how == "statement":
            session.execute(
                sa.text("SET search_path = acme" if shop_engine.dialect.name == "postgresql" else "USE acme")
            )
        handle = shop.ship.options(session=session).enqueue(1)
    shop.sweep()
    shop_engine.dispose()
    assert shop.list_job_ids() == {handle.job_id}


def test_session_that_joins_a_transaction_waits_for_that(shop: Shop, shop_engine: sa.Engine) -> None:
    for is_committed in (False, True):
        with shop_engine.connect() as connection, connection.begin() as outer:
            with Session(connection) as session, session.begin():
                handle = shop.ship.options(session=session).enqueue(1)
            assert shop.list_job_ids() == set()
            if not is_committed:
                outer.rollback()
    shop.app.run(burst=True)
    assert shop.list_job_ids() == {handle.job_id}


@pytest.mark.costly
def test_batch_cannot_close_inside_the_transaction_that_a_session_joined(shop: Shop, shop_engine: sa.Engine) -> None:
    batch = shop.app.batch("b")
    with shop_engine.connect() as connection, connection.begin():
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


def test_session_on_a_connection_sends_without_a_second_one(
    open_shop: Callable[..., Shop], create_engine: Callable[..., sa.Engine]
) -> None:
    engine = create_engine(pool_size=1, max_overflow=0, pool_timeout=1)
    shop = open_shop(engine)
    with engine.connect() as connection, Session(connection) as session:
        handle = shop.ship.options(session=session).enqueue(1)
        session.commit()
        assert (shop.list_job_ids(), connection.in_transaction()) == ({handle.job_id}, False)


def test_strict_connections_keep_their_settings_and_send_side_by_side(
    open_shop: Callable[..., Shop], create_engine: Callable[..., sa.Engine], database: Database
) -> None:
    if database.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    engine = create_engine(pool_size=5, max_overflow=0)
    if database.vendor == "postgresql":
        run_at_connect(engine, "SET default_transaction_isolation = serializable")
        query = "SELECT current_setting('transaction_isolation'), current_setting('synchronous_commit')"
    else:
        run_at_connect(engine, "SET tx_isolation = 'SERIALIZABLE', sql_safe_updates = 1")
        query = "SELECT lower(@@tx_isolation), IF(@@sql_safe_updates, 'on', 'off')"
    shop = open_shop(engine)

    def request(order: int) -> None:
        with Session(engine) as session, session.begin():
            assert tuple(session.execute(sa.text(query)).one()) == ("serializable", "on")
            shop.ship.options(session=session).enqueue_many([(order,), (order,)])

    with ThreadPoolExecutor(4) as threads, Session(engine) as slow:
        shop.ship.options(session=slow).enqueue(0)
        list(threads.map(request, range(40), timeout=60))
        shop.sweep()
        slow.rollback()
    assert (len(shop.list_job_ids()), database.read_rows()) == (80, [])


@pytest.mark.parametrize("is_async", [False, True])
def test_job_is_sent_at_the_commit_despite_a_begin_listener(
    open_shop: Callable[..., Shop], create_engine: Callable[..., sa.Engine], database: Database, is_async: bool
) -> None:
    create = partial(create_async_twin, database.direct.url) if is_async else create_engine
    engine = create(isolation_level="SERIALIZABLE", poolclass=sa.NullPool)
    query = sa.select(OUTBOX.c.id)
    sa.event.listen(getattr(engine, "sync_engine", engine), "begin", lambda connection: connection.execute(query).all())
    shop = open_shop(engine)
    with Database(database.direct, engine).begin() as transaction:
        handle = transaction.follow(shop.ship).enqueue(1)
    assert (shop.list_job_ids(), database.read_rows()) == ({handle.job_id}, [])


@pytest.mark.usefixtures("_on_postgresql")
@pytest.mark.parametrize("session_sets", ["nothing", "search_path = tenant", "ROLE tenant"])
@pytest.mark.parametrize("path_from", ["option", "listener"])
def test_tables_are_where_the_search_path_of_a_new_connection_finds_them(
    open_shop: Callable[..., Shop],
    create_engine: Callable[..., sa.Engine],
    shop_engine: sa.Engine,
    path_from: str,
    session_sets: str,
) -> None:
    with shop_engine.begin() as connection:
        for schema in ("empty", "shared", "tenant"):
            connection.exec_driver_sql(f"DROP SCHEMA IF EXISTS {schema} CASCADE; CREATE SCHEMA {schema}")
        connection.exec_driver_sql("DROP ROLE IF EXISTS tenant; CREATE ROLE tenant SUPERUSER")
        for schema in ("shared", "tenant"):
            metadata.create_all(connection.execution_options(schema_translate_map={None: schema}))
    path = '"$user",empty,shared,public'
    ours = create_engine(connect_args={"options": f"-c search_path={path}"} if path_from == "option" else {})
    if path_from == "listener":
        run_at_connect(ours, f"SET search_path = {path}")
    shop = open_shop(ours)
    with commit_without_sending(ours) as session:
        if session_sets != "nothing":
            session.execute(sa.text(f"SET {session_sets}"))
        handle = shop.ship.options(session=session).enqueue(1)
    with shop_engine.connect() as connection:
        assert connection.scalar(sa.text("SELECT job_id FROM shared.shampoo_outbox")) == handle.job_id
    open_shop(ours).sweep()
    assert shop.list_job_ids() == {handle.job_id}
    with shop_engine.begin() as connection:
        connection.exec_driver_sql("DROP SCHEMA shared, tenant CASCADE")


@pytest.mark.usefixtures("_on_postgresql")
def test_tenants_that_fill_a_pooler_need_no_further_connection(
    open_shop: Callable[..., Shop], shop_engine: sa.Engine
) -> None:
    all_begun = Barrier(POOL_SIZE)

    def request(order: int) -> None:
        with Session(pooled) as session, session.begin():
            session.execute(sa.text("SET LOCAL search_path = acme"))
            all_begun.wait(60)
            shop.ship.options(session=session).enqueue(order)

    with shop_engine.begin() as connection:
        connection.exec_driver_sql("DROP SCHEMA IF EXISTS acme CASCADE")
    with ThreadPoolExecutor(POOL_SIZE) as threads, behind_pgbouncer(shop_engine.url) as url:
        pooled: Any = create_pooler_engine(url, "psycopg")
        shop = open_shop(pooled)
        list(threads.map(request, range(POOL_SIZE), timeout=60))
        pooled.dispose()
    assert len(shop.list_job_ids()) == POOL_SIZE


def test_worker_reports_that_it_finds_no_tables(
    shop: Shop, shop_engine: sa.Engine, caplog: pytest.LogCaptureFixture
) -> None:
    OUTBOX.drop(shop_engine)
    shop.app.run(burst=True)
    assert "finds no outbox: create the tables" in caplog.text


@pytest.mark.parametrize("is_testing", [False, True])
@pytest.mark.parametrize(
    "ending", ["close", "close in a savepoint", "abandon", "rollback", "outer rollback", "error", "failed flush"]
)
def test_session_reports_the_jobs_that_it_drops_unasked(
    shop: Shop, shop_engine: sa.Engine, caplog: pytest.LogCaptureFixture, ending: str, is_testing: bool
) -> None:
    class Base(DeclarativeBase): ...

    class Missing(Base):
        __tablename__ = "missing"
        id: Mapped[int] = mapped_column(primary_key=True)

    def request() -> None:
        session = Session(shop_engine)
        session.commit()
        ship = shop.ship.options(session=session)
        ship.enqueue("s3cret")
        if ending in ("close in a savepoint", "outer rollback"):
            session.begin_nested()
        ship.enqueue_many([(2,), (3,)])
        if ending == "abandon":
            return
        with suppress(KeyError), session:
            if ending == "error":
                raise KeyError
            if ending == "rollback":
                session.rollback()
            elif ending == "outer rollback":
                session.get_transaction().rollback()  # type: ignore[union-attr]
            elif ending == "failed flush":
                session.add(Missing())
                with suppress(sa.exc.DBAPIError):
                    session.flush()

    with shop.app.testing() if is_testing else ExitStack():
        request()
        gc.collect()
        assert shop.list_job_ids() == set()
    errors = [record.getMessage()[:38] for record in caplog.records if record.levelname == "ERROR"]
    assert errors == ["dropped ship and 2 more, because the s"] * ending.startswith(("close", "abandon"))


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("closes_itself", [False, True])
def test_async_session_reports_dropped_jobs_unless_it_ends_with_an_error(
    open_shop: Callable[..., Shop], url: sa.URL, caplog: pytest.LogCaptureFixture, fails: bool, closes_itself: bool
) -> None:
    engine = create_async_twin(url, poolclass=sa.NullPool)
    shop = open_shop(engine)

    async def request() -> None:
        async with AsyncSession(engine) as session:
            try:
                await shop.ship.options(session=session).aenqueue(1)
                if fails:
                    raise KeyError
            finally:
                if closes_itself:
                    await session.close()

    with suppress(KeyError):
        asyncio.run(request())
    assert ("dropped ship, because" in caplog.text) is not fails


@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
def test_closed_session_drops_no_job_that_stays_in_the_transaction_it_joined(
    shop: Shop, shop_engine: sa.Engine, caplog: pytest.LogCaptureFixture, mode: Any
) -> None:
    with shop_engine.begin() as connection:
        connection.execute(OUTBOX.delete())  # so that SQLite has begun
        with Session(connection, join_transaction_mode=mode) as session:
            shop.ship.options(session=session).enqueue(1)
    shop.sweep()
    assert (len(shop.list_job_ids()), "dropped ship" in caplog.text) == (
        mode == "rollback_only",
        mode != "rollback_only",
    )


def test_sqlites_own_autocommit_is_refused(
    shop: Shop, database: Database, url: sa.URL, create_engine: Callable[..., sa.Engine]
) -> None:
    if database.vendor != "sqlite":
        pytest.skip("only SQLite has this setting")

    async def request() -> None:
        engine = create_async_twin(url, poolclass=sa.NullPool, connect_args={"autocommit": True})
        async with AsyncSession(engine) as session:
            await shop.ship.options(session=session).aenqueue(1)

    with pytest.raises(InvalidArgument, match="autocommit=True"):
        asyncio.run(request())
    with (
        Session(create_engine(connect_args={"autocommit": True})) as session,
        pytest.raises(InvalidArgument, match="autocommit=True"),
    ):
        shop.ship.options(session=session).enqueue(1)
    with Session(create_engine(connect_args={"autocommit": False})) as session, session.begin():
        handle = shop.ship.options(session=session).enqueue(1)
    assert (shop.list_job_ids(), database.read_rows()) == ({handle.job_id}, [])


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("/shop?host=a", "/shop?host=b", False),
        ("a/shop?port=1", "a/shop?port=2", False),
        ("a/shop", "a/shop?host=b", False),
        ("/shop?host=a:1&host=b:1", "/shop?host=a:1&host=c:1", False),
        ("a:1/shop", "/shop?host=a&port=1&sslmode=require", True),
    ],
)
def test_servers_are_told_apart_by_the_query_too(first: str, second: str, is_same: bool) -> None:
    ours, theirs = (sa.create_engine(f"postgresql+psycopg://{address}") for address in (first, second))
    assert SqlStore(ours).is_same_database(theirs) is is_same


def test_missing_table_is_named_and_leaves_the_transaction_usable(shop: Shop, shop_engine: sa.Engine) -> None:
    OUTBOX.drop(shop_engine)
    with Session(shop_engine) as session, session.begin():
        with pytest.raises(ConfigurationError, match=r"no table \S*shampoo_outbox: create"):
            shop.ship.options(session=session).enqueue(1)
        assert session.scalar(sa.select(1)) == 1


def test_what_cannot_work_is_refused(
    open_shop: Callable[..., Shop], shop: Shop, shop_engine: sa.Engine, database: Database
) -> None:
    with shop_engine.connect() as connection:
        sessions: dict[str, Any] = {
            "must be a Session": connection,
            "does not write to the database": Session(sa.create_engine("sqlite://")),
            "AUTOCOMMIT": Session(shop_engine.execution_options(isolation_level="AUTOCOMMIT")),
        }
        for reason, session in sessions.items():
            with pytest.raises(InvalidArgument, match=reason), closing(session):
                shop.ship.options(session=session).enqueue(1)
    with Session(shop_engine) as session, session.begin():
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
    assert (shop.list_job_ids(), database.read_rows()) == (set(), [])


def test_guides_example_creates_its_job(shop_engine: sa.Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)

    Base.metadata.create_all(shop_engine)
    monkeypatch.setenv("SHAMPOO_URL", f"memory://guide-{shop_engine.name}")
    (source,) = find_blocks("docs/how-to/transactions.md", "python", heading="Enqueue with SQLAlchemy")
    names: dict[str, Any] = {"__name__": __name__, "engine": shop_engine, "Session": Session, "order": Order()}
    exec(source, names)
    with closing(names["app"]):
        assert names["handle"].info().status == "queued"


@pytest.mark.costly
def test_app_imports_no_database_library() -> None:
    code = "import sys, shampoo_queue; shampoo_queue.App(); assert not {'django', 'sqlalchemy'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
