"""Django's task API: that of Django 6, the django-tasks backport, or both.

Wagtail declares its tasks with the backport even on Django 6. The two read the same ``TASKS`` setting, but each has its
own classes, signals and exceptions. A task must get those of the API that declared it.
"""

import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NamedTuple

import django
from django.core.exceptions import ImproperlyConfigured

BACKPORT = "django_tasks"

# Import the newest API that is installed. Type annotations use its classes, even for objects of the other API.
if django.VERSION >= (6, 0):
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskError, TaskResult
    from django.utils.json import normalize_json

    _NEWEST = "django.tasks"
elif find_spec(BACKPORT):
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskError, TaskResult
    from django_tasks.utils import normalize_json

    _NEWEST = BACKPORT
else:
    raise ImproperlyConfigured("before Django 6, the task API is a package of its own: pip install django-tasks")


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


NEWEST_API = _load_api(_NEWEST)


def list_apis() -> list[TaskApi]:
    """Return the APIs that this process has imported."""
    if _NEWEST != BACKPORT and BACKPORT in sys.modules:
        return [NEWEST_API, _load_api(BACKPORT)]
    return [NEWEST_API]


def api_of(task: Task) -> TaskApi:
    """Return the API that declared a task."""
    return next((api for api in list_apis() if isinstance(task, api.Task)), NEWEST_API)


__all__ = [
    "NEWEST_API",
    "BaseTaskBackend",
    "Task",
    "TaskApi",
    "TaskError",
    "TaskResult",
    "api_of",
    "list_apis",
    "normalize_json",
]
