"""Django's settings are global, and a worker behaves differently with them, so they last for one module only."""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache
from types import SimpleNamespace
from typing import Any

import pytest
from django.test import override_settings

from shampoo_queue.django import backend
from tests.django.helpers import ALIASES, Site, configure_django, describe_database, use_databases
from tests.support.databases import VENDORS, run_databases
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


@pytest.fixture(scope="module")
def _django() -> Iterator[None]:
    with configure_django():
        yield


@pytest.fixture
def site(
    request: pytest.FixtureRequest, _django: None, queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Site]:
    """The project. With ``parametrize("site", ["http"], indirect=True)``, it has only a token for one project."""
    for name in os.environ:
        if name.startswith("SHAMPOO_"):
            monkeypatch.delenv(name)
    client = queue.principal("web", "shop", conductor=True)
    connection = {"url": queue.engine.url, "profile": queue.profile, "principal": "web", "project": "shop"}
    with ExitStack() as stack:
        if getattr(request, "param", "") == "http":
            server = stack.enter_context(RunningServer(queue.engine.url))
            token = queue.shampoo.registry.issue_token("web").token
            connection = {"url": server.url, "token": token, "project": "shop"}
        site = Site(queue, client, sys.modules["tests.django.shop.tasks"], connection)
        # Give each test its own connections and outboxes.
        monkeypatch.setattr(
            backend, "_shared_app", cache(lambda **options: stack.enter_context(closing(site.create_app(**options))))
        )
        site.tasks.calls.clear()
        site.configure()
        yield site
        site.stop_sweeping()
        for override in reversed(site.overrides):
            override.disable()


@pytest.fixture(scope="module", params=VENDORS)
def database_settings(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, _django: None
) -> Iterator[dict[str, Any]]:
    if request.param == "sqlite":
        folder = tmp_path_factory.mktemp("databases")
        yield {alias: describe_database("sqlite", str(folder / alias)) for alias in ALIASES}
        return
    with run_databases(request.param, *ALIASES) as port:
        yield {alias: describe_database(request.param, alias, port) for alias in ALIASES}


@pytest.fixture
def databases(site: Site, database_settings: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Replace the in-memory databases, which other threads and processes cannot see."""
    monkeypatch.setattr("shampoo_queue.outbox.sweeper.POLL_SECONDS", 0.02)
    with use_databases(database_settings):
        yield
        site.stop_sweeping()


@pytest.fixture
def replica(databases: None) -> Iterator[None]:
    """Make the database ``other`` a known replica."""
    with override_settings(DATABASE_ROUTERS=[SimpleNamespace(db_for_read=lambda *_, **__: "other")]):
        yield
