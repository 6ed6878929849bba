"""Shared helpers for the query and retention tests."""

from collections.abc import Callable
from itertools import count
from typing import Any, TypeVar

from shampoo_queue.contract.results import JobRecord
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.queries import Page, list_jobs
from shampoo_queue.storage.commands import Operation
from tests.support.queue import Queue

T = TypeVar("T")

# The principals of add_principals.
WILDCARD = Caller("star")
PROJECT_A = Caller("a")

MISSING_ID = "6f2f1a52-0000-4000-8000-000000000000"


def read_pages(read: Callable[..., Page[T]], **filters: Any) -> list[T]:
    """Return the entries of every page of a listing."""
    entries: list[T] = []
    cursor = None
    while cursor != "":
        page = read(cursor=cursor, **filters)
        assert page.cursor != cursor
        entries += page.entries
        cursor = page.cursor
    return entries


def all_jobs(queue: Queue, caller: Caller, **filters: Any) -> list[JobRecord]:
    """Return every job that a principal can list."""
    return read_pages(lambda **options: queue.shampoo.execute(list_jobs(caller, **options)), **filters)


def after_each_step(operation: Operation[T], callback: Callable[[int], object]) -> Operation[T]:
    """Run an operation, passing each step's index to ``callback`` once its reply has arrived."""
    reply, steps = None, count()
    while True:
        try:
            step = operation.send(reply)
        except StopIteration as stop:
            result: T = stop.value
            return result
        reply = yield step
        callback(next(steps))
