"""Django's settings are global, and a worker behaves differently with them, so they last for one module only."""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from django.utils.functional import empty

from shampoo_queue import App
from shampoo_queue.django import backend
from tests.django.helpers import Site, backends
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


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
        monkeypatch.setattr(
            backend, "_shared_app", cache(lambda **options: stack.enter_context(closing(App(**options))))
        )
        monkeypatch.setattr(backend, "_shared_outbox", cache(site.create_outbox))
        site.tasks.calls.clear()
        site.configure()
        yield site
        site.stop_sweeping()
        for override in reversed(site.overrides):
            override.disable()
