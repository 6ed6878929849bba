"""The outbox's tables, and the queries on them."""

import operator
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.exc import IntegrityError

from shampoo_queue.outbox.table import MAX_NAME_LENGTH, PAGE_ROWS, Row, by_primary_key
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
_COLUMNS: dict[str, Any] = {**OUTBOX.c, "size": sa.func.length(OUTBOX.c.job)}
_COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "": operator.eq,
    "gt": operator.gt,
    "lt": operator.lt,
    "lte": operator.le,
    "in": sa.ColumnOperators.in_,
    "contains": sa.ColumnOperators.contains,
}


class SqlTable:
    """The `Table` in a schema, on one connection. It names the schema, because a session may be in a tenant's."""

    def __init__(self, connection: sa.Connection, schema: str | None) -> None:
        self.name = f"database {connection.engine.url.database}"
        self._connection = connection
        self._schema = schema

    def now(self, offset: timedelta = timedelta()) -> Any:
        return sa.literal_column(CLOCKS[self._connection.dialect.name].format(int(offset.total_seconds())), _TIME)

    def exists(self) -> bool:
        return not self.list_missing()

    def list_missing(self) -> list[str]:
        """Return the names of the tables that have not been created. This never aborts a transaction."""
        inspector = sa.inspect(self._connection)
        missing = [name for name in metadata.tables if not inspector.has_table(name, self._schema)]
        return [f"{self._schema}.{name}" if self._schema else name for name in missing]

    def read(self, count: int, **where: Any) -> list[Row]:
        columns = [_COLUMNS[name] for name in Row._fields if name in _COLUMNS]
        query = sa.select(*columns, self.now()).where(*_compare(where)).order_by(OUTBOX.c.id).limit(count)
        return [Row(*row) for row in self._read(query)]

    def read_jobs(self, **where: Any) -> dict[int, str]:
        return dict(self._read(sa.select(OUTBOX.c.id, OUTBOX.c.job).where(*_compare(where))))

    def add(self, columns: Sequence[Mapping[str, Any]]) -> None:
        self.insert(columns)
        self._connection.commit()

    def update(self, values: Mapping[str, Any], **where: Any) -> int:
        return self._write(OUTBOX.update().where(*_compare(where)).values(**values), **where)

    def delete(self, **where: Any) -> int:
        return self._write(OUTBOX.delete().where(*_compare(where)), **where)

    def read_queue_id(self, backend: str, profile: str) -> str | None:
        rows = self._read(sa.select(QUEUES.c.queue_id).filter_by(backend=backend, profile=profile))
        return str(rows[0].queue_id) if rows else None

    def record_queue_id(self, backend: str, profile: str, queue_id: str, *, replace: bool) -> None:
        with suppress(IntegrityError):
            self._write(QUEUES.insert().values(backend=backend, profile=profile, queue_id=queue_id))
        self._connection.rollback()
        if replace:
            self._write(QUEUES.update().filter_by(backend=backend, profile=profile).values(queue_id=queue_id))

    def insert(self, columns: Sequence[Mapping[str, Any]]) -> None:
        """Write rows in the connection's open transaction."""
        statement = OUTBOX.insert().values(created_at=self.now(), locked_until=self.now())
        for chunk in split_chunks(columns, lambda each: len(each["job"]), PAGE_ROWS):
            self._execute(statement, chunk)

    def _execute(self, statement: sa.Executable, parameters: Any = None) -> Any:
        options = {"schema_translate_map": {None: self._schema}}
        return self._connection.execute(statement, parameters, execution_options=options)

    def _read(self, query: sa.Executable) -> list[Any]:
        rows = list(self._execute(query))
        self._connection.commit()  # on SQLite, a transaction that has read can block writers, or fail to write
        return rows

    def _write(self, statement: sa.Executable, **where: Any) -> int:
        with by_primary_key(self._connection.dialect.name in _MYSQL, self._connection.exec_driver_sql, where):
            count: int = self._execute(statement).rowcount
        self._connection.commit()
        return count


def _compare(where: Mapping[str, Any]) -> list[Any]:
    conditions = []
    for key, value in where.items():
        name, _, suffix = key.partition("__")
        conditions.append(_COMPARISONS[suffix](_COLUMNS[name], value))
    return conditions
