"""One way to use transactions with either adapter, on any database."""

import asyncio
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest.mock import patch

import sqlalchemy as sa
from django.db import connections, transaction
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from shampoo_queue import App
from shampoo_queue.outbox.outbox import Outbox
from tests.support.databases import ROLE, run_databases
from tests.support.postgres import run_pgbouncer
from tests.support.servers import HOST

DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mariadb": "pymysql"}
POOL_SIZE = 4  # of PgBouncer


class Rollback(Exception):
    """Rolls back the innermost transaction or savepoint, and ends there."""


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

    def sweep(self) -> None:
        (outbox,) = self.app.connection.outboxes.list_outboxes()
        with outbox.serving([], burst=True):
            pass


@dataclass
class Transaction:
    """An open transaction. `follow` gives a job function that enqueues in it."""

    follow: Callable[[Any], Any]
    execute: Callable[[str], object]
    begin_nested: Callable[[], AbstractContextManager[Any]]
    close_batch: Callable[[Any], object] = lambda batch: batch.close()

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        with suppress(Rollback), self.begin_nested():
            yield


class Database:
    """An application's database.

    Args:
        direct: An engine with which the test looks at it.
        engine: The application's, or None for Django's default database.
    """

    def __init__(self, direct: sa.Engine, engine: sa.Engine | AsyncEngine | None) -> None:
        self.direct = direct
        self.engine = engine
        self.vendor = direct.dialect.name

    @contextmanager
    def begin(self) -> Iterator[Transaction]:
        if self.engine is None:
            opening = _begin_in_django()
        elif isinstance(self.engine, AsyncEngine):
            opening = _begin_in_async_session(self.engine)
        else:
            opening = _begin_in_session(self.engine)
        with suppress(Rollback), opening as opened:
            yield opened

    @contextmanager
    def commit_without_sending(self) -> Iterator[Transaction]:
        with patch.object(Outbox, "send_committed", return_value=False), self.begin() as opened:
            yield opened

    @cached_property
    def _table(self) -> sa.Table:
        return sa.Table("shampoo_outbox", sa.MetaData(), autoload_with=self.direct)

    def read_rows(self) -> list[Any]:
        with self.direct.connect() as connection:
            return list(connection.execute(self._table.select().order_by(self._table.c.id)))

    def change_row(self, row: Any, **values: Any) -> None:
        with self.direct.begin() as connection:
            connection.execute(self._table.update().filter_by(id=row.id).values(values))

    def pass_time(self, **duration: float) -> None:
        delta = timedelta(**duration)
        for row in self.read_rows():
            self.change_row(row, created_at=row.created_at - delta, locked_until=row.locked_until - delta)


@contextmanager
def run_database(vendor: str, folder: Path) -> Iterator[sa.URL]:
    """Yield the URL of an empty database."""
    driver = f"{vendor}+{DRIVERS[vendor]}"
    if vendor == "sqlite":
        yield sa.URL.create(driver, database=str(folder / "shop"))
        return
    with run_databases(vendor, "shop") as port:
        yield sa.URL.create(driver, ROLE, host=HOST, port=port, database="shop")


@contextmanager
def behind_pgbouncer(url: sa.URL) -> Iterator[sa.URL]:
    """Yield the URL of a small transaction pooler, which gives each transaction another server connection if it can."""
    assert url.port
    with run_pgbouncer(url.port, ROLE, f"default_pool_size = {POOL_SIZE}", "server_round_robin = 1") as port:
        yield url.set(port=port)


def create_pooler_engine(url: sa.URL, driver: str) -> sa.Engine | AsyncEngine:
    """Return an engine with the settings that its driver needs behind a transaction pooler."""
    if driver == "psycopg":
        return sa.create_engine(url, connect_args={"prepare_threshold": None})
    arguments = {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: f"s{uuid.uuid4().hex}",
    }
    return create_async_engine(url.set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool, connect_args=arguments)


@contextmanager
def _begin_in_django() -> Iterator[Transaction]:
    def execute(sql: str) -> None:
        with connections["default"].cursor() as cursor:
            cursor.execute(sql)

    with closing(connections["default"]), transaction.atomic():
        yield Transaction(lambda job: job, execute, transaction.atomic)


@contextmanager
def _begin_in_session(engine: sa.Engine) -> Iterator[Transaction]:
    with Session(engine) as session, session.begin():
        yield Transaction(
            lambda job: job.options(session=session), lambda sql: session.execute(sa.text(sql)), session.begin_nested
        )


@contextmanager
def _begin_in_async_session(engine: AsyncEngine) -> Iterator[Transaction]:
    with asyncio.Runner() as runner, ExitStack() as stack:

        def run(coroutine: Any) -> Any:
            return runner.run(coroutine, context=copy_context())

        @contextmanager
        def enter(manager: Any) -> Iterator[Any]:
            entered = run(manager.__aenter__())
            try:
                yield entered
            except BaseException as error:
                run(manager.__aexit__(type(error), error, error.__traceback__))
                raise
            run(manager.__aexit__(None, None, None))

        session = stack.enter_context(enter(AsyncSession(engine)))
        stack.enter_context(enter(session.begin()))
        yield Transaction(
            lambda job: _Awaiting(job.options(session=session), run),
            lambda sql: run(session.execute(sa.text(sql))),
            lambda: enter(session.begin_nested()),
            lambda batch: run(batch.aclose()),
        )


@dataclass
class _Awaiting:
    """A job function whose blocking methods await their twins."""

    job: Any
    run: Callable[[Any], Any]

    def options(self, **options: Any) -> _Awaiting:
        return _Awaiting(self.job.options(**options), self.run)

    def enqueue(self, *arguments: Any) -> Any:
        return self.run(self.job.aenqueue(*arguments))

    def enqueue_many(self, calls: Any) -> Any:
        return self.run(self.job.aenqueue_many(calls))
