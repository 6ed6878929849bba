"""The questions that a step, a value, a wait and a message ask, for whichever library the application uses.

The current code is inside a transaction if one of these holds:

- Its thread has a Django transaction, other than a replica's or a `TestCase`'s own (`django.py`).
- A SQLAlchemy session that its task or thread has begun has uncommitted writes or jobs. `sqlalchemy.py` listens for
  those, and `sessions.py` keeps them.
"""

from collections.abc import Awaitable, Callable
from functools import cache, partial

from shampoo_queue.transactions.import_hooks import call_when_imported
from shampoo_queue.transactions.sessions import has_uncommitted_writes
from shampoo_queue.util.django_state import find_sync_caller, uses_databases


@cache
def watch_sessions() -> None:
    """Listen to SQLAlchemy's sessions, even if only a job's function imports that library. Do not import it."""
    call_when_imported("sqlalchemy.orm", _listen)


def _listen() -> None:
    import sqlalchemy

    if not sqlalchemy.__version__.startswith("1."):  # our listeners cannot be imported with those
        import shampoo_queue.transactions.sqlalchemy  # noqa: F401


def is_in_transaction(*, counts_sessions: bool) -> bool:
    """Return whether a Django transaction is open, or a session of this task or thread has uncommitted writes.

    A job that was built by hand runs in its test's context, so no session counts for it.
    """
    return (counts_sessions and has_uncommitted_writes()) or _is_in_django_transaction()


async def ais_in_transaction(*, counts_sessions: bool) -> bool:
    """Like `is_in_transaction`, for a coroutine."""
    return (counts_sessions and has_uncommitted_writes()) or await _call_in_its_thread(_is_in_django_transaction)


def _is_in_django_transaction() -> bool:
    if not uses_databases():
        return False
    from shampoo_queue.transactions import django

    return bool(django.list_open_databases())


def send_after_commit(send: Callable[[], object], subject: str) -> bool:
    """If this thread has Django transactions, call ``send`` after their last commit, and return True.

    Raises:
        TransactionIsOpen: Autocommit is off.
    """
    if not uses_databases():
        return False
    from shampoo_queue.transactions import django

    return django.send_after_commit(send, subject)


async def asend_after_commit(send: Callable[[], Awaitable[object]], subject: str) -> bool:
    """Like `send_after_commit`, for coroutines."""

    def send_blocking() -> None:
        from asgiref.sync import async_to_sync

        async_to_sync(send)()

    return await _call_in_its_thread(partial(send_after_commit, send_blocking, subject))


async def _call_in_its_thread(function: Callable[[], bool]) -> bool:
    """Call a function in the thread that has this coroutine's Django transactions."""
    if sync_to_async := find_sync_caller():
        return bool(await sync_to_async(function)())
    return function()
