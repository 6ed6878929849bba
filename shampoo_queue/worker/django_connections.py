"""Clean up Django's database connections around the application's code. Without Django, nothing here has an effect."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from shampoo_queue.worker.hooks import log


def uses_django() -> bool:
    """Return whether the application has configured Django."""
    # Another thread may be halfway through importing the module.
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and settings.configured


@contextmanager
def like_request() -> Iterator[None]:
    """Close this thread's broken and expired connections around a block, as Django does around a request."""
    _clean_up()  # a connection may have aged out while the thread was idle
    try:
        yield
    finally:
        _clean_up()


@asynccontextmanager
async def like_async_request() -> AsyncIterator[None]:
    """Give a block's async ORM calls their own thread, as for an ASGI request, and close its connections afterwards."""
    if not uses_django():
        yield
        return
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync_to_async(_clean_up)(close_all=True)


def close_after_error() -> None:
    """Clean up only the connections that have met an error. By default, `like_request` would connect for each call."""
    if not uses_django():
        return
    from django import db

    for connection in db.connections.all(initialized_only=True):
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
