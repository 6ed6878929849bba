"""Whether the application uses Django. This does not import it."""

import sys
from collections.abc import Callable
from typing import Any, cast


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
