"""The database of `App(outbox=engine)`."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import sqlalchemy as sa
from sqlalchemy.util import greenlet_spawn

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.outbox.table import Table
from shampoo_queue.sqlalchemy.tables import CLOCKS, SqlTable
from shampoo_queue.util.safe_logger import SafeLogger


class SqlStore:
    """The `Store` of an engine.

    Raises:
        ConfigurationError: It is no engine, or that of an unsupported database.
    """

    log = SafeLogger("shampoo_queue")

    def __init__(self, engine: Any) -> None:
        self.engine = getattr(engine, "sync_engine", engine)
        if not isinstance(self.engine, sa.Engine):
            raise ConfigurationError(f"outbox must be an Engine or an AsyncEngine, not {type(engine).__name__}")
        if self.engine.dialect.name not in CLOCKS:
            raise ConfigurationError(f"outbox needs PostgreSQL, MySQL, MariaDB or SQLite, not {engine.dialect.name}")

    @property
    def schema(self) -> str | None:
        """Where a new connection of the engine has its tables. The engine must have connected before."""
        translated: str | None = (self.engine.get_execution_options().get("schema_translate_map") or {}).get(None)
        if self.engine.dialect.name == "sqlite":
            return translated
        return translated or self.engine.dialect.default_schema_name

    def is_same_database(self, bind: sa.Engine | sa.Connection) -> bool:
        """Return whether an engine reaches this database, perhaps with another driver or user."""
        engines = (bind.engine, self.engine)
        if bind.engine.pool is self.engine.pool:
            return True
        first, second = ((each.dialect.name, each.url.host, each.url.port, each.url.database) for each in engines)
        return first == second and self.engine.url.database not in (None, "", ":memory:")

    @contextmanager
    def open(self, engine: sa.Engine) -> Iterator[SqlTable]:
        """Yield the table on a connection of its own."""
        with engine.connect() as connection:
            # At a stricter level, a sender would miss new rows, fail beside another, or lock the gaps between rows.
            if engine.dialect.name != "sqlite":
                connection.execution_options(isolation_level="AUTOCOMMIT")
            yield SqlTable(connection, self.schema)

    def run[T](self, work: Callable[[Sequence[Table]], T]) -> T:
        # Use a new pool. The application's connections may belong to its event loop, or still be in a tenant's schema.
        engine = sa.Engine(self.engine.pool.recreate(), self.engine.dialect, self.engine.url, hide_parameters=True)

        def run_and_close() -> T:
            try:
                with self.open(engine) as table:
                    return work([table])
            finally:
                engine.dispose()

        if engine.dialect.is_async:
            return asyncio.run(greenlet_spawn(run_and_close))
        return run_and_close()

    def alert(self, problem: str) -> None:
        self.log.error("%s", problem)
