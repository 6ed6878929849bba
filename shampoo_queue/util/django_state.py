"""Whether the application uses Django, and is in one of its transactions. This imports Django only if it does."""

import sys
from collections.abc import Callable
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


def is_in_transaction() -> bool:
    """Return whether this thread has an open transaction, other than the one that `TestCase` opens around a test."""
    if not uses_databases():
        return False
    from django.db import connections

    return any(map(_has_transaction, connections.all(initialized_only=True)))


async def ais_in_transaction() -> bool:
    """Like `is_in_transaction`, for a coroutine."""
    if sync_to_async := find_sync_caller():
        return bool(await sync_to_async(is_in_transaction)())
    return is_in_transaction()


def _has_transaction(connection: Any) -> bool:
    if connection.in_atomic_block:
        return not all(block._from_testcase for block in connection.atomic_blocks)  # noqa: SLF001
    return connection.connection is not None and not connection.autocommit
