"""`JobHandle`: the handle of an enqueued job, with which its producer waits for it, cancels it or sends to it."""

import asyncio
import json
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from shampoo_queue.app.connection import LazyConnection
from shampoo_queue.contract import JobInfo
from shampoo_queue.contract.errors import JobAlreadyTerminal
from shampoo_queue.contract.habits import explain_missing
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.operations.calls.arguments import is_number
from shampoo_queue.operations.jobs.values import Message, send_text
from shampoo_queue.operations.jobs.waiting import result_json
from shampoo_queue.transactions.current import asend_after_commit, send_after_commit
from shampoo_queue.worker.invoke import find_running_job

log = logging.getLogger("shampoo_queue")


_HANDLE_HINTS = {
    "get": "use .result(timeout=...)",
    "id": "use .job_id",
    "get_id": "use .job_id",
    "get_status": "use .info().status",
    "status": "use .info().status",
    "ready": "use .info().ended",
    "revoke": "use .cancel()",
}

_warned_kinds: dict[str, object] = {}  # maps each kind that has had its warning to a marker; see `_warn_of_waiting`


@dataclass(frozen=True)
class JobHandle[R]:
    """An enqueued job. Its methods raise `JobNotFound` if it was pruned or is outside the caller's grants."""

    job_id: str
    _connection: LazyConnection = field(repr=False, compare=False)
    _decode: Callable[[str], R] = field(default=json.loads, repr=False, compare=False)
    _is_exact: bool = field(default=False, repr=False, compare=False)  # whether a changed result is an error

    def result(self, timeout: Duration | None = None) -> R:
        """Wait for the job to end, and return its result.

        A job that calls this keeps its slot while it waits. Such jobs can fill the worker, and then not even the jobs
        that they wait for can run. Use `after=` instead. The first such wait of each kind in a process logs a warning.

        Args:
            timeout: How many seconds to wait. By default there is no limit.

        Raises:
            JobFailed: The job failed, ran out of attempts or was cancelled.
            ResultNotStored: It completed, but JSON cannot hold, or has changed, what its unannotated function returned.
            TimeoutError: It did not end within `timeout` seconds. The job itself is unaffected.
            JobNotFound: Retention has deleted the job, or it is outside the caller's grants.
            Unavailable: The queue cannot be reached.
            pydantic.ValidationError: Pydantic cannot convert the stored result to the function's return annotation.

        Examples:
            >>> handle = add.enqueue(2, 3)
            >>> stats = app.run(burst=True)  # or run `shampoo work MODULE:app`
            >>> handle.result(timeout=10)
            5
        """
        if kind := _find_kind_to_warn_of(timeout):
            try:
                return self._read_result(0)
            except TimeoutError:
                _warn_of_waiting(kind)
        if self._connection.inline:
            self._connection.inline.drain(until=self.job_id)
            timeout = 0
        return self._read_result(timeout)

    async def aresult(self, timeout: Duration | None = None) -> R:
        """Like `result`, for asyncio. A job that awaits this keeps its slot too, so such jobs can fill the worker."""
        if kind := _find_kind_to_warn_of(timeout):
            try:
                return await self._aread_result(0)
            except TimeoutError:
                _warn_of_waiting(kind)
        if self._connection.inline:
            await self._connection.inline.adrain(until=self.job_id)
            timeout = 0
        return await self._aread_result(timeout)

    def _read_result(self, timeout: Duration | None) -> R:
        client = self._connection.client
        operation = result_json(client.caller, self.job_id, to_seconds(timeout), exact=self._is_exact)
        return self._decode(client.execute(operation))

    async def _aread_result(self, timeout: Duration | None) -> R:
        client = self._connection.async_client
        operation = result_json(client.caller, self.job_id, to_seconds(timeout), exact=self._is_exact)
        return self._decode(await client.execute(operation))

    def info(self) -> JobInfo:
        """Return the job's current `status`, `progress`, `attempts` and `errors`."""
        return self._connection.client.job(self.job_id)

    async def ainfo(self) -> JobInfo:
        """Like `info`, for asyncio."""
        return await self._connection.async_client.job(self.job_id)

    def cancel(self, reason: str = "cancelled") -> bool:
        """Cancel the job, even while it runs. Return false if it had already finished."""
        try:
            self._connection.client.cancel(self.job_id, reason=reason)
        except JobAlreadyTerminal:
            return False
        return True

    async def acancel(self, reason: str = "cancelled") -> bool:
        """Like `cancel`, for asyncio."""
        return await asyncio.to_thread(self.cancel, reason)

    def send(self, name: str, value: Any = None, *, on_commit: bool | None = None) -> None:
        """Send the job a message of plain JSON, which its `Job.receive` returns. It need not have started yet.

        Only the first message of a name counts. Sending an equal one again does nothing.

        In a Django transaction, the message waits for the last commit, unless `on_commit` is False. The commit then
        raises the queue's errors.

        Raises:
            InvalidArgument: The message would wait for a commit, but Django's autocommit is off.
            MessageRefused: The job has another message of this name, or its wait for it has timed out.
            JobAlreadyTerminal: The job has ended.
            Denied: The caller may not cancel the job.
        """
        send = partial(self._send_now, message := Message.prepare(name, value))
        if on_commit is False or not send_after_commit(send, message.describe(self._known_id)):
            send()

    async def asend(self, name: str, value: Any = None, *, on_commit: bool | None = None) -> None:
        """Like `send`, for asyncio."""
        send = partial(self._asend_now, message := Message.prepare(name, value))
        if on_commit is False or not await asend_after_commit(send, message.describe(self._known_id)):
            await send()

    @property
    def _known_id(self) -> str:
        """The ID, without a call. Until its commit, a job with a unique key has no final one."""
        return self.job_id

    def _send_now(self, message: Message) -> None:
        client = self._connection.client
        client.execute(send_text(client.caller, self._known_id, *message))

    async def _asend_now(self, message: Message) -> None:
        client = self._connection.async_client
        await client.execute(send_text(client.caller, self._known_id, *message))

    if not TYPE_CHECKING:  # a type checker that saw `__getattr__` would accept any misspelled attribute
        __getattr__ = explain_missing(_HANDLE_HINTS)


def _find_kind_to_warn_of(timeout: Duration | None) -> str | None:
    """Return the kind of the calling job, if `timeout` lets it wait and that kind has had no warning yet."""
    job = find_running_job()
    if job is None or job.kind in _warned_kinds:
        return None
    seconds = to_seconds(timeout)
    if seconds is None or (is_number(seconds) and seconds > 0):
        return job.kind
    return None


def _warn_of_waiting(kind: str) -> None:
    # Several threads can get here at once. `setdefault` is atomic, so only one of them gets its own marker back.
    marker = object()
    if _warned_kinds.setdefault(kind, marker) is marker:
        log.warning(
            "a job of kind %r waits for another job, and keeps its slot meanwhile. Waiting jobs can fill the worker, "
            "and then nothing runs: enqueue the rest of the work as a job of its own, with after=[...]",
            kind,
        )
