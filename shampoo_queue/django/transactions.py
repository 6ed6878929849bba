"""Run a function once the open transactions of all databases have committed."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.db import connections


def list_open_transactions() -> list[str]:
    """Return the aliases of this thread's databases that are in an `atomic` block."""
    return [connection.alias for connection in connections.all(initialized_only=True) if connection.in_atomic_block]


def after_commits(aliases: Sequence[str], function: Callable[[], None]) -> None:
    """Call a function when the last of these databases has committed, or never if one rolls back.

    Django forgets a callback when the savepoint in which it was added is rolled back, so that counts too.
    If the function raises, so does the end of the `atomic` block.
    """
    waiting = set(aliases)

    def committed(alias: str, callbacks: list[Any]) -> None:
        waiting.discard(alias)
        if waiting:
            return
        try:
            function()
        except Exception as error:
            # Django skips the remaining callbacks after an exception, so raise it from a new, last one. That works if
            # Django is taking the callbacks off this list. It uses a copy after the rollback of a savepoint.
            if any(callback is ours[alias] for _, callback, _ in callbacks):
                raise
            callbacks.append((set(), partial(_raise, error), False))

    ours: dict[str, Callable[[], None]] = {}
    for alias in aliases:
        connection = connections[alias]
        ours[alias] = partial(committed, alias, connection.run_on_commit)
        connection.on_commit(ours[alias])


def _raise(error: Exception) -> None:
    raise error
