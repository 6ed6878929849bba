"""`App`: registers typed jobs and connects to their queue."""

import atexit
import inspect
import os
import re
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypedDict, Unpack, overload
from uuid import UUID

from shampoo_queue.app import step_handles
from shampoo_queue.app.batches import Batch
from shampoo_queue.app.connection import LazyConnection
from shampoo_queue.app.definition import Definition
from shampoo_queue.app.deployment import DEFAULT_WAIT_SECONDS, UnknownArgumentPolicy
from shampoo_queue.app.functions import EnqueueOptions, JobFunction, log, warn_of_bad_annotations
from shampoo_queue.app.handles import JobHandle
from shampoo_queue.app.projects import ProjectInheritance
from shampoo_queue.app.transactions import sweeping
from shampoo_queue.client import Client, Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.contract.habits import advise_on_option, explain_missing
from shampoo_queue.contract.option_types import Duration
from shampoo_queue.operations.calls.arguments import encode_job_options
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHook
from shampoo_queue.util.signatures import read_signature
from shampoo_queue.worker import Stats, Worker
from shampoo_queue.worker.handlers import ELSEWHERE, PROCESS_OPTIONS, ExecutionOptions, check_handler_options
from shampoo_queue.worker.inline import InlineWorker
from shampoo_queue.worker.outside_jobs import sharing_process
from shampoo_queue.worker.runtime.project_scope import is_several
from shampoo_queue.worker.worker import parse_projects

LIMIT_ADVICE = "@app.job(concurrency=N), or App(defaults={'concurrency': N})"
_HINTS = {
    "task": "use @app.job",
    "actor": "use @app.job",
    "enqueue": "decorate the function with @app.job, and call function.enqueue(...)",
}


class JobDefaults(ExecutionOptions, total=False):
    """The value of `App(defaults=...)`.

    It takes all [`ExecutionOptions`][], and those [`JobOptions`][shampoo_queue.contract.JobOptions] that many jobs can
    share: `priority`, `delay_seconds`, `ttl_seconds`, `max_attempts`, `group` and `group_limit`.
    """

    priority: int | None
    delay_seconds: Duration | None
    ttl_seconds: Duration | None
    max_attempts: int | None
    group: str | None
    group_limit: int | None


class JobSettings(ExecutionOptions, EnqueueOptions, total=False):
    """The options of `App.job`: all [`ExecutionOptions`][] and [`EnqueueOptions`][], and the following.

    Attributes:
        kind: The name by which workers find the function, up to 64 characters. Defaults to the function's name.
        cron: A cron expression, such as `"0 9 * * 1-5"`. Workers then also run the function on that schedule, so each
            of its parameters needs a default. By default there is no schedule.
        timezone: The time zone of `cron`, such as `"Europe/Berlin"`. Defaults to UTC.
    """

    kind: str
    cron: str
    timezone: str


class RunSettings(TypedDict, total=False):
    """The options of `App.run`, which are those of [`Worker.run`][]."""

    principal: str | None
    holder: str | None
    concurrency: int | None
    projects: Sequence[str] | None
    burst: bool
    grace_seconds: Duration | None
    claim_ahead: bool | None
    signals: bool
    on_stuck: Callable[[], None] | None


