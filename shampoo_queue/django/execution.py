"""Run tasks in a worker, and send their signals."""

import inspect
import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple

import django
from asgiref.sync import async_to_sync
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.tasks.base import Task, TaskResult
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

from shampoo_queue.app import App
from shampoo_queue.app.transactions import sweeping
from shampoo_queue.client.environment import DEFAULT_NAME, Environment
from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import InvalidArgument, JobFailed, RequestRejected, Unavailable
from shampoo_queue.django.backend import ShampooBackend, parse_kind
from shampoo_queue.django.backend_options import Options
from shampoo_queue.django.compat import DJANGO_API, api_of
from shampoo_queue.django.discovery import check_decorators, class_path, find_task, list_queue_names, list_tasks
from shampoo_queue.django.payloads import (
    UndeclaredTask,
    UnknownTask,
    check_keys,
    decode_error,
    decode_result,
    read_task_path,
    update_result,
)
from shampoo_queue.django.policies import list_cron_tasks, pick
from shampoo_queue.util.shortening import format_traceback, summarize_error
from shampoo_queue.worker import Defer, Fail, Job, JobResult, Lost, Release, Result, Suspended, django_connections
from shampoo_queue.worker.decisions.exceptions import mark_implicit
from shampoo_queue.worker.handler_results import trim_traceback
from shampoo_queue.worker.handlers import DEFAULT_BACKOFF, Handler, RetryFilter, backoff_seconds
from shampoo_queue.worker.invoke import await_handler, call_unwrapping

DEFAULT_QUEUE = "default"
UNAVAILABLE_DELAY_SECONDS = 1.0
SELECTION_VARIABLE = "_SHAMPOO_DJANGO_SELECTION"

log = logging.getLogger("shampoo_queue.django")


class Selection(NamedTuple):
    """What `manage.py shampoo_work` was asked to run. The environment carries it to supervised processes."""

    alias: str
    queue_names: list[str]  # empty means all queues, which are listed anew after each reload
    concurrency: int | None

    def export(self) -> None:
        """Put it in the environment."""
        os.environ[SELECTION_VARIABLE] = json.dumps(self)

    @classmethod
    def from_environment(cls) -> Selection:
        """Return what `export` stored."""
        return cls(*json.loads(os.environ[SELECTION_VARIABLE]))


class _Ending(NamedTuple):
    """How a task ended, kept from its handler's return until the outcome is stored."""

    result: TaskResult
    error: BaseException | None


# How each task ended, kept for the `task_finished` signal. This lets `_send_finished` pass on the original exception.
# It also saves reading the job, which retention may have deleted by then.
_endings: dict[Job, _Ending] = {}


def build_app(backend: ShampooBackend, queue_names: Sequence[str], concurrency: int | None = None) -> App:
    """Return an app that runs these queues, or else all. `concurrency` applies to each, unless the options set it."""
    connection = backend.config.connection
    # Claim from one project only. Other projects may belong to other sites, whose tasks we do not know.
    project = Environment.read(project=connection.get("project")).project or DEFAULT_NAME
    app = App(**connection, projects=[project], isolate_tests=False)
    app.worker.sweeping = partial(sweeping, lambda profile: [] if backend.is_isolated else [backend.outbox(profile)])
    options = backend.config.handler.copy()
    if concurrency:
        options.setdefault("concurrency", concurrency)
    queue_names = queue_names or sorted(backend.queues or {DEFAULT_QUEUE, *list_queue_names(backend.alias)})
    for name in queue_names:
        app.worker.handles(backend.kind(name), **options)(run_task)
        app.worker._handlers[backend.kind(name)].choose_policy = _Policies(backend.config).choose  # noqa: SLF001
    for task in list_tasks(backend.alias):
        if task.queue_name in queue_names:
            check_decorators(task)
    for task in list_cron_tasks():
        if task.backend == backend.alias and task.queue_name in queue_names:
            _schedule(app, backend, task, project)
    app.worker.on_startup(set_up_django)
    app.worker.on_done(_send_finished)
    app.worker.on_lost(_forget)
    if backend.config.setup:
        _import_setup(backend)(app)
    if app.connection.enqueue_hooks.functions:
        log.warning("the on_enqueue hook from setup never runs for Django tasks: pass its values as task arguments")
    return app


