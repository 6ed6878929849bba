"""The database of `App(outbox=engine)`."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.util import greenlet_spawn

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.outbox.table import FIND_SCHEMA, Table
from shampoo_queue.sqlalchemy.tables import CLOCKS, SqlTable
from shampoo_queue.util.safe_logger import SafeLogger

# What names a server or its database in the query of a URL, where it overrides the URL's other parts.
ADDRESS_PARAMETERS = ("host", "hostaddr", "port", "unix_socket", "unix_sock", "service", "dbname", "database")


class SqlStore:
    """The `Store` of an engine.

    Raises:
        ConfigurationError: It is no engine, or that of an unsupported database.
    """

    log = SafeLogger("shampoo_queue")
    needs_tables = True

    def __init__(self, engine: Any) -> None:
        self.engine = getattr(engine, "sync_engine", engine)
        if not isinstance(self.engine, sa.Engine):
            raise ConfigurationError(f"outbox must be an Engine or an AsyncEngine, not {type(engine).__name__}")
        if self.engine.dialect.name not in CLOCKS:
            raise ConfigurationError(f"outbox needs PostgreSQL, MySQL, MariaDB or SQLite, not {engine.dialect.name}")
        self.schema: str | None = None  # where the tables were last found
        self.has_tables = False  # whether a session has found them

    def is_same_database(self, bind: sa.Engine | sa.Connection) -> bool:
        """Return whether an engine reaches this database, perhaps with another driver or user."""
        if bind.engine.pool is self.engine.pool:
            return True
        return _locate(bind.engine) == _locate(self.engine) and self.engine.url.database not in (None, "", ":memory:")

    def find_schema(self, connection: sa.Connection, *, is_new: bool = False) -> bool:
        """Set `schema` to where a new connection finds the tables. Return False if only a new one can tell.

        A session's own connection can nearly always tell. Behind a full pooler, it would wait for a new one in vain.
        """
        dialect = self.engine.dialect
        if not (is_new or connection.engine.pool is self.engine.pool):
            return False
        if translated := (self.engine.get_execution_options().get("schema_translate_map") or {}).get(None):
            self.schema = translated
        elif dialect.name == "postgresql":
            is_like_new, found, only = connection.exec_driver_sql(FIND_SCHEMA).one()
            if only and only == dialect.default_schema_name:
                self.schema = only
            elif is_new or is_like_new:
                self.schema = found or dialect.default_schema_name
            else:
                return False
        elif dialect.name != "sqlite":
            self.schema = dialect.default_schema_name
        return True

    def run[T](self, work: Callable[[Sequence[Table]], T]) -> T:
        # Use a new pool. The application's connections may belong to its event loop, or still be in a tenant's schema.
        engine = sa.Engine(self.engine.pool.recreate(), self.engine.dialect, self.engine.url, hide_parameters=True)

        def run_and_close() -> T:
            try:
                with engine.connect() as connection:
                    self.find_schema(connection, is_new=True)
                    connection.commit()
                    return work([SqlTable(connection, self.schema)])
            finally:
                engine.dispose()

        if engine.dialect.is_async:
            return asyncio.run(greenlet_spawn(run_and_close))
        return run_and_close()

    def alert(self, problem: str) -> None:
        self.log.error("%s", problem)


def _locate(engine: sa.Engine) -> dict[str, object]:
    url = engine.url
    address = {"dialect": engine.dialect.name, "host": url.host, "port": url.port, "database": url.database}
    in_query = {name: url.query[name] for name in ADDRESS_PARAMETERS if name in url.query}
    return {name: str(value) for name, value in (address | in_query).items() if value}
