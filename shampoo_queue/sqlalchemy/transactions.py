"""Write jobs in the transaction of a session."""

from contextlib import suppress
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn

from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.outbox.outbox import CREATE_TABLES, Outbox
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.sqlalchemy.endings import choose_offload, follow_session
from shampoo_queue.sqlalchemy.store import SqlStore
from shampoo_queue.sqlalchemy.tables import OUTBOX, SqlTable
from shampoo_queue.transactions.sessions import has_autocommit

_A_WRITE = OUTBOX.update()  # for which a routing session gives its primary


class SessionAdapter:
    """The `TransactionAdapter` of a session, or of the current one of a scoped session.

    Raises:
        InvalidArgument: It is no session.
    """

    def __init__(self, session: Any, store: SqlStore) -> None:
        if isinstance(session, scoped_session) or type(session).__name__ == "async_scoped_session":
            session = session()
        sync_session = getattr(session, "sync_session", session)
        if not isinstance(sync_session, Session):
            raise InvalidArgument(
                f"session must be a Session or an AsyncSession, not {type(session).__name__}, "
                "because only a session reports its commit"
            )
        self._session = sync_session
        self._is_async = session is not sync_session
        self._store = store

    def add(self, shipment: Shipment) -> None:
        if self._is_async:
            raise InvalidArgument("an AsyncSession needs aenqueue, aenqueue_many, and 'async with' for a batch")
        self._add(shipment)

    async def aadd(self, shipment: Shipment) -> None:
        if self._is_async:
            await greenlet_spawn(self._add, shipment)
        else:
            self._add(shipment)

    def _add(self, shipment: Shipment) -> None:
        session = self._session
        connection = None
        if shipment.outbox:
            connection = self._save(shipment.outbox, shipment)
        elif not session.in_transaction():
            session.begin()
        follow_session(session, shipment, connection)

    def _save(self, outbox: Outbox, shipment: Shipment) -> sa.Connection:
        store = self._store
        connection = self._session.connection(bind_arguments={"bind": self._find_bind()})
        offload = choose_offload(connection)
        if has_autocommit(connection):
            raise InvalidArgument(
                "the session has no transaction to follow: give it a connection without the isolation level "
                "AUTOCOMMIT or SQLite's autocommit=True, or leave out session to send the job at once"
            )
        if not store.has_tables:
            if not store.find_schema(connection):
                offload(partial(outbox.run, len))  # which finds it on a new connection
            if missing := SqlTable(connection, store.schema).list_missing():
                raise ConfigurationError(f"the database has no table {' and no '.join(missing)}: {CREATE_TABLES}")
            store.has_tables = True
        SqlTable(connection, store.schema).insert(outbox.build_rows(shipment.jobs, offload))
        shipment.note_saved()
        return connection

    def _find_bind(self) -> sa.Engine | sa.Connection:
        """Return the session's engine or connection for the outbox's database."""
        binds = list(self._session.binds.values())
        with suppress(UnboundExecutionError):
            binds.insert(0, self._session.get_bind(clause=_A_WRITE))
        for bind in binds:
            if self._store.is_same_database(bind):
                return bind
        raise InvalidArgument(
            "the session does not write to the database of App(outbox=...), and no sweep would find the job elsewhere"
        )
