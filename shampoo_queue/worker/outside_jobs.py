"""Find code that runs under `shampoo work` and has lost its job's context, as a thread that a job starts does.

Such a thread cannot be told from any other. So we mark the contexts that belong to no job instead: those of the
process's main code and of the hooks.
"""

import multiprocessing
import os
from contextvars import ContextVar

# It is a variable so that it reaches the processes of handlers, and those that jobs start with `multiprocessing`.
_VARIABLE = "_SHAMPOO_WORKER"

_is_outside_jobs: ContextVar[bool] = ContextVar("is_outside_jobs", default=False)


def announce_command(*, names_several: bool) -> None:
    """Record that this process is `shampoo work`. Call it from the main thread, before the application is imported."""
    os.environ[_VARIABLE] = f"{os.getpid()} {names_several:d}"
    mark_outside_jobs()


def mark_outside_jobs() -> None:
    """Record that this context, and each copy of it, works for no job."""
    _is_outside_jobs.set(True)


def is_project_unknown(*, app_names_several: bool) -> bool:
    """Return whether this code may work for a job of a `shampoo work` whose app or options name several projects."""
    if _is_outside_jobs.get() or _VARIABLE not in os.environ:
        return False
    pid, command_names_several = map(int, os.environ[_VARIABLE].split())
    if pid != os.getpid() and multiprocessing.parent_process() is None:  # another program, which a job has started
        return False
    return app_names_several or bool(command_names_several)
