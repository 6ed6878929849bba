"""The Django app: it loads every installed app's tasks, and registers the system checks."""

from collections.abc import Iterator, Sequence
from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error
from django.utils.module_loading import autodiscover_modules

from shampoo_queue.app.django_tests import is_under_test
from shampoo_queue.client.environment import LOCAL_SCHEMES, read_url
from shampoo_queue.django.backend import ShampooBackend
from shampoo_queue.django.compat import DJANGO_API
from shampoo_queue.django.discovery import list_tasks
from shampoo_queue.django.execution import set_up_django
from shampoo_queue.django.policies import get_task_options, list_task_options
from shampoo_queue.outbox.django.table import DjangoTable
from shampoo_queue.transactions.django_databases import APP_NAME, find_layout

# SQLite transaction modes that take the write lock at BEGIN, and wait if it is held. In the default mode, a transaction
# that reads and then writes can fail at once with "database is locked".
LOCKING_MODES = ("IMMEDIATE", "EXCLUSIVE")
RETRY_OPTIONS = ("retry_on", "backoff")


class ShampooConfig(AppConfig):
    """Imports every app's tasks at startup, because a worker looks for a job's task only in loaded modules."""

    name = APP_NAME
    label = "shampoo"
    verbose_name = "shampoo_queue"

    def ready(self) -> None:
        checks.register(check_backends)
        checks.register(check_outbox)
        checks.register(check_sqlite)
        checks.register(check_deployment, deploy=True)
        autodiscover_modules("tasks")


def list_backends() -> list[ShampooBackend]:
    """Return the configured backends that are ours."""
    return [backend for backend in DJANGO_API.backends.all() if isinstance(backend, ShampooBackend)]


def check_backends(**kwargs: Any) -> Iterator[checks.CheckMessage]:
    """Check the settings. This never connects to Redis, because it runs before almost every management command."""
    for backend in list_backends():
        try:
            _ = backend.settings
        except ImproperlyConfigured as error:
            yield checks.Error(str(error), id="shampoo.E002")
            continue
        if not backend.queues:
            yield checks.Warning(
                f"TASKS[{backend.alias!r}] accepts any queue name, but workers know only those in task declarations.",
                hint="List the names in QUEUES, or pass the others to shampoo_work with --queue.",
                id="shampoo.W001",
            )
        yield from _check_retry_options(backend)


def _check_retry_options(backend: ShampooBackend) -> Iterator[checks.CheckMessage]:
    """Warn about options that retry nothing, because a task without ``max_attempts`` fails at its first error."""
    defaults = backend.settings.task_defaults
    if "max_attempts" in defaults:
        return
    set_up_django()  # imports the URLconf, so that tasks that are declared beside views are checked too
    tasks = {task.module_path: get_task_options(task.module_path) for task in list_tasks(backend.alias)}
    for name in RETRY_OPTIONS:
        for path, options in tasks.items():
            if options.get(name) and "max_attempts" not in options:
                yield checks.Warning(
                    f"The task {path} has the option {name!r}, but is never retried.",
                    hint="Add max_attempts to its task_options, for example max_attempts=3.",
                    id="shampoo.W005",
                )
        # Look at the tasks of all backends, because `using(backend=...)` can send any of them to this one.
        is_used = any("max_attempts" in options and name not in options for options in list_task_options())
        if defaults.get(name) and not is_used:
            yield checks.Warning(
                f"TASKS[{backend.alias!r}] has the option {name!r}, but no task that it applies to is retried.",
                hint="Add 'max_attempts' to its OPTIONS, for example 'max_attempts': 3.",
                id="shampoo.W005",
            )


def check_outbox(databases: Sequence[str] | None = None, **kwargs: Any) -> Iterator[checks.CheckMessage]:
    """Warn about a missing outbox table. If Django names no databases, only the default one is asked."""
    if is_under_test():  # tests do not use the outbox, and may forbid queries
        return
    backends = list_backends()  # without one, the app is installed for the jobs of an `App`
    if backends and all(backend.options.get("enqueue_on_commit") is False for backend in backends):
        return
    for alias in find_layout().outboxes:
        if alias in ([DEFAULT_DB_ALIAS] if databases is None else databases) and _lacks_outbox(alias):
            yield checks.Warning(
                f"DATABASES[{alias!r}] has no outbox table, so no task can be enqueued in its transactions.",
                hint=f"Run 'manage.py migrate --database {alias}'.",
                id="shampoo.W006",
            )


def _lacks_outbox(alias: str) -> bool:
    try:
        return not DjangoTable(alias).exists()
    except Error:  # checks also run where the database is out of reach, as in the build of an image
        return False


def check_sqlite(**kwargs: Any) -> Iterator[checks.CheckMessage]:
    """Warn about a SQLite database in which a task's write can fail a request."""
    if not list_backends():
        return
    for alias, database in settings.DATABASES.items():
        name = str(database.get("NAME"))
        is_in_memory = name == ":memory:" or "mode=memory" in name
        mode = str(database.get("OPTIONS", {}).get("transaction_mode")).upper()
        if database["ENGINE"].endswith(("sqlite3", "spatialite")) and not is_in_memory and mode not in LOCKING_MODES:
            yield checks.Warning(
                f"DATABASES[{alias!r}] is SQLite, and a worker writes to it beside the site. A transaction that reads "
                "before it writes then fails with 'database is locked', without waiting.",
                hint='Set its OPTIONS to {"transaction_mode": "IMMEDIATE", "timeout": 20}.',
                id="shampoo.W003",
            )


def check_deployment(**kwargs: Any) -> Iterator[checks.CheckMessage]:
    """Warn about a queue that other machines cannot reach."""
    for backend in list_backends():
        url = backend.options.get("url") or read_url()
        if str(url).startswith(LOCAL_SCHEMES):
            yield checks.Warning(
                f"TASKS[{backend.alias!r}] uses a local queue, which other machines and containers do not share.",
                hint="Set SHAMPOO_URL, or the option 'url'.",
                id="shampoo.W002",
            )
