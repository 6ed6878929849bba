"""Clean up Django's database connections around the application's code. Without Django, nothing here has an effect."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack, suppress

from shampoo_queue.worker.hooks import log


def uses_django() -> bool:
    """Return whether the application has configured Django."""
    # Another thread may be halfway through importing the module.
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and settings.configured


class RequestScope:
    """Treats a block as Django treats a request.

    ``with`` closes this thread's broken and expired connections, before and after. ``async with`` gives the block's
    ORM calls their own thread, as for an ASGI request, and closes its connections afterwards.
    """

    def __enter__(self) -> None:
        _clean_up()  # a connection may have aged out while the thread was idle

    def __exit__(self, *_error: object) -> None:
        _clean_up()

    async def __aenter__(self) -> None:
        self._stack = AsyncExitStack()
        if uses_django():
            from asgiref.sync import ThreadSensitiveContext, sync_to_async

            await self._stack.enter_async_context(ThreadSensitiveContext())
            self._stack.push_async_callback(sync_to_async(_clean_up), close_all=True)

    async def __aexit__(self, *_error: object) -> None:
        with suppress(RuntimeError):  # no thread can be started, so the block had none, and no connection either
            await self._stack.aclose()


def close_after_error() -> None:
    """Clean up connections that have met an error. Without CONN_MAX_AGE, `RequestScope` would reconnect each time."""
    if not uses_django():
        return
    from django import VERSION, db

    # Before 4.1, Django cannot leave out the databases that this thread has never used.
    options = {"initialized_only": True} if VERSION >= (4, 1) else {}
    for connection in db.connections.all(**options):
        if connection.errors_occurred:
            connection.close_if_unusable_or_obsolete()


def _clean_up(*, close_all: bool = False) -> None:
    if not uses_django():
        return
    from django import db

    try:
        db.reset_queries()
        if close_all:
            db.connections.close_all()
        else:
            db.close_old_connections()
    except Exception:  # must not change the job's outcome
        log.exception("could not close Django's database connections")
