"""A Django project inside the test process."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any

from django.core.management import call_command
from django.db import transaction
from django.test import override_settings

from shampoo_queue import Client
from shampoo_queue.django.backend import _shared_outbox
from shampoo_queue.outbox.outbox import Outbox
from tests.support.cli import restore_process_state
from tests.support.queue import Queue

ALIASES = ("default", "other")
BACKEND = "shampoo_queue.django.ShampooBackend"
IMMEDIATE = {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}

api: Any = import_module("django.tasks")


def backends(queues: tuple[str, ...] = ("default", "mail"), **options: Any) -> dict[str, Any]:
    """Return a value for TASKS, with two backends of ours and one of Django's."""
    ours = {"BACKEND": BACKEND, "QUEUES": queues, "OPTIONS": options}
    return {"default": ours, "second": ours, "immediate": IMMEDIATE}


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
    outboxes: list[Outbox] = field(default_factory=list)

    def configure(self, queues: tuple[str, ...] = ("default", "mail"), **options: Any) -> None:
        """Replace the backends' options, other than the connection's, until the test ends."""
        self.overrides.append(override_settings(TASKS=backends(queues, **self.connection | options)))
        self.overrides[-1].enable()

    def create_outbox(self, *args: Any, **kwargs: Any) -> Outbox:
        """Create an outbox as the backend does, and remember it."""
        self.outboxes.append(_shared_outbox.__wrapped__(*args, **kwargs))
        return self.outboxes[-1]

    def stop_sweeping(self) -> None:
        """End the producers' background threads."""
        for outbox in self.outboxes:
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
