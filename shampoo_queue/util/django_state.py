"""Whether the application uses Django, and is in one of its transactions. This imports Django only if it does."""

import sys
from collections.abc import Awaitable, Callable
from functools import partial
from importlib import import_module
from typing import Any, cast

from shampoo_queue.contract.errors import InvalidArgument


class TransactionIsOpen(InvalidArgument):
    """A call was refused because a rollback would not undo it. If this leaves a handler, the job is not retried."""


def uses_django() -> bool:
    """Return whether the application has configured Django."""
    # Allow for a missing `settings`, because another thread may be halfway through importing `django.conf`.
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and settings.configured


def uses_databases() -> bool:
    """Return whether the application has configured Django, and has loaded its database layer."""
    return "django.db" in sys.modules and uses_django()


def find_sync_caller() -> Callable[..., Any] | None:
    """Return `sync_to_async` if `async_to_sync` runs this coroutine. Only then can it be inside a transaction."""
    asgiref = sys.modules.get("asgiref.sync")
    if asgiref and uses_databases() and getattr(asgiref.AsyncToSync.executors, "current", None):
        return cast("Callable[..., Any]", asgiref.sync_to_async)
    return None


def list_open_databases() -> list[str]:
    """Return the aliases on which this thread has a transaction. A replica's and a `TestCase`'s own do not count."""
    aliases = _list_transactions()
    replicas = import_module("shampoo_queue.django.databases").find_layout().replicas if aliases else ()
    return [alias for alias in aliases if alias not in replicas]


def is_in_transaction() -> bool:
    """Return whether this thread has a transaction that may have something to lose."""
    return bool(list_open_databases())


async def ais_in_transaction() -> bool:
    """Like `is_in_transaction`, for a coroutine."""
    return await _call_in_transactions_thread(is_in_transaction)


def send_after_commit(send: Callable[[], object], subject: str) -> bool:
    """If this thread has transactions, call ``send`` after their last commit, and return True.

    Raises:
        TransactionIsOpen: Autocommit is off.
    """
    if not _list_transactions():
        return False
    return bool(import_module("shampoo_queue.django.messages").send_after_commit(send, subject))


async def asend_after_commit(send: Callable[[], Awaitable[object]], subject: str) -> bool:
    """Like `send_after_commit`, for coroutines."""

    def send_blocking() -> None:
        import_module("asgiref.sync").async_to_sync(send)()

    return await _call_in_transactions_thread(partial(send_after_commit, send_blocking, subject))


async def _call_in_transactions_thread(function: Callable[[], bool]) -> bool:
    if sync_to_async := find_sync_caller():
        return bool(await sync_to_async(function)())
    return function()


def _list_transactions() -> list[str]:
    if not uses_databases():
        return []
    from django.db import connections

    return [connection.alias for connection in connections.all(initialized_only=True) if _has_transaction(connection)]


def _has_transaction(connection: Any) -> bool:
    if connection.in_atomic_block:
        return not all(block._from_testcase for block in connection.atomic_blocks)  # noqa: SLF001
    return connection.connection is not None and not connection.autocommit
