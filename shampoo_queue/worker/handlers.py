"""The validated settings of one handler."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import uniform
from typing import Any, Literal, TypedDict

from shampoo_queue import contract
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.contract.validation import MORE_ATTEMPTS_HINT
from shampoo_queue.operations.calls.arguments import check_integer, is_integer, is_number

RunsIn = Literal["async", "thread", "process"]

DEFAULT_CONCURRENCY = 8
MAX_CONCURRENCY = 10_000
MAX_RECYCLE_LIMIT = 10_000_000
LEASE_MARGIN_SECONDS = 0.5  # allows for clock drift and for stopping the handler
DEFAULT_BACKOFF = (1.0, 2.0, 4.0, 8.0)
JITTER = 0.2
MAX_BACKOFF_SECONDS = round(contract.limit("delay") / (1 + JITTER))


class ExecutionOptions(TypedDict, total=False):
    """How a worker runs the jobs of one kind.

    Attributes:
        runs_in: ``"async"`` (the default for ``async def``), ``"thread"`` (the default for ``def``) or
            ``"process"``, a child process that is killed if the job is lost.
        concurrency: Maximum number of running jobs of this kind. Defaults to 8. Thread handlers share a pool of 16
            threads, which grows by whatever a kind asks for beyond 8.
        lease_seconds: Lease duration, by default 300. The lease is renewed for as long as the handler runs.
        time_limit: Seconds after which the handler counts as having raised, and is cancelled or killed. A thread,
            or a task that ignores cancellation, sees `Job.lost` and is replaced if it does not return.
        backoff: Seconds before each retry, by default 1, 2, 4 and 8, with 20% jitter. The last value repeats.
        max_jobs_per_child: Replace a child process after this many jobs.
        max_memory_mb: Replace a child process whose resident memory exceeds this many MiB after a job.
    """

    runs_in: RunsIn | None
    concurrency: int
    lease_seconds: int
    time_limit: float | None
    backoff: Sequence[float]
    max_jobs_per_child: int | None
    max_memory_mb: int | None


class HandlerOptions(ExecutionOptions, total=False):
    """The options of `Worker.handles`: `ExecutionOptions`, and a limit for jobs that others create.

    Attributes:
        attempts: How often a job may start, counting crashes and `Release`: by default and at most 5. An attempt
            that a shutdown interrupts is refunded, unless this is 1: then the job fails.
    """

    attempts: int


@dataclass(slots=True, eq=False)
class Handler:
    """A handler function and its `HandlerOptions`. Raises `ConfigurationError` if any is invalid."""

    kind: str
    function: Callable[..., Any]
    runs_in: RunsIn | None = None
    concurrency: int = DEFAULT_CONCURRENCY
    lease_seconds: int = contract.limit("lease_default")
    time_limit: float | None = None
    attempts: int = contract.limit("attempts")
    backoff: Sequence[float] = DEFAULT_BACKOFF
    max_jobs_per_child: int | None = None
    max_memory_mb: int | None = None
    usable_lease_seconds: float = field(init=False)

    def __post_init__(self) -> None:
        if self.runs_in is None:
            self.runs_in = "async" if inspect.iscoroutinefunction(self.function) else "thread"
        try:
            self._check_options()
            self._check_function()
        except InvalidArgument as error:
            raise ConfigurationError(f"handler for {contract.safe_name(self.kind)}: {error.message}") from None
        self.backoff = tuple(self.backoff)
        self.usable_lease_seconds = self.lease_seconds - min(LEASE_MARGIN_SECONDS, self.lease_seconds / 10)

    def _check_options(self) -> None:
        if not (isinstance(self.kind, str) and self.kind):
            raise InvalidArgument("kind must be a non-empty string")
        arguments = {"kind": self.kind, "lease_seconds": self.lease_seconds}
        contract.validate_arguments(contract.BY_NAME["job_claim"], arguments)
        check_integer("concurrency", self.concurrency, 1, MAX_CONCURRENCY)
        if is_integer(self.attempts) and self.attempts > contract.limit("attempts"):
            raise InvalidArgument(f"attempts must be from 1 to {contract.limit('attempts')}: {MORE_ATTEMPTS_HINT}")
        check_integer("attempts", self.attempts, 1, contract.limit("attempts"))
        if self.time_limit is not None and not (_is_duration(self.time_limit) and self.time_limit > 0):
            raise InvalidArgument("time_limit must be a positive number of seconds")
        for name in ("max_jobs_per_child", "max_memory_mb"):
            value = getattr(self, name)
            if value is None:
                continue
            check_integer(name, value, 1, MAX_RECYCLE_LIMIT)
            if self.runs_in != "process":
                raise InvalidArgument(f"{name} needs runs_in='process'")
        backoff: object = self.backoff
        if isinstance(backoff, str) or not isinstance(backoff, Sequence) or not all(map(_is_duration, backoff)):
            raise InvalidArgument(f"backoff must be a list of seconds from 0 to {MAX_BACKOFF_SECONDS:,}")

    def _check_function(self) -> None:
        if not callable(self.function):
            raise InvalidArgument("the handler must be callable")
        if self.runs_in not in ("async", "thread", "process"):
            raise InvalidArgument("runs_in must be async, thread or process")
        is_async = inspect.iscoroutinefunction(self.function)
        if self.runs_in == "async" and not is_async:
            raise InvalidArgument("runs_in='async' needs async def")
        if self.runs_in != "async" and is_async:
            raise InvalidArgument(f"runs_in={self.runs_in!r} needs def")
        if self.runs_in == "process" and not is_importable(self.function):
            raise InvalidArgument("runs_in='process' needs a function at the top level of a module")


def backoff_seconds(backoff: Sequence[float], attempt: int) -> float:
    """Return the jittered delay after a failed attempt, counted from 1. The last value of ``backoff`` repeats."""
    if not backoff:
        return 0.0
    step = min(attempt, len(backoff))
    return backoff[step - 1] * uniform(1 - JITTER, 1 + JITTER)


def _is_duration(value: object) -> bool:
    return is_number(value) and 0 <= value <= MAX_BACKOFF_SECONDS


def is_importable(function: object) -> bool:
    """Return whether a child process can find a function by its name."""
    if inspect.ismethod(function) and not inspect.isclass(function.__self__):
        return False
    name = getattr(function, "__qualname__", "<unnamed>")  # "<" also marks <lambda> and <locals>
    return "<" not in name and bool(getattr(function, "__module__", None))
