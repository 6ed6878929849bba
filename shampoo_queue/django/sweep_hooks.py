"""The hooks with which a worker sends what is left in the outbox.

Handler processes import and run a worker's hooks too. They do not call `add_sweep_hooks`, so they sweep nothing.
"""

from collections.abc import Sequence
from datetime import timedelta

from django.db import connections

from shampoo_queue.django.backend import ShampooBackend
from shampoo_queue.django.outbox import Outbox
from shampoo_queue.worker import Worker

_served: list[tuple[ShampooBackend, str | None]] = []  # the backend, with each profile of the worker


def add_sweep_hooks(worker: Worker, backend: ShampooBackend, profiles: Sequence[str], *, burst: bool) -> None:
    """Have a worker sweep for as long as it runs, or with ``burst`` once before its first claim."""
    if backend.is_isolated:
        return
    names: Sequence[str | None] = profiles or [None]
    _served[:] = [(backend, profile) for profile in names]
    worker.on_startup(sweep_once if burst else start_sweeping)
    worker.on_shutdown(stop_sweeping)


def _list_outboxes() -> list[Outbox]:
    return [backend.outbox(profile) for backend, profile in _served]


def sweep_once() -> None:
    """Send every row that is due, however new."""
    for outbox in _list_outboxes():
        outbox.sweep(min_age=timedelta())
        connections.close_all()


def start_sweeping() -> None:
    """Start the threads."""
    for outbox in _list_outboxes():
        outbox.sweeper.start()


def stop_sweeping() -> None:
    """End the threads."""
    for outbox in _list_outboxes():
        outbox.sweeper.stop()
