"""The outbox's tables, and the queries on them."""

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from functools import lru_cache
from itertools import starmap
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.exc import IntegrityError

from shampoo_queue.outbox.table import MAX_NAME_LENGTH, PAGE_ROWS, SMALL_JOB_SIZE, WITHOUT_FLUSH, Row, by_primary_key
from shampoo_queue.storage.protocol import split_chunks

_MYSQL = ("mysql", "mariadb")
_ID = sa.String(36)
_NAME = sa.String(MAX_NAME_LENGTH)
_TIME = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), *_MYSQL)  # in UTC, by the database's clock

metadata = sa.MetaData()
"""The outbox's tables, for `metadata.create_all(engine)` or Alembic's `target_metadata`."""

OUTBOX = sa.Table(
    "shampoo_outbox",
    metadata,
    sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
    sa.Column("job_id", _ID, nullable=False, index=True),
    sa.Column("task", sa.Text(), nullable=False),
    sa.Column("job", sa.Text().with_variant(mysql.LONGTEXT(), *_MYSQL), nullable=False),
    sa.Column("backend", _NAME, nullable=False),
    sa.Column("profile", _NAME, nullable=False),
    sa.Column("project", _NAME, nullable=False),
    sa.Column("queue_id", _ID, nullable=False),
    sa.Column("writer", _ID, nullable=False),
    sa.Column("batch_id", _ID, nullable=False, index=True),
    sa.Column("waits_for", sa.String(16), nullable=False, index=True),
    sa.Column("created_at", _TIME, nullable=False),
    sa.Column("locked_until", _TIME, nullable=False),
    sa.Column("locked_by", _ID, nullable=False, default=""),
    sa.Column("attempts", sa.Integer(), nullable=False, default=0),
    sa.Column("error", sa.Text(), nullable=False, default=""),
    sqlite_autoincrement=True,  # otherwise a new row can get the ID of one that a slow sender has read
)
QUEUES = sa.Table(
    "shampoo_outbox_queue",
    metadata,
    sa.Column("backend", _NAME, primary_key=True),
    sa.Column("profile", _NAME, primary_key=True),
    sa.Column("queue_id", _ID, nullable=False),
)

# By dialect: the time in UTC, plus a whole number of seconds.
CLOCKS = {
    "postgresql": "timezone('UTC', statement_timestamp()) + interval '{} seconds'",
    **dict.fromkeys(_MYSQL, "utc_timestamp(6) + interval {} second"),
    "sqlite": "strftime('%Y-%m-%d %H:%M:%f', 'now', '{} seconds')",
}
# Each server's default, for our own transactions only. At a stricter level, a sender would fail beside another one, or
# wait for the rows of open transactions.
_ISOLATION_LEVELS = {"postgresql": "READ COMMITTED", **dict.fromkeys(_MYSQL, "REPEATABLE READ")}
_COLUMNS: dict[str, Any] = {**OUTBOX.c, "size": sa.func.length(OUTBOX.c.job)}
_COLUMNS["small_job"] = sa.case((_COLUMNS["size"] <= SMALL_JOB_SIZE, OUTBOX.c.job))
_SELECT_JOBS = sa.select(OUTBOX.c.id, OUTBOX.c.job)
_DELETE = OUTBOX.delete()
_DELETE_WITHOUT_FLUSH = _DELETE.where(sa.text(WITHOUT_FLUSH))
_COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "eq": operator.eq,
    "gt": operator.gt,
    "lt": operator.lt,
    "lte": operator.le,
    "in": sa.ColumnOperators.in_,
    "contains": sa.ColumnOperators.contains,
}


