"""The options of single tasks: retries, limits and schedules."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypedDict, Unpack

from django.tasks.base import Task

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.contract.habits import advise_on_option
from shampoo_queue.contract.option_types import Duration
from shampoo_queue.django.compat import list_apis
from shampoo_queue.operations import schedules
from shampoo_queue.operations.calls.arguments import encode_job_options
from shampoo_queue.util.signatures import read_signature
from shampoo_queue.worker.handlers import ExceptionClasses, check_handler_options


class TaskOptions(TypedDict, total=False):
    """The options of `task_options`. The backend's ``OPTIONS`` can set a default for each, except ``cron``.

    They mean the same as for `App.job`, apart from the differences below. None counts as omitted.

    Attributes:
        max_attempts: Without it, a task that raises fails at once.
        retry_on: It needs ``max_attempts``, as do ``no_retry_on`` and ``backoff``.
        time_limit: Even an async task runs in a thread, which cannot be killed, unless the backend has
            ``"runs_in": "process"``.
        timezone: Defaults to the setting ``TIME_ZONE``.
    """

    max_attempts: int | None
    backoff: Sequence[Duration] | None
    retry_on: ExceptionClasses | None
    no_retry_on: ExceptionClasses | None
    time_limit: Duration | None
    ttl_seconds: Duration | None
    cron: str | None
    timezone: str | None


JOB_OPTIONS = ("max_attempts", "ttl_seconds")  # stored with each job
HANDLER_OPTIONS = ("backoff", "retry_on", "no_retry_on", "time_limit")  # applied by the worker

# Each task's options. The key is the task's path, so that a copy made by `Task.using` gets the same options.
_options: dict[str, dict[str, Any]] = {}
_cron_tasks: dict[str, Task] = {}


def task_options[T](**options: Unpack[TaskOptions]) -> Callable[[T], T]:
    """Return a decorator that gives a task its own options. Put it above ``@task``.

    It returns the task unchanged, so other backends ignore it. For a task of another package, call it in one of your
    ``tasks`` modules: ``task_options(max_attempts=3)(their_task)``. A second call adds to the first.

    It takes these options of `App.job`, and [`TaskOptions`][] says what differs in Django:

    - ``max_attempts`` and ``ttl_seconds``, from [`JobOptions`][shampoo_queue.contract.JobOptions].
    - ``backoff``, ``retry_on``, ``no_retry_on`` and ``time_limit``, from
      [`ExecutionOptions`][shampoo_queue.worker.handlers.ExecutionOptions].
    - ``cron`` and ``timezone``, from [`JobSettings`][shampoo_queue.app.app.JobSettings].

    Raises:
        ConfigurationError: An option is unknown or invalid, the task already has another ``cron``, or the decorator
            is below ``@task``.
    """

    def record(task: Any) -> Any:
        if not any(isinstance(task, api.Task) for api in list_apis()):
            raise ConfigurationError("task_options takes a task: put it above @task")
        path = task.module_path
        earlier = get_task_options(path)
        merged = earlier | {name: value for name, value in options.items() if value is not None}
        if "cron" in earlier and earlier["cron"] != merged["cron"]:
            raise ConfigurationError(f"task {path} already has a cron: for another schedule, add a task that calls it")
        try:
            check_task_options(merged)
            if "cron" in merged:
                _check_callable_without_arguments(task)
        except ConfigurationError as error:
            raise ConfigurationError(f"task {path}: {error}") from None
        _options[path] = merged
        if "cron" in merged:
            _cron_tasks[path] = task
        return task

    return record


def get_task_options(path: str) -> dict[str, Any]:
    """Return what `task_options` has recorded for a task."""
    return _options.get(path, {})


def list_task_options() -> list[dict[str, Any]]:
    """Return what `task_options` has recorded for each task, of any backend."""
    return list(_options.values())


def list_cron_tasks() -> list[Task]:
    """Return the tasks that have a schedule."""
    return list(_cron_tasks.values())


def pick(options: Mapping[str, Any], names: Sequence[str]) -> dict[str, Any]:
    """Return those of the options that have one of these names."""
    return {name: options[name] for name in names if name in options}


def check_task_options(options: Mapping[str, Any]) -> None:
    """Raise `ConfigurationError` unless these are valid `TaskOptions`."""
    known = TaskOptions.__optional_keys__
    for name in options:
        if name not in known:
            raise ConfigurationError(f"unknown option {safe_name(name)}: {advise_on_option(name, known)}")
    try:
        encode_job_options(pick(options, JOB_OPTIONS))
        check_handler_options(pick(options, HANDLER_OPTIONS))
        if "cron" in options or "timezone" in options:
            schedules.define("task", options.get("cron", "* * * * *"), options.get("timezone", "UTC"))
    except InvalidArgument as error:
        raise ConfigurationError(error.detail) from None


def _check_callable_without_arguments(task: Task) -> None:
    context = [None] if task.takes_context else []
    try:
        read_signature(task.func).bind(*context)
    except TypeError as error:
        raise ConfigurationError(f"every parameter of a cron task needs a default: {error}") from None
