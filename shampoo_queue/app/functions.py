"""`JobFunction`: a typed function that can be enqueued."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from copy import copy
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Self, Unpack, cast
from uuid import UUID

from shampoo_queue.app.batch_shipments import list_unsent, repeat_jobs, send_added, watch_batch
from shampoo_queue.app.batches import Batch, resolve_batch
from shampoo_queue.app.connection import LazyConnection
from shampoo_queue.app.deployment import UnknownArgumentPolicy
from shampoo_queue.app.handles import JobHandle
from shampoo_queue.app.json_format import Codec, UnknownArgument
from shampoo_queue.app.pending_handles import PendingHandle, PendingParent
from shampoo_queue.app.transactions import TransactionOptions
from shampoo_queue.client.isolation import running_test_job
from shampoo_queue.contract import JobCreateResult, JobOptions
from shampoo_queue.contract.errors import InvalidArgument, ToolError
from shampoo_queue.contract.habits import explain_missing
from shampoo_queue.operations.calls.arguments import encode_job_options
from shampoo_queue.operations.jobs.filling import Fill, find_fill
from shampoo_queue.outbox.shipment import Shipment, TransactionAdapter
from shampoo_queue.worker import Job
from shampoo_queue.worker.handlers import ExecutionOptions
from shampoo_queue.worker.invoke import ensure_current_job

log = logging.getLogger("shampoo_queue")

Calls = Iterable[tuple[Any, ...] | Mapping[str, Any]]

_FUNCTION_HINTS = {
    "delay": "use .enqueue(...), with the function's arguments",
    "send": "use .enqueue(...), with the function's arguments",
    "apply_async": "use .enqueue(...), or with options .options(delay_seconds=60).enqueue(...)",
}


class EnqueueOptions(JobOptions, total=False):
    """The options of `JobFunction.options`: all [`JobOptions`][], and the following.

    Attributes:
        project: The job's project. Defaults to the project of its lane or batch, or else the app's. In an app of
            several projects, that is the project of the running job.
        lane_id: The lane that the job belongs to. By default it has none.
        batch: The batch that the job joins: one from `App.batch`, or an ID such as `current_job().batch_id`.
        session: A SQLAlchemy `Session` or `AsyncSession`. The job is created if and only if its transaction commits.
            This needs `App(outbox=engine)`.
        on_commit: False sends the job at once, even in a transaction. By default, it follows Django's `atomic`.
    """

    project: str
    lane_id: str
    batch: Batch | str | None
    session: Any
    on_commit: bool | None


class JobFunction[**P, T, R]:
    """A function decorated with `App.job`. Calling it just runs the function.

    Attributes:
        kind: The kind of its jobs.
        handler: The raw handler, which takes a `Job`.
    """

    def __init__(
        self, connection: LazyConnection, function: Callable[P, T], kind: str | None, policy: UnknownArgumentPolicy
    ) -> None:
        update_wrapper(self, function)
        self._connection = connection
        self._function = function
        self._codec = Codec(function)
        self._options: dict[str, Any] = {}
        self._transaction_options = TransactionOptions()
        self._pending_parents: list[PendingHandle[Any]] = []  # those in `after` and `after_any`
        self.kind = function.__name__ if kind is None else kind
        self.handler = _build_handler(function, self._codec, connection, policy)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        if inspect.iscoroutinefunction(self._function):
            return cast(T, self._call_async(*args, **kwargs))
        with self._calling():
            return self._function(*args, **kwargs)

    async def _call_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        with self._calling():
            return await cast(Any, self._function(*args, **kwargs))

    @contextmanager
    def _calling(self) -> Iterator[None]:
        with ensure_current_job(self.kind), running_test_job(self.kind) if self._connection.inline else nullcontext():
            yield

    def options(self, **options: Unpack[EnqueueOptions]) -> Self:
        """Return a copy that enqueues with these options, which override those of the decorator.

        Args:
            **options: Any of [`JobOptions`][], such as `delay_seconds` or `unique_key`, or of [`EnqueueOptions`][].

        Raises:
            InvalidArgument: An option is unknown or invalid, or can be set only in `App.job`, such as `time_limit`.

        Examples:
            >>> handle = add.options(delay_seconds=60, priority=5).enqueue(2, 3)
            >>> handle.info().status
            'delayed'
        """
        for name in options:
            if name in ExecutionOptions.__optional_keys__:
                raise InvalidArgument(f"{name} cannot differ between calls: set it in @app.job(...)")
        merged = dict(self._options)
        # Both options set the start time, so giving either one discards the earlier values of both.
        if options.keys() & {"delay_seconds", "run_at"}:
            merged.update(delay_seconds=None, run_at=None)
        merged.update(options)
        for name in options.keys() & {"after", "after_any"}:
            merged[name] = _wrap_pending(merged[name])
        if "batch" in merged:
            merged["batch_id"] = resolve_batch(merged.pop("batch"))
        job = copy(self)
        if "session" in merged or "on_commit" in merged:
            job._transaction_options = self._transaction_options.take_options(merged)  # noqa: SLF001
        job._options = merged  # noqa: SLF001
        encode_job_options({name: merged[name] for name in merged.keys() - {"project", "lane_id"}})
        if "after" in options or "after_any" in options:
            job._pending_parents = _list_pending_parents(merged)  # noqa: SLF001
        return job

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Create a job that calls the function with these arguments.

        Raises:
            InvalidArgument: The arguments do not match the signature. Nothing is created.
            ToolError: As for [`Client.job_create`][].

        Examples:
            >>> handle = add.enqueue(2, b=3)
            >>> handle.info().status
            'queued'
        """
        if transaction := self._connection.outboxes.find_transaction(self._transaction_options):
            return self._add(transaction, [self.build_job(args, kwargs)])[0]
        for parent in self._pending_parents:
            parent.flush()
        return self.handle(self._connection.client.enqueue(**self.build_job(args, kwargs)).job_id)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Like `enqueue`, for asyncio."""
        if transaction := await self._connection.outboxes.afind_transaction(self._transaction_options):
            return (await self._aadd(transaction, [self.build_job(args, kwargs)]))[0]
        for parent in self._pending_parents:
            await parent.aflush()
        return self.handle((await self._connection.async_client.enqueue(**self.build_job(args, kwargs))).job_id)

    def enqueue_many(self, calls: Calls) -> list[JobHandle[R]]:
        """Create a job for each tuple of arguments or mapping of named arguments, in few round trips.

        Raises:
            InvalidArgument: A call does not match the signature. Nothing is created.
            ToolError: The queue rejected a job. `error.result` has a handle or an error for each call.
        """
        jobs = self._build_calls(calls)
        if jobs and (transaction := self._connection.outboxes.find_transaction(self._transaction_options)):
            return self._add(transaction, jobs)
        for parent in self._pending_parents:
            parent.flush()
        with self._handles_in_errors():
            return self._to_handles(self._connection.client.create_many(jobs))

    async def aenqueue_many(self, calls: Calls) -> list[JobHandle[R]]:
        """Like `enqueue_many`, for asyncio."""
        jobs = self._build_calls(calls)
        if jobs and (transaction := await self._connection.outboxes.afind_transaction(self._transaction_options)):
            return await self._aadd(transaction, jobs)
        for parent in self._pending_parents:
            await parent.aflush()
        with self._handles_in_errors():
            return self._to_handles(await self._connection.async_client.create_many(jobs))

    def handle(self, job_id: str | UUID) -> JobHandle[R]:
        """Return the handle for one of this function's jobs."""
        return JobHandle(str(job_id), self._connection, self._codec.decode_result, _is_exact=True)

    def build_job(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Validate a call, and return it as the arguments of `Client.enqueue`."""
        return {"kind": self.kind, "payload": self._codec.encode_arguments(args, kwargs), **self._options}

    def _add(self, transaction: TransactionAdapter, jobs: list[dict[str, Any]]) -> list[JobHandle[R]]:
        if fill := self._find_closed_fill():
            return self._repeat(fill, jobs)
        for parent in self._pending_parents:
            if parent.may_be_undone:
                parent.info()  # raises `JobNotFound` now, because after the commit the row would stay for good
        with self._shipping(jobs) as shipment:
            transaction.add(shipment)
        return self._to_pending_handles(shipment)

    async def _aadd(self, transaction: TransactionAdapter, jobs: list[dict[str, Any]]) -> list[JobHandle[R]]:
        if fill := self._find_closed_fill():
            return await asyncio.to_thread(self._repeat, fill, jobs)
        for parent in self._pending_parents:
            if parent.may_be_undone:
                await parent.ainfo()
        with self._shipping(jobs) as shipment:
            await transaction.aadd(shipment)
        return self._to_pending_handles(shipment)

    def _find_closed_fill(self) -> Fill | None:
        fill = find_fill(self._options)
        return fill if fill and fill.expects_repeat(self._options) else None

    def _repeat(self, fill: Fill, jobs: list[dict[str, Any]]) -> list[JobHandle[R]]:
        pending = self._connection.outboxes.prepare_jobs(jobs)
        return [self.handle(job_id) for job_id in repeat_jobs(self._connection.client, fill, pending)]

    def _shipping(self, jobs: list[dict[str, Any]]) -> AbstractContextManager[Shipment]:
        pending = self._connection.outboxes.prepare_jobs(jobs)
        return self._connection.batch_shipments.tracking(self._transaction_options, pending, find_fill(self._options))

    def _to_pending_handles(self, shipment: Shipment) -> list[JobHandle[R]]:
        has_key = self._options.get("unique_key") is not None
        return [PendingHandle(self.handle(job_id), shipment, has_unique_key=has_key) for job_id in shipment.job_ids]

    def _build_calls(self, calls: Calls) -> list[dict[str, Any]]:
        jobs = []
        for index, call in enumerate(calls):
            try:
                jobs.append(self._build_call(call))
            except InvalidArgument as error:
                raise InvalidArgument(f"calls[{index}]: {error.message.partition(': ')[2]}") from None
        return jobs

    def _build_call(self, call: object) -> dict[str, Any]:
        if isinstance(call, tuple):
            return self.build_job(call, {})
        if isinstance(call, Mapping):
            return self.build_job((), call)
        raise InvalidArgument("each call must be a tuple of arguments, such as (value,), or a mapping")

    def _to_handles(self, results: Iterable[JobCreateResult | ToolError]) -> list[Any]:
        return [item if isinstance(item, ToolError) else self.handle(item.job_id) for item in results]

    @contextmanager
    def _handles_in_errors(self) -> Iterator[None]:
        """Replace the created jobs in an error of `create_many` with their handles."""
        try:
            yield
        except ToolError as error:
            if error.result is not None:
                error.result = self._to_handles(error.result)
            raise

    if not TYPE_CHECKING:  # a type checker that saw `__getattr__` would accept any misspelled attribute
        __getattr__ = explain_missing(_FUNCTION_HINTS)


def _wrap_pending(parents: object) -> object:
    if isinstance(parents, Collection) and any(isinstance(parent, PendingHandle) for parent in parents):
        return [PendingParent(parent) if isinstance(parent, PendingHandle) else parent for parent in parents]
    return parents


def _list_pending_parents(options: Mapping[str, Any]) -> list[PendingHandle[Any]]:
    """Return the parents that may still be in the outbox, where a job that is sent at once would not find them."""
    lists = [options[name] for name in ("after", "after_any") if options.get(name) is not None]
    return [parent.handle for parents in lists for parent in parents if isinstance(parent, PendingParent)]


def warn_of_bad_annotations(jobs: Mapping[str, JobFunction[..., Any, Any]], kinds: Sequence[str]) -> None:
    """Warn of each job function whose annotations are unusable. An empty ``kinds`` means all kinds.

    This runs when a worker starts. At import time, `@app.job` cannot tell a name that is imported only under
    `TYPE_CHECKING`, which is an error, from a class that is defined further down, which is not.
    """
    for kind, job in jobs.items():
        if kinds and kind not in kinds:
            continue
        try:
            job._codec.check_annotations()  # noqa: SLF001
        except Exception as error:  # evaluating an annotation runs application code, which may raise anything
            log.warning("jobs of the kind %r will fail: %s", kind, error)


def _build_handler(
    function: Callable[..., Any], codec: Codec, connection: LazyConnection, policy: UnknownArgumentPolicy
) -> Callable[[Job], Any]:
    def decide(job: Job, error: UnknownArgument) -> Exception:
        try:
            client = job.client
        except RuntimeError:  # `job.client` is not available in a child process
            client = connection.client
        return policy.decide(client, job.job_id, str(error))

    def run(job: Job) -> Any:
        try:
            arguments = codec.decode_arguments(job.payload)
        except UnknownArgument as error:
            raise decide(job, error) from None
        added = watch_batch(job.batch_id) if job.batch_id else None
        try:
            return codec.encode_result(function(**arguments), in_batch=bool(job.batch_id))
        finally:
            if added:
                send_added(job, list_unsent(added))

    async def run_async(job: Job) -> Any:
        try:
            arguments = codec.decode_arguments(job.payload)
        except UnknownArgument as error:
            raise await asyncio.to_thread(decide, job, error) from None
        added = watch_batch(job.batch_id) if job.batch_id else None
        try:
            return codec.encode_result(await function(**arguments), in_batch=bool(job.batch_id))
        finally:
            if added and (unsent := list_unsent(added)):
                await asyncio.to_thread(send_added, job, unsent)

    handler = run_async if inspect.iscoroutinefunction(function) else run
    # A child process imports the handler by this name.
    handler.__module__ = function.__module__
    handler.__qualname__ = f"{function.__qualname__}.handler"
    return handler