class SqlTable:
    """The `Table` in a schema, on a connection that it leaves as it was. A session may be in a tenant's schema."""

    is_primary = True

    def __init__(self, connection: sa.Connection, schema: str | None) -> None:
        self.name = f"database {connection.engine.url.database}"
        self._connection = connection
        self._dialect = connection.dialect.name
        self._schema = schema

    def now(self, offset: timedelta = timedelta()) -> Any:
        return _build_clock(self._dialect, int(offset.total_seconds()))

    def exists(self) -> bool:
        with self._connection.begin():
            return not self.list_missing()

    def list_missing(self) -> list[str]:
        """Return the names of the tables that have not been created. This never aborts the open transaction."""
        inspector = sa.inspect(self._connection)
        missing = [name for name in metadata.tables if not inspector.has_table(name, self._schema)]
        return [f"{self._schema}.{name}" if self._schema else name for name in missing]

    def read(self, count: int, **where: Any) -> list[Row]:
        return [Row(*row) for row in self._read(*_restrict(_build_select(self.now(), count), where))]

    def read_jobs(self, **where: Any) -> dict[int, str]:
        return dict(self._read(*_restrict(_SELECT_JOBS, where)))

    def add(self, columns: Sequence[Mapping[str, Any]]) -> None:
        with self._transaction():
            self.insert(columns)

    def update(self, values: Mapping[str, Any], **where: Any) -> int:
        return self._write(*_restrict(OUTBOX.update().values(**values), where))

    def delete(self, *, is_durable: bool = True, **where: Any) -> int:
        statement = _DELETE if is_durable or self._dialect != "postgresql" else _DELETE_WITHOUT_FLUSH
        return self._write(*_restrict(statement, where))

    def read_queue_id(self, backend: str, profile: str) -> str | None:
        rows = self._read(sa.select(QUEUES.c.queue_id).filter_by(backend=backend, profile=profile))
        return str(rows[0].queue_id) if rows else None

    def record_queue_id(self, backend: str, profile: str, queue_id: str, *, replace: bool) -> None:
        with suppress(IntegrityError):
            self._write(QUEUES.insert().values(backend=backend, profile=profile, queue_id=queue_id))
        if replace:
            self._write(QUEUES.update().filter_by(backend=backend, profile=profile).values(queue_id=queue_id))

    def insert(self, columns: Sequence[Mapping[str, Any]]) -> None:
        """Write rows in the connection's open transaction."""
        for chunk in split_chunks(columns, lambda each: len(each["job"]), PAGE_ROWS):
            self._execute(_build_insert(self.now()), chunk)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run one statement. On SQLite, a longer transaction that has read can block writers, or fail to write."""
        if level := _ISOLATION_LEVELS.get(self._dialect):
            # Set the level through the driver, because it must come before the queries of any `begin` listener.
            with closing(self._connection.connection.cursor()) as cursor:
                cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        with self._connection.begin():
            yield

    def _execute(self, statement: sa.Executable, parameters: Any = None) -> Any:
        options = {"schema_translate_map": {None: self._schema}}
        return self._connection.execute(statement, parameters, execution_options=options)

    def _read(self, query: sa.Executable, parameters: Any = None) -> list[Any]:
        with self._transaction():
            return list(self._execute(query, parameters))

    def _write(self, statement: sa.Executable, parameters: Any = None) -> int:
        is_mysql = self._dialect in _MYSQL
        with self._transaction(), by_primary_key(is_mysql, self._connection.exec_driver_sql, parameters or {}):
            count: int = self._execute(statement, parameters).rowcount
        return count


# Building a statement and its cache key costs SQLAlchemy more than running it, so each is built once.
@lru_cache
def _build_clock(dialect: str, seconds: int) -> Any:
    return sa.literal_column(CLOCKS[dialect].format(seconds), _TIME)


@lru_cache
def _build_insert(now: Any) -> Any:
    return OUTBOX.insert().values(created_at=now, locked_until=now)


@lru_cache
def _build_select(now: Any, count: int) -> Any:
    columns = [_COLUMNS[name] for name in Row._fields if name in _COLUMNS]
    return sa.select(*columns, now).order_by(OUTBOX.c.id).limit(count)


def _restrict(statement: Any, where: Mapping[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return a statement with the conditions, and its parameters. A suffix keeps their names from being a column's."""
    where = dict(starmap(_simplify, where.items()))
    shape = tuple((key, value if isinstance(value, sa.ColumnElement) else None) for key, value in where.items())
    return _build_where(statement, shape), {key: where[key] for key, clock in shape if clock is None}


def _simplify(key: str, value: Any) -> tuple[str, Any]:
    """SQLAlchemy rewrites a statement with `IN` at each execution, so compare with a single value directly."""
    name, _, suffix = key.partition("__")
    if suffix == "in" and len(value) == 1:
        return f"{name}__eq", value[0]
    return f"{name}__{suffix or 'eq'}", value


@lru_cache
def _build_where(statement: Any, shape: tuple[tuple[str, Any], ...]) -> Any:
    for key, clock in shape:
        name, _, suffix = key.partition("__")
        statement = statement.where(_COMPARISONS[suffix](_COLUMNS[name], sa.bindparam(key) if clock is None else clock))
    return statement
