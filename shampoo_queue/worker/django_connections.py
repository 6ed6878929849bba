"""Clean up Django's database connections around the application's code. Without Django, nothing here has an effect."""

from contextlib import AsyncExitStack, suppress

from shampoo_queue.util import django_state
from shampoo_queue.worker.hooks import log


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
        if django_state.uses_django():
            from asgiref.sync import ThreadSensitiveContext, sync_to_async

            await self._stack.enter_async_context(ThreadSensitiveContext())
            self._stack.push_async_callback(sync_to_async(_clean_up), close_all=True)

    async def __aexit__(self, *_error: object) -> None:
        # The cleanup raises RuntimeError if it cannot start its thread. Then the block had no ORM thread either, so
        # there is no connection to close.
        with suppress(RuntimeError):
            await self._stack.aclose()


def close_after_error() -> None:
    """Close this thread's connections that have had an error and are now unusable or too old.

    Job hooks use this instead of `RequestScope`, which without CONN_MAX_AGE would make them reconnect for each call.
    """
    if not django_state.uses_django():
        return
    from django import db

    for connection in db.connections.all(initialized_only=True):
        if connection.errors_occurred:
            connection.close_if_unusable_or_obsolete()


def _clean_up(*, close_all: bool = False) -> None:
    if not django_state.uses_django():
        return
    from django import db

    try:
        db.reset_queries()
        if close_all:
            db.connections.close_all()
        else:
            db.close_old_connections()
    except Exception:  # a failed cleanup must not change the job's outcome
        log.exception("could not close Django's database connections")
