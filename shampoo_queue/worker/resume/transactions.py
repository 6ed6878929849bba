"""Whether the current code is inside a database transaction, whose rollback would not undo a step or a value."""

from collections.abc import Callable
from contextvars import ContextVar

from shampoo_queue.util import django_state

# For each SQLAlchemy transaction in which this task or thread has enqueued, a function that says if it is still open.
_sessions: ContextVar[dict[object, Callable[[], bool]] | None] = ContextVar("sessions", default=None)


def note_session(session: object, is_open: Callable[[], bool]) -> None:
    """Record that a job has enqueued in a session's transaction."""
    still_open = {key: each for key, each in (_sessions.get() or {}).items() if each()}
    _sessions.set({session: is_open} | still_open)


def is_in_transaction() -> bool:
    """Return whether a Django transaction is open, or a session in which this task or thread has enqueued."""
    return _has_open_session() or django_state.is_in_transaction()


async def ais_in_transaction() -> bool:
    """Like `is_in_transaction`, for a coroutine."""
    return _has_open_session() or await django_state.ais_in_transaction()


def _has_open_session() -> bool:
    sessions = _sessions.get()
    return sessions is not None and any(is_open() for is_open in sessions.values())
