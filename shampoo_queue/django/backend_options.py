"""The `OPTIONS` of a backend in the `TASKS` setting."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from shampoo_queue.app.deployment import DEFAULT_WAIT_SECONDS, UnknownArgumentPolicy
from shampoo_queue.client.connection import check_retry_seconds
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.contract.habits import advise_on_option
from shampoo_queue.django.policies import HANDLER_OPTIONS, JOB_OPTIONS, check_task_options, get_task_options, pick
from shampoo_queue.worker.handlers import PROCESS_OPTIONS, check_handler_options

CONNECTION_OPTIONS = ("url", "token", "profile", "principal", "project", "durability")
QUEUE_OPTIONS = ("concurrency", "lease_seconds", "runs_in", *PROCESS_OPTIONS)
TASK_DEFAULTS = (*JOB_OPTIONS, *HANDLER_OPTIONS, "timezone")
ALL_OPTIONS = (
    *CONNECTION_OPTIONS,
    "retry_seconds",
    "enqueue_on_commit",
    "isolate_tests",
    "setup",
    "unknown_task_seconds",
    *QUEUE_OPTIONS,
    *TASK_DEFAULTS,
)


# Generate no `repr`, because it would show the URL and the token, which are secrets.
@dataclass(frozen=True, repr=False)
class Options:
    """Validated options.

    Attributes:
        connection: The arguments of `App`.
        enqueue_on_commit: Whether a task waits for the transactions in which it is enqueued.
        isolate_tests: Whether the tasks of tests go to a private queue.
        setup: The dotted path of a function that receives a worker's `App`.
        unknown_tasks: How long a task that a worker does not know waits for a newer worker.
        handler: The options of `Worker.handles` that all tasks of a queue share.
        task_defaults: The defaults of `task_options`.
    """

    connection: dict[str, Any]
    enqueue_on_commit: bool
    isolate_tests: bool
    setup: str | None
    unknown_tasks: UnknownArgumentPolicy
    handler: dict[str, Any]
    task_defaults: dict[str, Any]

    def for_task(self, path: str) -> dict[str, Any]:
        """Return a task's options, with the defaults."""
        return self.task_defaults | get_task_options(path)

    def job_options(self, path: str) -> dict[str, Any]:
        """Return the `JobOptions` of a task's jobs. A queue's tasks share a kind, so the label tells them apart."""
        return pick(self.for_task(path), JOB_OPTIONS) | {"label": path[-limit("group") :]}

    def for_tests(self, connection: dict[str, Any]) -> Options:
        """Return the options for a test queue. Tasks run in threads, because a new process uses the real database."""
        return replace(self, connection=connection, handler=pick(self.handler, ("concurrency", "lease_seconds")))

    @classmethod
    def parse(cls, options: Mapping[str, Any]) -> Options:
        """Validate the options. A value of None counts as omitted. Raises `ConfigurationError`."""
        if "cron" in options:
            raise ConfigurationError("cron would run every task: give it to one with @task_options(cron=...)")
        for name in options:
            if name not in ALL_OPTIONS:
                raise ConfigurationError(f"unknown option {safe_name(name)}: {advise_on_option(name, ALL_OPTIONS)}")
        given = {name: value for name, value in options.items() if value is not None}
        connection = pick(given, CONNECTION_OPTIONS)
        for name, value in connection.items():
            if not (isinstance(value, str) and value):
                raise ConfigurationError(f"{name} must be a non-empty string, or None")
        if "retry_seconds" in given:
            connection["retry_seconds"] = check_retry_seconds(given["retry_seconds"])
        enqueue_on_commit = _read_flag(given, "enqueue_on_commit")
        isolate_tests = _read_flag(given, "isolate_tests")
        setup = given.get("setup")
        if not (setup is None or (isinstance(setup, str) and "." in setup)):
            raise ConfigurationError("setup must be the dotted path of a function, such as 'mysite.workers.set_up'")
        wait = given.get("unknown_task_seconds", DEFAULT_WAIT_SECONDS)
        unknown_tasks = UnknownArgumentPolicy.parse("unknown_task_seconds", wait)
        task_defaults = pick(given, TASK_DEFAULTS)
        check_task_options(task_defaults)
        handler = pick(given, QUEUE_OPTIONS)
        _check_handler(handler)
        return cls(connection, enqueue_on_commit, isolate_tests, setup, unknown_tasks, handler, task_defaults)


def _read_flag(options: Mapping[str, Any], name: str) -> bool:
    value = options.get(name, True)
    if not isinstance(value, bool):
        raise ConfigurationError(f"{name} must be True or False")
    return value


def _check_handler(options: Mapping[str, Any]) -> None:
    runs_in = options.get("runs_in", "thread")
    if runs_in not in ("thread", "process"):
        raise ConfigurationError("runs_in must be thread or process; async tasks run in either")
    for name in PROCESS_OPTIONS:
        if name in options and runs_in != "process":
            raise ConfigurationError(f"{name} needs runs_in='process'")
    try:
        check_handler_options(options)
    except InvalidArgument as error:
        raise ConfigurationError(error.detail) from None
