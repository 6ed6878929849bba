"""Find the task or exception class that a stored path names, among those that this process has loaded.

Whoever can create a job chooses these paths. So nothing here imports a module, or runs code of the objects that it
passes, such as a module's `__getattr__` or the `__class__` property of a lazy object.
"""

import sys
from inspect import getattr_static
from typing import Any

from django.tasks.base import Task

from shampoo_queue.app.definition import Definition
from shampoo_queue.contract.errors import ConfigurationError, JobFailed
from shampoo_queue.django.compat import list_apis

_declared: dict[str, Task] = {}
_definitions: dict[str, Definition] = {}


def record_task(task: Task) -> None:
    """Remember a task. The copies that `Task.using` makes do not replace it."""
    known = _declared.get(task.module_path)
    if known is None or known.func is not task.func:
        _declared[task.module_path] = task
        _definitions[task.module_path] = Definition(task.func)


def check_decorators(task: Task) -> None:
    """Raise `ConfigurationError` if a declared task has a wrapper above `@task`, which a worker would skip."""
    if _definitions[task.module_path].is_wrapped(task):
        raise ConfigurationError(f"{task.module_path}: a worker would skip the decorator above @task: move it below")


def list_tasks(alias: str) -> list[Task]:
    """Return the tasks that were declared for a backend."""
    return [task for task in _declared.values() if task.backend == alias]


def list_queue_names(alias: str) -> set[str]:
    """Return the queues that a backend's tasks were declared with."""
    return {task.queue_name for task in list_tasks(alias)}


def find_task(path: str) -> Task | None:
    """Return the task with this `module_path`, or None."""
    if path in _declared:
        return _declared[path]
    # Search the loaded modules too. `using(backend=...)` can send us a task that was declared for another type of
    # backend, and is therefore not in `_declared`.
    found = _find_loaded(path)
    if any(issubclass(type(found), api.Task) for api in list_apis()):
        return found
    return None


def class_path(cls: type) -> str:
    """Return a class's module and qualified name."""
    return f"{cls.__module__}.{cls.__qualname__}"


def safe_exception_path(path: str) -> str:
    """Return a path that `TaskError.exception_class` can resolve without an import.

    Django cannot resolve a nested class, such as `User.DoesNotExist`, so that gives the nearest base class that it can.
    A path that names no loaded exception gives `JobFailed`.
    """
    found = _find_loaded(path)
    if issubclass(type(found), type):
        for base in found.__mro__:
            is_top_level = getattr_static(sys.modules.get(base.__module__), base.__qualname__, None) is base
            if is_top_level and issubclass(base, BaseException):
                return class_path(base)
    return class_path(JobFailed)


def _find_loaded(path: str) -> Any:
    module = path
    names: list[str] = []
    while module and module not in sys.modules:
        module, _, name = module.rpartition(".")
        names.append(name)
    found = sys.modules.get(module)
    for name in reversed(names):
        found = getattr_static(found, name, None)
    return found
