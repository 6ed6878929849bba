"""Let jobs follow the transaction of a session."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any
from weakref import WeakSet, ref

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import await_, greenlet_spawn

from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.sender import Offload, call_here
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.sqlalchemy.store import SqlStore
from shampoo_queue.sqlalchemy.tables import OUTBOX, SqlTable

_checked_stores: WeakSet[SqlStore] = WeakSet()  # those whose tables are known to exist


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
        if _Waiting not in session.info:
            session.info[_Waiting] = _Waiting(session)
        session.info[_Waiting].add(shipment, session.get_nested_transaction() or session.get_transaction(), connection)

    def _save(self, outbox: Outbox, shipment: Shipment) -> sa.Connection:
        store = self._store
        connection = self._session.connection(bind_arguments={"bind": self._find_bind()})
        offload = _choose_offload(connection)
        # SQLite's driver also has autocommit on if the application sends BEGIN itself.
        has_begun = getattr(connection.connection.driver_connection, "in_transaction", False)
        if has_begun is not True and connection.dialect.detect_autocommit_setting(connection.connection):
            raise InvalidArgument("the session has the isolation level AUTOCOMMIT, and so no transaction to follow")
        if store not in _checked_stores:
            if connection.dialect is not store.engine.dialect:
                offload(partial(outbox.run, len))  # so that the app's engine learns its schema
            if missing := SqlTable(connection, store.schema).list_missing():
                raise ConfigurationError(
                    f"the database has no table {' and no '.join(missing)}: create the tables of "
                    "shampoo_queue.sqlalchemy.metadata, with create_all or a migration"
                )
            _checked_stores.add(store)
        SqlTable(connection, store.schema).insert(outbox.build_rows(shipment.jobs, offload))
        shipment.note_saved()
        return connection

    def _find_bind(self) -> sa.Engine | sa.Connection:
        """Return the session's engine or connection for the outbox's database."""
        binds = list(self._session.binds.values())
        with suppress(UnboundExecutionError):
            binds.insert(0, self._session.get_bind(clause=OUTBOX.update()))  # a routing session gives its primary
        for bind in binds:
            if self._store.is_same_database(bind):
                return bind
        raise InvalidArgument(
            "the session does not write to the database of App(outbox=...), and no sweep would find the job elsewhere"
        )


class _Waiting:
    """The shipments of one session, by the transaction or savepoint that they depend on.

    It holds no strong reference to the session, so that an abandoned session still returns its connection.
    """

    def __init__(self, session: Session) -> None:
        self._shipments: dict[int, list[Shipment]] = {}
        self._engines: dict[Outbox, tuple[sa.Engine, ref[sa.Connection]]] = {}
        self._is_committed = False
        event.listen(session, "after_commit", self._note_commit)
        event.listen(session, "after_transaction_end", self._end)

    def add(self, shipment: Shipment, transaction: SessionTransaction, connection: sa.Connection | None) -> None:
        self._shipments.setdefault(id(transaction), []).append(shipment)
        if shipment.outbox and connection:
            self._engines[shipment.outbox] = connection.engine, ref(connection)
        alive = ref(self)
        shipment.note_open(id(self), lambda: alive() is not None)

    def _note_commit(self, _session: Session) -> None:
        self._is_committed = True  # of the transaction or savepoint that ends next

    def _end(self, _session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent and not transaction.nested:  # a flush
            return
        is_committed, self._is_committed = self._is_committed, False
        shipments = self._shipments.pop(id(transaction), [])
        parent = transaction.parent
        if parent and is_committed:
            while parent.parent and not parent.nested:
                parent = parent.parent
            self._shipments.setdefault(id(parent), []).extend(shipments)
            return
        for shipment in shipments:
            shipment.note_ended(is_committed=is_committed)
        if is_committed:
            for outbox, group in groupby(shipments, attrgetter("outbox")):
                self._send(outbox, list(group))

    def _send(self, outbox: Outbox | None, shipments: list[Shipment]) -> None:
        """Send committed jobs. The session has returned its connection, so this works with a pool of one."""
        if outbox is None:
            for shipment in shipments:
                shipment.create_unsaved(SqlStore.log)
            return
        engine, find_connection = self._engines[outbox]
        if (connection := find_connection()) and (outer := connection.get_transaction()):
            # The session has only joined this transaction, which may still roll back.
            for shipment in shipments:
                shipment.note_unknown(is_open=partial(_is_active, ref(outer)))
            outbox.sweeper.wake()
            return
        assert isinstance(outbox.store, SqlStore)
        job_ids = [job_id for shipment in shipments for job_id in shipment.job_ids]
        try:
            with outbox.store.open(engine) as table:
                is_sent = outbox.send_committed([table], job_ids, _choose_offload(engine))
        except Exception as error:
            outbox.leave(error)
            return
        if is_sent:
            for shipment in shipments:
                shipment.note_sent()


def _is_active(find_transaction: ref[sa.RootTransaction]) -> bool:
    transaction = find_transaction()
    return transaction is not None and transaction.is_active


def _choose_offload(bind: sa.Engine | sa.Connection) -> Offload:
    return _call_in_thread if bind.dialect.is_async else call_here


def _call_in_thread(function: Callable[[], Any]) -> Any:
    return await_(asyncio.to_thread(function))
