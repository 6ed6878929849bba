"""Tell a job's steps, values and waits which sessions have uncommitted writes. Importing this starts to listen."""

import re
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from shampoo_queue.transactions.sessions import has_autocommit, note_session

_WRITE = re.compile(
    r"""
    (?: \s | --[^\n]* | /\*.*?\*/ )*+
    (?: with\b .* [()] \s* )?  # the write may be one of the named queries, or follow them
    (?: insert | update | delete | merge | replace ) \s+ [^\s(]
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)

_sessions: WeakKeyDictionary[sa.Connection, ref[Session]] = WeakKeyDictionary()
# Each outermost transaction that has written, with the savepoints whose rollback would undo its first write.
_written: WeakKeyDictionary[SessionTransaction, WeakSet[SessionTransaction]] = WeakKeyDictionary()


@event.listens_for(Session, "after_transaction_create")
def _after_transaction_create(_session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        find = ref(transaction)  # an abandoned session must still return its connection
        note_session(find, partial(_is_open, find), partial(_has_writes, find))


@event.listens_for(Session, "after_begin")
def _after_begin(session: Session, _transaction: SessionTransaction, connection: sa.Connection) -> None:
    _sessions[connection] = ref(session)


# The session's own events miss its bulk methods, and the statements on `session.connection()`.
@event.listens_for(sa.Engine, "after_cursor_execute")
def _after_cursor_execute(connection: sa.Connection, cursor: Any, statement: object, *_: Any) -> None:
    session = _sessions[connection]() if connection in _sessions else None
    if session is None or (transaction := session.get_transaction()) is None or transaction in _written:
        return
    if _is_write(statement, cursor) and _is_uncommitted(connection):
        savepoints = _written[transaction] = WeakSet()
        inner = session.get_nested_transaction()
        while inner and inner.parent:
            savepoints.add(inner)
            inner = inner.parent


@event.listens_for(Session, "after_soft_rollback")
def _after_soft_rollback(session: Session, previous_transaction: SessionTransaction) -> None:
    transaction = session.get_transaction()
    if transaction and previous_transaction in _written.get(transaction, ()):
        del _written[transaction]


def _is_write(statement: object, cursor: Any) -> bool:
    """For a statement that psycopg has composed, go by the server's reply, such as ``UPDATE 1``."""
    if isinstance(statement, str):
        return bool(_WRITE.match(statement))
    driver_cursor = getattr(cursor, "_cursor", cursor)  # under asyncio, SQLAlchemy wraps it
    return bool(_WRITE.match(str(getattr(driver_cursor, "statusmessage", ""))))


def _is_uncommitted(connection: sa.Connection) -> bool:
    try:
        return not has_autocommit(connection)
    except NotImplementedError, AttributeError:  # a job may use any dialect, and an older release than the outbox needs
        return True


def _is_open(find: ref[SessionTransaction]) -> bool:
    transaction = find()
    return transaction is not None and transaction.session.get_transaction() is transaction


def _has_writes(find: ref[SessionTransaction]) -> bool:
    """Changes that the session has not flushed count too."""
    if (transaction := find()) is None or not transaction.is_active:  # it has committed, or a flush has rolled it back
        return False
    session = transaction.session
    return transaction in _written or bool(
        session.new or session.deleted or any(map(session.is_modified, session.dirty))
    )