class _Decorator(Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> JobFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__[**P, T](self, function: Callable[P, T], /) -> JobFunction[P, T, T]: ...


class App:
    """A set of typed jobs. It connects on first use, and can be shared by threads, event loops and forks.

    Arguments default to the environment, as for [`Shampoo.connect`][].

    Args:
        url: The server. Without it or `SHAMPOO_URL`, the embedded server is used. If that is not running and the
            process has no terminal, as under cron, every call but `run` raises `ConfigurationError`.
        token: The access token for an `https://` URL.
        profile: The namespace on that server.
        principal: The principal that enqueues and runs the jobs.
        project: The project of new jobs, and the only one that the app's workers run. Without it, they run `default`
            and untagged jobs, or all that the grants cover if the principal has no grant for `default`.
        projects: The projects whose jobs the workers run instead. With a project for each tenant, pass `["*"]`, for
            all that the grants cover. Without `project`, the jobs and batches that a job creates then stay in its
            project.
        durability: When a write is acknowledged.
        retry_seconds: How long a call is retried while the server is unreachable, from 0 to 45. That includes the
            app's first call, but not the start of a worker. Defaults to SHAMPOO_RETRY_SECONDS, or else 10.
        defaults: `JobDefaults` for every `App.job`, such as `{"max_attempts": 3, "time_limit": 60}`. The decorator's
            own value replaces a default.
        unknown_argument_seconds: How long workers leave a job with an argument that they do not know for a newer
            worker, before they fail it.
        outbox: The SQLAlchemy `Engine` or `AsyncEngine` of the database whose transactions jobs can follow, with
            `options(session=...)`. It needs the tables of `shampoo_queue.sqlalchemy.metadata`.
        isolate_tests: Whether jobs go to a private queue under Django's test runner and pytest-django.

    Attributes:
        jobs: The registered functions, by kind.
        worker: Runs the jobs. Register middleware, hooks and raw handlers on it.

    Raises:
        ConfigurationError: An argument or one of the defaults is invalid.

    Examples:
        >>> from shampoo_queue import App
        >>> app = App(project="shop")
        >>> @app.job
        ... def add(a: int, b: int) -> int:
        ...     return a + b
        ...
        >>> handle = add.enqueue(2, 3)
        >>> stats = app.run(burst=True)  # or run `shampoo work MODULE:app`
        >>> handle.result(timeout=10)
        5
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        profile: str | None = None,
        principal: str | None = None,
        project: str | None = None,
        projects: Sequence[str] | None = None,
        durability: str | None = None,
        retry_seconds: Duration | None = None,
        defaults: JobDefaults | None = None,
        unknown_argument_seconds: Duration = DEFAULT_WAIT_SECONDS,
        outbox: Any = None,
        isolate_tests: bool = True,
    ) -> None:
        self._policy = UnknownArgumentPolicy.parse("unknown_argument_seconds", unknown_argument_seconds)
        self._defaults = {} if defaults is None else _parse_defaults(defaults)
        self.jobs: dict[str, JobFunction[..., Any, Any]] = {}
        self._definitions: dict[str, Definition] = {}
        own_project = Environment.read(project=project).project
        follows_project = projects is None
        if follows_project and own_project is not None:
            projects = [own_project]
        self.worker = Worker(projects=projects)
        self.connection = LazyConnection(
            url,
            outbox=outbox,
            isolate_tests=isolate_tests,
            token=token,
            profile=profile,
            principal=principal,
            project=project,
            durability=durability,
            retry_seconds=retry_seconds,
        )
        self.worker.enqueue_hooks = self.connection.enqueue_hooks
        self.worker.sweeping = partial(sweeping, self.connection.outboxes.list_outboxes)
        self.worker.list_child_hooks = self.connection.list_child_hooks
        self.worker.check_kinds = self._check_decorators
        if follows_project:
            self.worker.bind_projects = partial(self.connection.bind_projects, own_project)
        if own_project is None:
            names_several = projects is not None and is_several(parse_projects(projects))
            inheritance = ProjectInheritance(self.connection, self.worker, names_several)
            self.connection.enqueue_hooks.inherit_project = inheritance.find_project
        atexit.register(self.connection.close)

    @overload
    def job[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> JobFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def job[**P, T](self, function: Callable[P, T], /) -> JobFunction[P, T, T]: ...
    @overload
    def job(self, /, **settings: Unpack[JobSettings]) -> _Decorator: ...
    def job(self, function: Any = None, /, **settings: Any) -> Any:
        """Decorate a function, plain or async, as a job: `@app.job` or `@app.job(max_attempts=3, priority=5)`.

        The function becomes a [`JobFunction`][]. Put any decorator that wraps it below this one, or workers refuse to
        start. The decorator takes these keyword arguments:

        - [`ExecutionOptions`][] say how a worker runs the function, such as `time_limit`, `retry_on` and `backoff`.
        - [`JobOptions`][shampoo_queue.contract.JobOptions] are stored with each job, such as `max_attempts` and
          `priority`. `JobFunction.options` can override them. `max_attempts` also applies to jobs that others
          create without one.
        - [`EnqueueOptions`][] are `project`, `lane_id`, `batch` and `on_commit`.
        - [`JobSettings`][] are `kind`, `cron` and `timezone`.

        Args:
            function: Its annotations define the payload and the result.

        Raises:
            ConfigurationError: The kind is taken, or the signature, the schedule or a worker option is invalid.
            InvalidArgument: Another option is unknown or invalid.

        Examples:
            Retry only after a `ConnectionError`, and run at most three times:

            >>> @app.job(retry_on=ConnectionError, max_attempts=3)
            ... def fetch_prices(url: str) -> None: ...
            ...
            >>> fetch_prices.kind
            'fetch_prices'
        """
        if function is None:
            return partial(self.job, **settings)
        try:
            return self._register(function, settings)
        except InvalidArgument as error:
            raise InvalidArgument(f"{_locate(function)}: {error.detail}") from None
        except ConfigurationError as error:
            raise ConfigurationError(f"{_locate(function)}: {error}") from None

    def _register(self, function: Any, settings: dict[str, Any]) -> JobFunction[..., Any, Any]:
        known = JobSettings.__optional_keys__
        unknown = settings.keys() - known
        if unknown:
            raise InvalidArgument(f"unknown option {min(unknown)!r}: {advise_on_option(min(unknown), known)}")
        if "session" in settings:
            raise InvalidArgument("a session belongs to one transaction: pass it to .options(session=...)")
        kind = settings.pop("kind", None)
        cron = settings.pop("cron", None)
        timezone = settings.pop("timezone", None)
        if cron is None and timezone is not None:
            raise ConfigurationError("timezone needs cron, such as cron='0 9 * * 1-5'")
        execution, options = _split_settings(self._apply_defaults(settings))
        runs_elsewhere = execution.get("runs_in") == ELSEWHERE
        if runs_elsewhere and (unused := settings.keys() & execution.keys() - {"runs_in"}):
            raise ConfigurationError(f"{min(unused)} has no effect with runs_in='elsewhere': set it where the job runs")
        job: JobFunction[..., Any, Any] = JobFunction(self.connection, function, kind, self._policy).options(**options)
        options.pop("on_commit", None)  # a schedule has no transaction
        if cron is not None:
            try:
                job.build_job((), {})
            except InvalidArgument as error:
                raise ConfigurationError(f"every parameter of a cron job needs a default: {error.message}") from None
            # Validate the schedule on a throwaway worker first, so that an invalid one leaves no handler registered.
            Worker().schedule(job.kind, cron, timezone=timezone, **options)
        if runs_elsewhere:
            self.worker._declare_elsewhere(job.kind)  # noqa: SLF001
        else:
            self._add_handler(job, execution, options.get("max_attempts"))
        if cron is not None:
            self.worker.schedule(job.kind, cron, timezone=timezone, payload="{}", **options)
        self.jobs[job.kind] = job
        step_handles.register(job)
        self.connection.result_decoders[job.kind] = job._codec.decode_result  # noqa: SLF001
        self._definitions[job.kind] = Definition(function)
        _warn_of_templates(function, options)
        return job

    def _add_handler(self, job: JobFunction[..., Any, Any], execution: dict[str, Any], attempts: int | None) -> None:
        self.worker.handles(job.kind, **execution)(job.handler)
        self.worker._handlers[job.kind].max_attempts = attempts  # noqa: SLF001
        if "concurrency" not in execution:
            self.worker._limit_advice[job.kind] = LIMIT_ADVICE  # noqa: SLF001

    def _check_decorators(self, kinds: Iterable[str]) -> None:
        """Refuse to run a job that has a decorator above `@app.job`, such as a permission check."""
        for kind in kinds:
            if kind in self._definitions and self._definitions[kind].is_wrapped(self.jobs[kind]):
                raise ConfigurationError(
                    f"{_locate(self.jobs[kind])}: a worker would skip the decorator above @app.job: move it below "
                    "@app.job, or if it is only for direct calls, give the wrapped function another name"
                )

    def _apply_defaults(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return a job's settings, with the defaults that do not contradict them."""
        merged = {**self._defaults, **settings}
        unused: list[str] = []
        if merged.get("runs_in") != "process":
            unused += PROCESS_OPTIONS
        if merged.get("group") is None:
            unused.append("group_limit")
        if "run_at" in settings:
            unused.append("delay_seconds")
        return {name: value for name, value in merged.items() if name in settings or name not in unused}

    def on_enqueue[Hook: EnqueueHook](self, hook: Hook) -> Hook:
        """Register `hook()`, which returns a dict of strings to store with new jobs, outside their payload.

        Middleware and handlers read it as `Job.context`. The hook runs in the thread or task that enqueues, and one
        result may serve many jobs of a bulk call. The results of all hooks are merged in order, without values of None.

        If a hook raises, so does the enqueue, and nothing is created. It raises `InvalidArgument` if a value is not a
        string, or the context takes more than 512 bytes when URL-encoded.

        Raises:
            ConfigurationError: The hook is async, or needs arguments.
        """
        return self.connection.enqueue_hooks.add(hook)

    @property
    def queue(self) -> Shampoo:
        """The underlying queue. Like `Shampoo.connect`, it does not wait for Redis to restart if it has to connect."""
        return self.connection.open(Shampoo)[0]

    @property
    def client(self) -> Client:
        """The underlying client."""
        return self.connection.client

    def handle(self, job_id: str | UUID) -> JobHandle[Any]:
        """Return a handle for a job of any kind. Its result is plain JSON; `JobFunction.handle` gives a typed one."""
        return JobHandle(str(job_id), self.connection)

    def batch(self, name: str, *, project: str | None = None) -> Batch:
        """Start a new batch, for a `with` or `async with` block that closes it unless it raises.

        Add jobs with `.options(batch=batch)`. To run a job at the end, put the batch in its `after` or `after_any`.

        Inside a job, the block is safe to repeat: each run gets the same batch, and each job that the block enqueues
        is created once. A run that enqueues other jobs than an earlier one fails, so choose them in a step.

        Args:
            name: A label of up to 128 characters. Inside a job it identifies the batch, so a run uses it once.
            project: The project of its jobs. Defaults to that of a job which is enqueued here.

        Examples:
            >>> with app.batch("sums") as batch:
            ...     handles = add.options(batch=batch).enqueue_many([(1, 2), (3, 4)])
            >>> stats = app.run(burst=True)  # or run `shampoo work MODULE:app`
            >>> batch.wait(timeout=10).completed
            2
        """
        return Batch(self.connection, name=name, project=project)

    def batch_handle(self, batch_id: str | UUID) -> Batch:
        """Return the handle of an existing batch, for example to read its counts in the job that follows it."""
        return Batch(self.connection, batch_id=str(batch_id))

    def run(self, *, kinds: Sequence[str] = (), **options: Unpack[RunSettings]) -> Stats:
        """Run a worker in this process, for some `kinds` or all. [`Worker.run`][] describes the options."""
        self.connection.may_start_server = True
        warn_of_bad_annotations(self.jobs, kinds)
        projects = options.get("projects")
        with sharing_process(names_several=projects is not None and is_several(parse_projects(projects))):
            return self.worker.only(kinds).run(self.queue, **options)

    def testing(self, *, interrupt: bool = False) -> AbstractContextManager[InlineWorker]:
        """Switch to an empty in-memory queue for a `with` block. Needs the `memory` extra.

        Jobs run when you call `drain` on the block's value, or ask for a result. Delays take no time. While a job runs,
        any use of a real queue raises `ConfigurationError`.
        The startup hooks run before the first job, and the shutdown hooks at the end of the block.

        Args:
            interrupt: End a job's run once for each name, and run it again: after a step, a save or a wait, and before
                a batch closes. Work outside steps is then repeated, as it is by a deploy.

        Examples:
            >>> with app.testing() as worker:
            ...     handle = add.enqueue(2, 3)
            ...     [job.status for job in worker.drain()]
            ...     handle.result()
            ['completed']
            5
        """
        return self.connection.use_memory(self.worker, interrupt)

    def close(self) -> None:
        """Disconnect until the next use. This also happens at exit."""
        self.connection.close()

    if not TYPE_CHECKING:  # a type checker that saw `__getattr__` would accept any misspelled attribute
        __getattr__ = explain_missing(_HINTS)


def _locate(function: object) -> str:
    """Name a decorated function for an error message, such as ``sync_prices (pricing.py:4)``."""
    code = getattr(inspect.unwrap(function), "__code__", None) if callable(function) else None
    if code is None:
        return "@app.job"
    return f"{code.co_name} ({os.path.basename(code.co_filename)}:{code.co_firstlineno})"


def _warn_of_templates(function: Callable[..., Any], options: Mapping[str, Any]) -> None:
    """Warn of an option such as ``unique_key="invoice:{order_id}"``, which makes all orders one job."""
    for name in ("unique_key", "group"):
        fields = re.findall(r"\{(\w+)[}.\[!:]", options.get(name) or "")  # as in {order}, {order.id} or {order!r}
        if any(field in read_signature(function).parameters for field in fields):
            message = "%s: %s is not a template, so all calls share one value: set it per call with .options(%s=...)"
            log.warning(message, _locate(function), name, name)


def _split_settings(settings: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the `ExecutionOptions`, and the rest."""
    options = dict(settings)
    execution = {name: options.pop(name) for name in ExecutionOptions.__optional_keys__ & settings.keys()}
    return execution, options


def _parse_defaults(defaults: object) -> dict[str, Any]:
    if not isinstance(defaults, Mapping):
        raise ConfigurationError("defaults must be a dict of options, such as {'max_attempts': 3}")
    known = JobDefaults.__optional_keys__
    for name in defaults:
        if name not in known:
            raise ConfigurationError(f"defaults cannot have {safe_name(name)}: {advise_on_option(name, known)}")
    execution, options = _split_settings(defaults)
    try:
        check_handler_options(execution)
        encode_job_options(options)
    except InvalidArgument as error:
        raise ConfigurationError(f"defaults: {error.message}") from None
    return dict(defaults)