def _schedule(app: App, backend: ShampooBackend, task: Task, project: str) -> None:
    options = backend.config.for_task(task.module_path)
    app.worker.schedule(
        backend.kind(task.queue_name),
        options["cron"],
        name=task.module_path,
        timezone=options.get("timezone", settings.TIME_ZONE),
        project=project,
        payload={"task": task.module_path},
        priority=int(task.priority),
        **backend.config.job_options(task.module_path),
    )


class _Policies:
    """Gives the worker the time limit and the name of each task of one queue; see `Handler.choose_policy`."""

    def __init__(self, config: Options) -> None:
        self._config = config
        # Cache handlers only for tasks that exist. Paths come from payloads, so unknown ones could fill the cache.
        self._by_path: dict[str, Handler] = {}

    def choose(self, handler: Handler, payload: str) -> Handler:
        path = read_task_path(payload)
        if path is None or (task := find_task(path)) is None:
            return handler  # `run_task` will defer or fail the job
        path = task.module_path  # the payload may name an alias, but options are recorded under the task's own path
        if path not in self._by_path:
            options = self._config.for_task(path)
            # The `no_retry_on` that we set here only controls whether a task is retried after exceeding its time limit.
            # If the task raises an exception, `run_task` decides whether to retry.
            retries_timeout = "max_attempts" in options and _build_filter(options).allows(TimeoutError)
            self._by_path[path] = replace(
                handler,
                task=path,
                attempts=options.get("max_attempts", handler.attempts),
                no_retry_on=None if retries_timeout else TimeoutError,
                **pick(options, ("time_limit", "backoff")),
            )
        return self._by_path[path]


def _build_filter(options: Mapping[str, Any]) -> RetryFilter:
    return RetryFilter.parse(options.get("retry_on"), options.get("no_retry_on"))


def _import_setup(backend: ShampooBackend) -> Callable[[App], object]:
    """Return the function that the option ``setup`` names. Raises `ImproperlyConfigured`."""
    try:
        function: Callable[[App], object] = import_string(backend.config.setup)
    except ImportError as error:
        raise ImproperlyConfigured(f"TASKS[{backend.alias!r}]: cannot import setup: {error}") from error
    return function


def set_up_django() -> None:
    """Load the settings, apps and tasks in a process that `manage.py` did not start."""
    if not apps.ready:
        django.setup()
    # Import the URLconf, to load the tasks that are declared beside views. Django's system checks import it too, but
    # they do not run in the child processes of --processes and --reload, or in handler processes.
    urlconf = getattr(settings, "ROOT_URLCONF", None)
    if urlconf and isinstance(urlconf, str):  # it may also be the module itself
        import_module(urlconf)


def run_task(job: Job) -> Result:
    """Handle a task's job."""
    alias, queue_name = parse_kind(job.kind)
    backend = DJANGO_API.backends[alias]
    try:
        result = decode_result(backend.client.job(job.job_id), job.payload, alias, queue_name)
    except Unavailable, RequestRejected:
        raise Defer("could not read the job", delay_seconds=UNAVAILABLE_DELAY_SECONDS) from None
    except UndeclaredTask as error:
        raise backend.config.unknown_tasks.decide(backend.client, job.job_id, str(error)) from None
    except UnknownTask as error:
        raise Fail(str(error), error=AttemptError(class_path(UnknownTask), str(error))) from None
    api = api_of(result.task)
    if result.status != api.TaskResultStatus.RUNNING:
        raise Lost("the job was cancelled, or its lease has expired")
    api.signals.task_started.send_robust(type(backend), task_result=result)
    try:
        value = call_unwrapping(partial(_call, result), job)
    except Defer, Fail, Release, Lost, Suspended:
        raise
    except BaseException as error:
        run = job._run  # noqa: SLF001
        if run.async_calls.is_leaving and run.blocker is None:  # a cancellation or a group stands for `Suspended`
            raise Suspended from error
        options = backend.config.for_task(result.task.module_path)
        attempts = min(options.get("max_attempts", 1), job.max_attempts)
        if job.attempts < attempts and _build_filter(options).allows(type(error)):
            raise _retry(error, backoff_seconds(options.get("backoff", DEFAULT_BACKOFF), job.attempts)) from error
        raise _fail(backend, job, result, error) from error
    try:
        value_json = _encode_return_value(result.task, value)
    except Exception as error:
        # Never retry, because the task has done its work.
        raise _fail(backend, job, result, error, "cannot store the task's return value: ") from error
    update_result(result, status=api.TaskResultStatus.SUCCESSFUL, _return_value=json.loads(value_json))
    _remember(backend, job, _Ending(result, None))
    return Result(value_json)


