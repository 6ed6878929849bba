"""Raise a message's error from its commit.

Django skips the callbacks after one that raises, so the one that does must follow those of all our messages and jobs.
"""

from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

type AddCallback = Callable[[Callable[[], None]], None]

_latest: WeakKeyDictionary[Any, Report] = WeakKeyDictionary()  # by connection; spares most enqueues a search


class Report:
    """A commit's callback that raises the first error of its messages."""

    def __init__(self) -> None:
        self.error: Exception | None = None

    def __call__(self) -> None:
        error, self.error = self.error, None
        if error:
            raise error


def add_report(connection: Any, add_callback: AddCallback, report: Report) -> Report:
    """Make a report the last callback of a connection's commit, and return it."""
    add_callback(report)
    savepoints, _, _ = connection.run_on_commit[-1]
    savepoints.clear()  # the report serves the earlier messages too, so no savepoint's rollback may remove it
    _latest[connection] = report
    return report


def move_report_to_end(connection: Any, add_callback: AddCallback) -> Report | None:
    """Like `add_report`, for the report that the commit has already, if any."""
    entries = connection.run_on_commit
    if report := _latest.pop(connection, None):
        for index in reversed(range(len(entries))):
            if entries[index][1] is report:
                del entries[index]
                return add_report(connection, add_callback, report)
    return None
