"""The payload of a task's job, and the `TaskResult` that a job stands for."""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.conf import settings
from django.tasks.base import Task, TaskError, TaskResult
from django.utils import timezone
from pydantic import AwareDatetime, BaseModel, Field

from shampoo_queue.contract import AttemptError, JobInfo, safe_name
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.django.compat import TaskApi, api_of
from shampoo_queue.django.discovery import find_task, safe_exception_path
from shampoo_queue.outbox.pending import PendingJob
from shampoo_queue.util.reading import BYTE_ORDER_MARK

MAX_PATH_LENGTH = 1000


class UnknownTask(Exception):
    """A job's payload does not describe a task that this process knows."""


class UndeclaredTask(UnknownTask):
    """The payload is valid, but names a task that this process has not loaded. A newer release may have it."""


class Payload(BaseModel):
    """A call of a task. Only `task` is required, so that a schedule's payload can be written by hand."""

    task: str = Field(min_length=1, max_length=MAX_PATH_LENGTH)
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    run_after: AwareDatetime | None = None
    # The client's time, stored so that `get_result` reports the same time as `enqueue` did. `enqueue` cannot report the
    # job's `created_at`, because the server does not return it.
    enqueued_at: AwareDatetime | None = None


def check_keys(value: object, name: str) -> None:
    """Raise `InvalidArgument` if a value has a mapping with a key that JSON would turn into a string."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            if not isinstance(key, str):
                raise InvalidArgument(
                    f"{name} has a key of type {type(key).__name__}, which JSON would change to a string: "
                    "use string keys, or a list of pairs"
                )
            check_keys(item, name)
    elif isinstance(value, Sequence) and not isinstance(value, str | bytes):
        for item in value:
            check_keys(item, name)


def encode_payload(result: TaskResult) -> dict[str, Any]:
    """Return the `Payload` of a task that is about to be enqueued."""
    payload = {"task": result.task.module_path, "args": result.args, "kwargs": result.kwargs}
    for name, time in (("run_after", result.task.run_after), ("enqueued_at", result.enqueued_at)):
        if time is not None:
            payload[name] = to_aware(time).isoformat()
    return payload


def read_task_path(payload_json: str) -> str | None:
    """Return the path of the task in a payload, or None if that is invalid."""
    try:
        return _decode_payload(payload_json).task
    except UnknownTask:
        return None


def _decode_payload(payload_json: str) -> Payload:
    try:
        return Payload.model_validate(json.loads(payload_json.removeprefix(BYTE_ORDER_MARK)))
    except ValueError, RecursionError:
        # Hide the original error, because its message can quote the payload.
        raise UnknownTask('the payload must be a JSON object such as {"task": "shop.tasks.report"}') from None


def build_result(task: Task, job_id: str, args: Any, kwargs: Any, alias: str, enqueued_at: datetime) -> TaskResult:
    """Return the result of a task that has not started."""
    api = api_of(task)
    result: TaskResult = api.TaskResult(
        task=task,
        id=job_id,
        status=api.TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=alias,
        errors=[],
        worker_ids=[],
    )
    return result


def decode_pending(job: PendingJob, alias: str, queue_name: str) -> TaskResult:
    """Return the result of a task that waits in the outbox, or raise `UnknownTask`."""
    payload = _decode_payload(job.payload)
    task = _decode_task(payload, job.options.get("priority", 0), alias, queue_name)
    enqueued_at = _to_project_time(payload.enqueued_at or timezone.now())
    return build_result(task, job.job_id, payload.args, payload.kwargs, alias, enqueued_at)


def decode_result(job: JobInfo, payload_json: str, alias: str, queue_name: str) -> TaskResult:
    """Return the result that a job stands for, or raise `UnknownTask`."""
    payload = _decode_payload(payload_json)
    starts = [_to_project_time(attempt.started_at) for attempt in job.attempt_log]
    task = _decode_task(payload, job.priority, alias, queue_name)
    api = api_of(task)
    enqueued_at = _to_project_time(payload.enqueued_at or job.created_at)
    result = build_result(task, job.job_id, payload.args, payload.kwargs, alias, enqueued_at)
    status = api.TaskResultStatus[_decode_status(job)]
    update_result(result, status=status, errors=_decode_errors(job, api), worker_ids=_list_workers(job))
    if starts:
        update_result(result, started_at=starts[0], last_attempted_at=starts[-1])
    if job.ended:
        update_result(result, finished_at=_to_project_time(job.changed_at))
    if job.result is not None:
        update_result(result, _return_value=json.loads(job.result))
    return result


def update_result(result: TaskResult, **fields: Any) -> None:
    """Change a frozen result. Django has no other way for a backend to set `_return_value`."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def decode_error(error: AttemptError, api: TaskApi) -> TaskError:
    """Convert a stored error, whose type is the path of a class if a task raised it."""
    traceback = error.detail
    class_name = error.type.rpartition(".")[2]
    # Append the error's type and message if the traceback lacks the type. For example, when a task exceeds its time
    # limit, `error.detail` has only the task's stack.
    if not traceback or class_name not in traceback:
        traceback = f"{traceback}\n{error.type}: {error.message}\n".removeprefix("\n")
    return api.TaskError(exception_class_path=safe_exception_path(error.type), traceback=traceback)


def to_aware(time: datetime) -> datetime:
    """Read a naive time as local time, which is what `timezone.now` returns without `USE_TZ`."""
    if timezone.is_aware(time):
        return time
    return time.astimezone()


def _to_project_time(time: datetime) -> datetime:
    if not settings.USE_TZ:
        time = time.astimezone().replace(tzinfo=None)
    return time


def _list_workers(job: JobInfo) -> list[str]:
    """Return one worker ID per attempt, because Django derives the number of attempts from this list.

    The ID is empty for an old attempt that is no longer in `attempt_log`.
    """
    workers = [attempt.holder or attempt.owner for attempt in job.attempt_log]
    dropped = max(0, job.attempts - len(workers))
    return [""] * dropped + workers


def _decode_task(payload: Payload, priority: int, alias: str, queue_name: str) -> Task:
    task = find_task(payload.task)
    if task is None:
        raise UndeclaredTask(
            f"unknown task {safe_name(payload.task)}: declare it in the tasks module of an installed app, "
            "or import its module there"
        )
    run_after = _to_project_time(payload.run_after) if payload.run_after else None
    try:
        return task.using(priority=priority, queue_name=queue_name, run_after=run_after, backend=alias)
    except api_of(task).InvalidTask as error:  # such as for a queue that was removed from the settings
        raise UnknownTask(str(error)) from None


def _decode_status(job: JobInfo) -> str:
    if job.status == "completed":
        return "SUCCESSFUL"
    if job.ended:
        return "FAILED"
    if job.status == "claimed":
        return "RUNNING"
    return "READY"


def _decode_errors(job: JobInfo, api: TaskApi) -> list[TaskError]:
    errors: list[AttemptError] = [error for error in job.errors if not error.deferred]
    has_failed = job.ended and job.status != "completed"
    # If the job ended for another reason than an exception, such as a cancellation, add an error that says why.
    if has_failed and (job.cancelled or job.status != "failed" or not errors):
        status = "cancelled" if job.cancelled else job.status
        errors.append(AttemptError(status, job.reason or job.last_error or "the task did not finish"))
    return [decode_error(error, api) for error in errors]
