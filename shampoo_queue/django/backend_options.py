"""The `OPTIONS` of a backend in the `TASKS` setting."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from shampoo_queue.client.connection import check_retry_seconds
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.contract.habits import advise_on_option
from shampoo_queue.contract.validation import advise_on_decimal_point
from shampoo_queue.django.policies import HANDLER_OPTIONS, JOB_OPTIONS, check_task_options, get_task_options, pick
from shampoo_queue.operations.calls.arguments import is_integer
from shampoo_queue.worker.handlers import PROCESS_OPTIONS, check_handler_options

CONNECTION_OPTIONS = ("url", "token", "profile", "principal", "project", "durability")
QUEUE_OPTIONS = ("concurrency", "lease_seconds", "runs_in", *PROCESS_OPTIONS)
TASK_DEFAULTS = (*JOB_OPTIONS, *HANDLER_OPTIONS, "timezone")
ALL_OPTIONS = (
    *CONNECTION_OPTIONS,
    "retry_seconds",
    "enqueue_on_commit",
    "setup",
    "retries",
    *QUEUE_OPTIONS,
    *TASK_DEFAULTS,
)
MAX_RETRIES = limit("attempts") - 1


# Generate no `repr`, because it would show the URL and the token, which are secrets.
@dataclass(frozen=True, repr=False)
class Options:
    """Validated options.

    Attributes:
        connection: The arguments of `App`.
        enqueue_on_commit: Whether a task waits for the transactions in which it is enqueued.
        setup: The dotted path of a function that receives a worker's `App`.
        retries: How often a task without ``max_attempts`` is run again if it raises. Deprecated.
        handler: The options of `Worker.handles` that all tasks of a queue share.
        task_defaults: The defaults of `task_options`.
    """

    connection: dict[str, Any]
    enqueue_on_commit: bool
    setup: str | None
    retries: int
    handler: dict[str, Any]
    task_defaults: dict[str, Any]

    def for_task(self, path: str) -> dict[str, Any]:
        """Return a task's options, with the defaults."""
        return self.task_defaults | get_task_options(path)

    def job_options(self, path: str) -> dict[str, Any]:
        """Return the `JobOptions` of a task's jobs. A queue's tasks share a kind, so the label tells them apart."""
        return pick(self.for_task(path), JOB_OPTIONS) | {"label": path[-limit("group") :]}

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
        enqueue_on_commit = given.get("enqueue_on_commit", True)
        if not isinstance(enqueue_on_commit, bool):
            raise ConfigurationError("enqueue_on_commit must be True or False")
        setup = given.get("setup")
        if not (setup is None or (isinstance(setup, str) and "." in setup)):
            raise ConfigurationError("setup must be the dotted path of a function, such as 'mysite.workers.set_up'")
        retries = given.get("retries", 0)
        if not is_integer(retries) or retries < 0:
            advice = advise_on_decimal_point(retries)
            raise ConfigurationError(f"retries must be a whole number from 0 to {MAX_RETRIES}{advice}")
        if retries > MAX_RETRIES:
            raise ConfigurationError(f"retries must be from 0 to {MAX_RETRIES}: for more, use max_attempts instead")
        task_defaults = pick(given, TASK_DEFAULTS)
        check_task_options(task_defaults)
        handler = pick(given, QUEUE_OPTIONS)
        _check_handler(handler)
        return cls(connection, enqueue_on_commit, setup, retries, handler, task_defaults)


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
