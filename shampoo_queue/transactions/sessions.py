"""The SQLAlchemy transactions of the current code. This does not import that library."""

from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from sqlalchemy import Connection


class _Transaction(NamedTuple):
    is_open: Callable[[], bool]
    has_writes: Callable[[], bool]


# The SQLAlchemy transactions that this task or thread has begun or enqueued in. Each job runs in a new context, so it
# does not see a test's.
_transactions: ContextVar[dict[object, _Transaction] | None] = ContextVar("transactions", default=None)


def note_session(key: object, is_open: Callable[[], bool], has_writes: Callable[[], bool] = lambda: True) -> None:
    """Record a session's transaction, unless one with this key is still open."""
    still_open = {other: each for other, each in (_transactions.get() or {}).items() if each.is_open()}
    _transactions.set({key: _Transaction(is_open, has_writes)} | still_open)


def has_uncommitted_writes() -> bool:
    """Return whether one of the recorded transactions has any."""
    transactions = _transactions.get()
    return transactions is not None and any(each.is_open() and each.has_writes() for each in transactions.values())


def has_autocommit(connection: Connection) -> bool:
    """Return whether a connection commits each statement by itself."""
    if connection.dialect.name == "sqlite":
        driver: Any = connection.connection.driver_connection
        with suppress(connection.dialect.loaded_dbapi.ProgrammingError):  # only its own thread may ask
            if getattr(getattr(driver, "_conn", driver), "autocommit", None) is True:  # aiosqlite wraps the connection
                return True
        if driver.in_transaction:  # an application that sends BEGIN itself has turned the driver's own off
            return False
    return connection.dialect.detect_autocommit_setting(connection.connection)
