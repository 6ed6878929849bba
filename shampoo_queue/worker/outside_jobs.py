"""Find code that runs beside a worker and may have lost its job's context, as a thread that a job starts does.

Such a thread cannot be told from any other. So we mark the contexts that belong to no job instead: those of the
process's main code and of the hooks.
"""

import multiprocessing
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

# It is a variable so that it reaches the processes of handlers, and those that jobs start with `multiprocessing`.
_VARIABLE = "_SHAMPOO_WORKER"

_is_outside_jobs: ContextVar[bool] = ContextVar("is_outside_jobs", default=False)
_test_jobs: list[set[threading.Thread]] = []  # for each job that a test is running, the threads that are older
_shared_workers: list[bool] = []  # for each worker that shares this process, whether its options name several projects


def announce_command(*, names_several: bool) -> None:
    """Record that this process is `shampoo work`. Call it from the main thread, before the application is imported."""
    os.environ[_VARIABLE] = f"{os.getpid()} {names_several:d}"
    mark_outside_jobs()


def mark_outside_jobs() -> None:
    """Record that this context, and each copy of it, works for no job."""
    _is_outside_jobs.set(True)


@contextmanager
def watching_new_threads() -> Iterator[None]:
    """Surround a test's job. The threads that begin meanwhile count as that job's."""
    older = set(threading.enumerate())
    _test_jobs.append(older)
    try:
        yield
    finally:
        _test_jobs.remove(older)


@contextmanager
def sharing_process(*, names_several: bool) -> Iterator[None]:
    """Surround a worker that may have other threads beside it, such as those of a web server."""
    _shared_workers.append(names_several)
    try:
        with _is_outside_jobs.set(True):
            yield
    finally:
        _shared_workers.remove(names_several)


def is_project_unknown(*, app_names_several: bool) -> bool:
    """Return whether this code must be taken to work for a job, in an app or a command of several projects."""
    if _is_outside_jobs.get():
        return False
    if app_names_several and any(threading.current_thread() not in older for older in _test_jobs.copy()):
        return True
    if _VARIABLE not in os.environ:
        return False
    pid, command_names_several = map(int, os.environ[_VARIABLE].split())
    if pid != os.getpid() and multiprocessing.parent_process() is None:  # another program, which a job has started
        return False
    return app_names_several or bool(command_names_several)


def is_project_in_doubt(*, app_names_several: bool) -> bool:
    """Return whether this code may work for a job, beside an `App.run` whose app or options name several projects."""
    return bool(_shared_workers) and not _is_outside_jobs.get() and (app_names_several or any(_shared_workers))
