"""What becomes of a session's jobs when its transaction ends."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any
from weakref import finalize, ref

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_
from sqlalchemy.util.concurrency import in_greenlet

from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.sender import Offload, call_here
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.sqlalchemy.store import SqlStore
from shampoo_queue.sqlalchemy.tables import SqlTable


def follow_session(session: Session, shipment: Shipment, connection: sa.Connection | None) -> None:
    """Send jobs when the session's transaction commits. ``connection`` has their rows, if they were saved."""
    if _Waiting not in session.info:
        session.info[_Waiting] = _Waiting()
    session.info[_Waiting].add(shipment, session.get_nested_transaction() or session.get_transaction(), connection)


# These listen to all sessions, because adding listeners to one costs about as much as a query.
@event.listens_for(Session, "after_commit")
def _after_commit(session: Session) -> None:
    if waiting := session.info.get(_Waiting):
        waiting.note_commit()


@event.listens_for(Session, "after_rollback")
def _after_rollback(session: Session) -> None:
    if waiting := session.info.get(_Waiting):
        waiting.note_rollback()


@event.listens_for(Session, "after_transaction_end")
def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    if waiting := session.info.get(_Waiting):
        waiting.end(session, transaction)


class _Waiting:
    """The shipments of one session, by the transaction or savepoint that they depend on.

    It holds no strong reference to the session, so that an abandoned session still returns its connection.
    """

    def __init__(self) -> None:
        self._shipments: dict[int, list[Shipment]] = {}
        self._engines: dict[Outbox, tuple[sa.Engine, ref[sa.Connection]]] = {}
        self._is_committed: bool | None = None  # of the transaction or savepoint that ends next; None if it is closed
        self._closed: list[Shipment] = []  # those of closed savepoints, which a rollback may still follow
        finalize(self, _report_abandoned, self._shipments)

    def add(self, shipment: Shipment, transaction: SessionTransaction, connection: sa.Connection | None) -> None:
        self._shipments.setdefault(id(transaction), []).append(shipment)
        if shipment.outbox and connection:
            self._engines[shipment.outbox] = connection.engine, ref(connection)
        alive = ref(self)
        shipment.note_open(id(self), lambda: alive() is not None)

    def note_commit(self) -> None:
        """Record that the innermost transaction or savepoint has committed."""
        self._is_committed = True

    def note_rollback(self) -> None:
        """Record that it was rolled back."""
        self._is_committed = False
        self._closed.clear()

    def end(self, session: Session, transaction: SessionTransaction) -> None:
        """Send its jobs, pass them on to its parent, or drop them."""
        if transaction.parent and not transaction.nested:  # a flush
            return
        is_committed, self._is_committed = self._is_committed, None
        shipments = self._shipments.pop(id(transaction), [])
        parent = transaction.parent
        if parent and is_committed:
            while parent.parent and not parent.nested:
                parent = parent.parent
            self._shipments.setdefault(id(parent), []).extend(shipments)
            return
        for shipment in shipments:
            shipment.note_ended(is_committed=bool(is_committed))
        if is_committed:
            for outbox, group in groupby(shipments, attrgetter("outbox")):
                self._send(outbox, list(group))
        elif is_committed is None:
            may_outlast = not parent and session.join_transaction_mode != "create_savepoint"
            self._closed += [each for each in shipments if not (may_outlast and self._outlasts_close(each))]
        if self._closed and not parent:
            dropped, self._closed = self._closed, []
            if not _is_handling_error():
                _report_dropped(dropped)

    def _outlasts_close(self, shipment: Shipment) -> bool:
        """Return whether the rows stay in a transaction that the session had joined without a savepoint."""
        connection = shipment.outbox and self._find_connection(shipment.outbox)
        return bool(connection and not connection.in_nested_transaction() and _follow_outer(connection, [shipment]))

    def _find_connection(self, outbox: Outbox) -> sa.Connection | None:
        """Return the session's connection, unless it has gone back to the pool."""
        connection = self._engines[outbox][1]()
        return None if connection is None or connection.closed else connection

    def _send(self, outbox: Outbox | None, shipments: list[Shipment]) -> None:
        """Send committed jobs. This asks the pool only once the session has returned its connection."""
        if outbox is None:
            for shipment in shipments:
                shipment.create_unsaved()
            return
        engine, _ = self._engines[outbox]
        kept = self._find_connection(outbox)
        if kept and _follow_outer(kept, shipments):
            outbox.sweeper.wake()
            return
        assert isinstance(outbox.store, SqlStore)
        job_ids = [job_id for shipment in shipments for job_id in shipment.job_ids]
        try:
            with nullcontext(kept) if kept else engine.connect() as connection:
                table = SqlTable(connection, outbox.store.schema)
                is_sent = outbox.send_committed([table], job_ids, choose_offload(connection))
        except Exception as error:
            outbox.leave(error)
            return
        if is_sent:
            for shipment in shipments:
                shipment.note_sent()


def _follow_outer(connection: sa.Connection, shipments: list[Shipment]) -> bool:
    """If the session has only joined the connection's transaction, let that decide, and return True."""
    outer = connection.get_transaction()
    if outer is None:
        return False
    for shipment in shipments:
        shipment.note_unknown(is_open=partial(_is_active, ref(outer)))
    return True


def _is_active(find_transaction: ref[sa.RootTransaction]) -> bool:
    transaction = find_transaction()
    return transaction is not None and transaction.is_active


def _is_handling_error() -> bool:
    """Return whether an exception is why the session is being closed."""
    return await_(_is_awaited_for_error()) if in_greenlet() else sys.exception() is not None


async def _is_awaited_for_error() -> bool:
    """`async with` closes a session in a new task, so look at the arguments of the `__aexit__` that waits for this."""
    graph = asyncio.capture_call_graph()
    frames = [entry.frame for waiter in (graph.awaited_by if graph else ()) for entry in waiter.call_stack]
    arguments = [value for frame in frames if frame.f_code.co_name == "__aexit__" for value in frame.f_locals.values()]
    return any(isinstance(value, BaseException) for value in [sys.exception(), *arguments])


def _report_abandoned(shipments: dict[int, list[Shipment]]) -> None:
    if dropped := [shipment for each in shipments.values() for shipment in each]:
        _report_dropped(dropped)


def _report_dropped(shipments: list[Shipment]) -> None:
    others = sum(len(shipment.job_ids) for shipment in shipments) - 1
    SqlStore.log.error(
        "dropped %s%s, because the session ended without a commit: call commit() after the enqueue, "
        "or rollback() if you mean to drop it",
        shipments[0].name,
        f" and {others} more" if others else "",
    )


def choose_offload(connection: sa.Connection) -> Offload:
    """Return how code on this connection calls Redis."""
    return _call_in_thread if connection.dialect.is_async else call_here


def _call_in_thread(function: Callable[[], Any]) -> Any:
    return await_(asyncio.to_thread(function))