def _retry(error: BaseException, delay_seconds: float) -> Release:
    cause = _describe(error)
    return mark_implicit(Release(f"{type(error).__name__}: {cause.message}", delay_seconds=delay_seconds, error=cause))


def _fail(backend: ShampooBackend, job: Job, result: TaskResult, error: BaseException, context: str = "") -> Fail:
    """Record that a task has failed, and return the exception that ends its job."""
    api = api_of(result.task)
    cause = _describe(error)
    update_result(result, status=api.TaskResultStatus.FAILED, errors=[*result.errors, decode_error(cause, api)])
    _remember(backend, job, _Ending(result, error))
    return mark_implicit(Fail(f"{context}{type(error).__name__}: {cause.message}", error=cause))


def _encode_return_value(task: Task, value: object) -> str:
    value_json = json.dumps(normalize_json(value), ensure_ascii=False, allow_nan=False)
    try:
        check_keys(value, f"the return value of {task.module_path}")
    except InvalidArgument as error:
        log.warning("%s", error.detail)  # the work is done, and most callers never read the value
    return value_json


def _call(result: TaskResult, job: Job) -> Any:
    task = result.task
    args = [api_of(task).TaskContext(task_result=result), *result.args] if task.takes_context else result.args
    if inspect.iscoroutinefunction(task.func):  # end the run on the task's loop, whose end would cancel running steps
        return async_to_sync(await_handler)(job, task.acall(*args, **result.kwargs))
    return task.call(*args, **result.kwargs)


def _describe(error: BaseException) -> AttemptError:
    # Use the summary for the message too, because it copes with an exception whose `__str__` raises.
    summary = summarize_error(error, trim_traceback(error))
    return AttemptError(class_path(type(error)), str(summary), format_traceback(summary) + "\n")


def _remember(backend: ShampooBackend, job: Job, ending: _Ending) -> None:
    # Store nothing in a handler process. The hooks that read and clear `_endings` run in its parent.
    if backend.config.handler.get("runs_in") == "process":
        return
    update_result(ending.result, finished_at=timezone.now())
    _endings[job] = ending
    # If the job is lost, the `on_lost` hook may have run already, so remove the entry here. Avoid `job.lost`, because
    # reading it tells the worker that the task has seen the loss and stopped early.
    if job._lease_handle.is_lost():  # noqa: SLF001
        _forget(job)


def _forget(job: Job) -> None:
    _endings.pop(job, None)


def _send_finished(job: Job, stored: JobResult) -> None:
    ending = _endings.pop(job, None)
    if stored.outcome not in ("completed", "failed"):
        return
    alias, _ = parse_kind(job.kind)
    backend = DJANGO_API.backends[alias]
    has_failed = stored.outcome == "failed"
    # Read the result from the queue if `_endings` has none, or if the job failed although the task returned normally.
    # For example, a job fails if its task's return value is too large.
    if ending is None or (has_failed and ending.error is None):
        try:
            ending = _Ending(backend.get_result(job.job_id), None)
        except backend.api.TaskResultDoesNotExist:
            return
    if not has_failed:
        _notify(backend, ending.result)
        return
    tracebacks = [error.traceback for error in ending.result.errors]
    failure = ending.error or JobFailed(job.job_id, "failed", "\n".join([stored.reason, *tracebacks[-1:]]))
    try:
        raise failure  # noqa: TRY301 - receivers, such as Django's own logging, take it from `sys.exc_info()`
    except BaseException:
        # Use `with_traceback`, because assigning to `__traceback__` fails if the exception is a frozen dataclass.
        failure.with_traceback(trim_traceback(failure))
        _notify(backend, ending.result)


def _notify(backend: ShampooBackend, result: TaskResult) -> None:
    # Close broken and expired database connections before and after the signal's receivers run. This hook runs in a
    # different thread from the task, so it has its own connections.
    with django_connections.RequestScope():
        api_of(result.task).signals.task_finished.send_robust(type(backend), task_result=result)
