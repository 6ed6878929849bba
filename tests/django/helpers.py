"""A Django project inside the test process."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any
from unittest.mock import patch

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections, transaction
from django.test import TestCase, override_settings
from django.utils.functional import empty

from shampoo_queue import Client
from shampoo_queue.app import App
from shampoo_queue.django.backend import _shared_app
from tests.support.cli import restore_process_state
from tests.support.databases import ROLE
from tests.support.queue import Queue
from tests.support.servers import HOST

ALIASES = ("default", "other")
BACKEND = "shampoo_queue.django.ShampooBackend"
IMMEDIATE = {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}

api: Any = import_module("django.tasks")


def backends(queues: tuple[str, ...] = ("default", "mail"), **options: Any) -> dict[str, Any]:
    """Return a value for TASKS, with two backends of ours and one of Django's."""
    ours = {"BACKEND": BACKEND, "QUEUES": queues, "OPTIONS": options}
    return {"default": ours, "second": ours, "immediate": IMMEDIATE}


@contextmanager
def configure_django() -> Iterator[None]:
    """Set up the project, with databases in memory."""
    settings.configure(
        DATABASES={alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ALIASES},
        INSTALLED_APPS=["shampoo_queue.django", "tests.django.shop"],
        LOGGING_CONFIG=None,
        SECRET_KEY="test",
        TASKS=backends(),
    )
    django.setup()
    for alias in ALIASES:
        call_command("migrate", database=alias, verbosity=0)
        call_command("flush", database=alias, interactive=False, verbosity=0)  # they outlast the settings
    yield
    connections.close_all()
    settings._wrapped = empty


def describe_database(vendor: str, name: str, port: int | None = None) -> dict[str, Any]:
    """Return an entry of DATABASES."""
    if vendor == "sqlite":
        options = {"transaction_mode": "IMMEDIATE", "timeout": 20, "init_command": "PRAGMA synchronous = OFF"}
        return {"NAME": name, "OPTIONS": options}
    engine = "postgresql" if vendor == "postgresql" else "mysql"
    return {"ENGINE": f"django.db.backends.{engine}", "HOST": HOST, "PORT": port, "USER": ROLE, "NAME": name}


@contextmanager
def use_databases(databases: dict[str, Any]) -> Iterator[None]:
    """Replace some of the databases with migrated ones, and empty those afterwards."""
    originals = {alias: connections[alias] for alias in databases}
    replaced = {alias: connections.settings[alias] | database for alias, database in databases.items()}
    with patch.dict(connections.settings, replaced):
        for alias in databases:
            del connections[alias]
            call_command("migrate", database=alias, verbosity=0)
            connections[alias].close()
        yield
        for alias, original in originals.items():
            for model in django.apps.apps.get_app_config("shampoo").get_models():
                if model._meta.db_table in connections[alias].introspection.table_names():
                    model.objects.using(alias).all().delete()
            connections[alias].close()
            connections[alias] = original


@contextmanager
def inside_test_case() -> Iterator[None]:
    """Open the transactions that a `TestCase` opens around a test, on all databases."""

    class Case(TestCase):
        databases = "__all__"

    Case.setUpClass()
    try:
        yield
    finally:
        Case.tearDownClass()
        Case.doClassCleanups()


def _fail() -> None:
    raise InterruptedError


@contextmanager
def commit_without_sending(*aliases: str) -> Iterator[None]:
    """Commit, and skip the callbacks that the block adds, as a crash would."""
    alias, *inner = aliases or ["default"]
    with suppress(InterruptedError), transaction.atomic(using=alias):
        transaction.on_commit(_fail, using=alias)
        if inner:
            with commit_without_sending(*inner):
                yield
        else:
            yield


@dataclass
class Site:
    """The project, connected to a fresh profile. `client` has the rights of its backends."""

    queue: Queue
    client: Client
    tasks: Any
    connection: dict[str, str]
    overrides: list[Any] = field(default_factory=list)
    apps: list[App] = field(default_factory=list)

    def configure(self, queues: tuple[str, ...] = ("default", "mail"), **options: Any) -> None:
        """Replace the backends' options, other than the connection's, until the test ends."""
        self.overrides.append(override_settings(TASKS=backends(queues, **self.connection | options)))
        self.overrides[-1].enable()

    def create_app(self, **options: Any) -> App:
        """Create an app as the backend does, and remember it."""
        self.apps.append(_shared_app.__wrapped__(**options))
        return self.apps[-1]

    def stop_sweeping(self) -> None:
        """End the producers' background threads."""
        for app in self.apps:
            for outbox, _connection in list(app.connection.outboxes._outboxes.values()):
                outbox.sweeper.stop()

    def work(self, *arguments: str, burst: bool = True) -> None:
        """Run the tasks that are due."""
        with restore_process_state():
            call_command("shampoo_work", *arguments, burst=burst)

    def run(self, task: Any, *args: Any, **kwargs: Any) -> Any:
        """Enqueue a task, run it and return its result."""
        result = task.enqueue(*args, **kwargs)
        self.work()
        result.refresh()
        return result
