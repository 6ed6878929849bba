"""Find code that runs under `shampoo work` and has lost its job's context, as a thread that a job starts does.

Such a thread cannot be told from any other. So we mark the contexts that belong to no job instead: those of the
process's main code and of the hooks.
"""

import multiprocessing
import os
from contextvars import ContextVar
from typing import NamedTuple

# It is a variable so that it reaches the processes of handlers, and those that jobs start with `multiprocessing`.
_VARIABLE = "_SHAMPOO_WORKER"

_is_outside_jobs: ContextVar[bool] = ContextVar("is_outside_jobs", default=False)


class WorkCommand(NamedTuple):
    """A running `shampoo work`, and whether its `--project` options name several projects."""

    pid: int
    names_several: bool


def announce_command(*, names_several: bool) -> None:
    """Record that this process is `shampoo work`. Call it from the main thread, before the application is imported."""
    os.environ[_VARIABLE] = f"{os.getpid()} {names_several:d}"
    mark_outside_jobs()


def mark_outside_jobs() -> None:
    """Record that this context, and each copy of it, works for no job."""
    _is_outside_jobs.set(True)


def find_unmarked_command() -> WorkCommand | None:
    """Return the `shampoo work` that this code runs under, unless the code is known to work for no job."""
    if _is_outside_jobs.get() or _VARIABLE not in os.environ:
        return None
    pid, names_several = map(int, os.environ[_VARIABLE].split())
    if pid != os.getpid() and multiprocessing.parent_process() is None:  # another program, which a job has started
        return None
    return WorkCommand(pid, bool(names_several))
