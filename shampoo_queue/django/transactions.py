"""Run a function once the open transactions of all databases have committed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from django.db import connections


def list_open_transactions() -> set[str]:
    """Return the aliases of this thread's databases that are in an `atomic` block."""
    return {connection.alias for connection in connections.all(initialized_only=True) if connection.in_atomic_block}


def after_commits(aliases: set[str], function: Callable[[], None]) -> None:
    """Call a function when the last of these databases has committed, or never if one rolls back.

    Django forgets a callback when the savepoint in which it was added is rolled back, so that counts too.
    """
    waiting = set(aliases)

    def committed(alias: str) -> None:
        waiting.discard(alias)
        if not waiting:
            function()

    for alias in aliases:
        connections[alias].on_commit(partial(committed, alias))
