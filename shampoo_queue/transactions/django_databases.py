"""Which databases have an outbox, and in which schema.

A site's routers and its `search_path` can depend on the request, as with a schema for each tenant. A sweep has no
request, and a row must go where a sweep will find it. So a new thread answers these questions, once for each process.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from typing import Any, NamedTuple

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, Error, connections, router

APP_NAME = "shampoo_queue.django"
NO_DATABASE = "django.db.backends.dummy"
ROUTER_SAMPLES = 32  # for each model, because a router may choose among its replicas at random


class Layout(NamedTuple):
    """The aliases of the known read replicas, of the databases that may have an outbox, and of the one for writes."""

    replicas: set[str]
    outboxes: list[str]
    primary: str = DEFAULT_DB_ALIAS


_layout: tuple[object, Layout] | None = None  # with the routers and aliases that it was found for


def get_model(name: str = "OutboxRow") -> Any:
    """Return a model of ours. Django imports this module while it loads the apps, when none can be imported yet."""
    return apps.get_model("shampoo", name)


def find_layout() -> Layout:
    """Return the roles of the site's databases."""
    global _layout
    setup = (list(router.routers), list(connections.settings), apps.ready, apps.ready and apps.is_installed(APP_NAME))
    if _layout is None or _layout[0] != setup:
        _layout = setup, call_apart(_ask_routers) if router.routers else _ask_routers()
    return _layout[1]


def _ask_routers() -> Layout:
    """A replica is a test mirror, or an alias that the routers return only for reads."""
    replicas = _sample(router.db_for_read) - _sample(router.db_for_write) if apps.ready else set()
    replicas |= {alias for alias, database in connections.settings.items() if database["TEST"]["MIRROR"]}
    if not (apps.ready and apps.is_installed(APP_NAME)):
        return Layout(replicas, [])
    aliases = [alias for alias, database in connections.settings.items() if database["ENGINE"] != NO_DATABASE]
    allowed = [alias for alias in aliases if alias not in replicas and router.allow_migrate_model(alias, get_model())]
    with suppress(Exception):  # a router may insist on a request's tenant
        return Layout(replicas, allowed, router.db_for_write(get_model("OutboxQueue")))
    return Layout(replicas, allowed)


def _sample(route: Callable[[Any], str]) -> set[str]:
    aliases = set()
    for model in apps.get_models() * ROUTER_SAMPLES if router.routers else ():
        with suppress(Exception):  # a router may insist on a request's tenant
            aliases.add(route(model))
    return aliases


def call_unpooled[T](function: Callable[[], T]) -> T:
    """Call a function with connections that are closed afterwards. Needs a thread of its own.

    They come from no pool, which may be empty because of the very requests that wait for this.
    """
    for alias, database in connections.settings.items():
        if database["OPTIONS"].get("pool"):
            options = {name: value for name, value in database["OPTIONS"].items() if name != "pool"}
            connections[alias] = type(connections[alias])(database | {"OPTIONS": options}, alias)
    try:
        return function()
    finally:
        with suppress(Error):
            connections.close_all()


def call_apart[T](function: Callable[[], T]) -> T:
    """Call a function in a new thread, which has no request."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(Context().run, call_unpooled, function).result()
