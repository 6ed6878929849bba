"""Django's settings are global, and a worker behaves differently with them, so they last for one module only."""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache
from typing import Any

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from django.utils.functional import empty

from shampoo_queue.django import backend
from tests.django.helpers import ALIASES, Site, backends
from tests.support.databases import ROLE, VENDORS, run_databases
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import HOST


@pytest.fixture(scope="module")
def _django() -> Iterator[None]:
    settings.configure(
        DATABASES={
            alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ("default", "other")
        },
        INSTALLED_APPS=["shampoo_queue.django", "tests.django.shop"],
        LOGGING_CONFIG=None,
        SECRET_KEY="test",
        TASKS=backends(),
    )
    django.setup()
    for alias in settings.DATABASES:
        call_command("migrate", database=alias, verbosity=0)
    yield
    django.db.connections.close_all()
    settings._wrapped = empty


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
        create_app = backend._shared_app.__wrapped__
        monkeypatch.setattr(
            backend, "_shared_app", cache(lambda **options: stack.enter_context(closing(create_app(**options))))
        )
        monkeypatch.setattr(backend, "_shared_outbox", cache(site.create_outbox))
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
        options = {"transaction_mode": "IMMEDIATE", "timeout": 20, "init_command": "PRAGMA synchronous = OFF"}
        yield {alias: {"NAME": str(folder / alias), "OPTIONS": options} for alias in ALIASES}
        return
    with run_databases(request.param, *ALIASES) as port:
        engine = "postgresql" if request.param == "postgresql" else "mysql"
        server = {"ENGINE": f"django.db.backends.{engine}", "HOST": HOST, "PORT": port, "USER": ROLE}
        yield {alias: server | {"NAME": alias} for alias in ALIASES}


@pytest.fixture
def databases(site: Site, database_settings: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Replace the in-memory databases, which other threads and processes cannot see."""
    monkeypatch.setattr("shampoo_queue.outbox.sweeper.POLL_SECONDS", 0.02)
    originals = {alias: connections[alias] for alias in ALIASES}
    for alias in ALIASES:
        monkeypatch.setitem(connections.settings, alias, connections.settings[alias] | database_settings[alias])
        del connections[alias]
        call_command("migrate", database=alias, verbosity=0)
    yield
    site.stop_sweeping()
    for alias, original in originals.items():
        for model in django.apps.apps.get_app_config("shampoo").get_models():
            if model._meta.db_table in connections[alias].introspection.table_names():
                model.objects.using(alias).all().delete()
        connections[alias].close()
        connections[alias] = original
