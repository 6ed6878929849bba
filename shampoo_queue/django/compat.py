"""Django's task API: its own, and that of the django-tasks backport.

Wagtail declares its tasks with the backport. The two read the same ``TASKS`` setting, but each has its
own classes, signals and exceptions. A task must get those of the API that declared it.
"""

import sys
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple

from django.tasks.base import Task

BACKPORT = "django_tasks"


class TaskApi(NamedTuple):
    """The parts of one API that a backend uses."""

    backends: Any
    signals: Any
    Task: Any
    TaskContext: Any
    TaskError: Any
    TaskResult: Any
    TaskResultStatus: Any
    InvalidTask: type[Exception]
    TaskResultDoesNotExist: type[Exception]


@cache
def _load_api(package: str) -> TaskApi:
    base = import_module(f"{package}.base")
    exceptions = import_module(f"{package}.exceptions")
    return TaskApi(
        backends=import_module(package).task_backends,
        signals=import_module(f"{package}.signals"),
        Task=base.Task,
        TaskContext=base.TaskContext,
        TaskError=base.TaskError,
        TaskResult=base.TaskResult,
        TaskResultStatus=base.TaskResultStatus,
        InvalidTask=exceptions.InvalidTaskError if package == BACKPORT else exceptions.InvalidTask,
        TaskResultDoesNotExist=exceptions.TaskResultDoesNotExist,
    )


DJANGO_API = _load_api("django.tasks")


def list_apis() -> list[TaskApi]:
    """Return the APIs that this process has imported."""
    if BACKPORT in sys.modules:
        return [DJANGO_API, _load_api(BACKPORT)]
    return [DJANGO_API]


def api_of(task: Task) -> TaskApi:
    """Return the API that declared a task."""
    return next((api for api in list_apis() if isinstance(task, api.Task)), DJANGO_API)
