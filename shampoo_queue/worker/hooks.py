"""User callbacks for job events and for the start and end of a process."""

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator, asynccontextmanager, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial, wraps
from typing import Any, Literal

from shampoo_queue.client.environment import job_profile
from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.util.safe_logger import SafeLogger
from shampoo_queue.worker.job import Job

log = SafeLogger("shampoo_queue.worker")

Middleware = Callable[[Job], Iterator[None]]
# The types that a call of a generator function returns, with or without @contextmanager or @asynccontextmanager.
_YIELDING = (Generator, AsyncGenerator, ContextDecorator, AsyncContextDecorator)


class WorkerFailed(ShampooError):
    """The worker stopped itself: a startup hook failed, or handlers hang or cannot be started. Restart the process."""


@dataclass(frozen=True, slots=True)
class JobResult:
    """The result of one attempt, passed to `Worker.on_done` hooks.

    Attributes:
        outcome: ``completed``, ``failed``, ``released`` or ``deferred``.
        seconds: How long the handler ran.
        result_ref: The handler's return value, if the job completed.
        reason: Why the job failed, or was released or deferred.
        error: What went wrong in the attempt: an exception, or a failure such as ``TimeLimitExceeded``.
    """

    outcome: Literal["completed", "failed", "released", "deferred", "stopped"]
    seconds: float
    result_ref: str | None = None
    reason: str = ""
    error: AttemptError | None = None


@dataclass(frozen=True, slots=True)
class Hooks:
    """The registered callbacks, by event."""

    on_claim: list[Callable[[Job], Any]] = field(default_factory=list)
    on_done: list[Callable[[Job, JobResult], Any]] = field(default_factory=list)
    on_lost: list[Callable[[Job], Any]] = field(default_factory=list)
    on_startup: list[Callable[[], Any]] = field(default_factory=list)
    on_shutdown: list[Callable[[], Any]] = field(default_factory=list)
    middleware: list[Middleware] = field(default_factory=list)

    def in_job_profile(self) -> Hooks:
        """Return a copy under which handlers and job hooks connect to their job's profile by default."""
        return replace(
            self,
            middleware=[use_job_profile, *self.middleware],
            on_claim=list(map(_in_job_profile, self.on_claim)),
            on_done=list(map(_in_job_profile, self.on_done)),
            on_lost=list(map(_in_job_profile, self.on_lost)),
        )

    @contextmanager
    def lifespan(self, loop: asyncio.AbstractEventLoop | None = None, *, in_child: bool = False) -> Iterator[None]:
        """Run the startup and shutdown hooks around a block. Async ones run on ``loop``, or on a private loop."""

        def call(hook: Callable[[], Any], *, fatal: bool) -> None:
            # A child process does not log a failed startup hook. It sends the error to its parent, which logs it.
            with _log_errors(hook, fatal=fatal, quiet=fatal and in_child):
                value = hook()
                if inspect.isawaitable(value):
                    (loop or runner.get_loop()).run_until_complete(value)
                elif fatal and not in_child and isinstance(value, _YIELDING):
                    _warn_of_yield(hook)

        if not in_child:
            self._warn_of_generators()
        with closing(asyncio.Runner()) as runner:
            for hook in self.on_startup:
                call(hook, fatal=True)
            try:
                yield
            finally:
                for hook in reversed(self.on_shutdown):
                    call(hook, fatal=False)

    @asynccontextmanager
    async def async_lifespan(self) -> AsyncIterator[None]:
        """Like `lifespan`, on the running loop."""

        async def call(hook: Callable[[], Any], *, fatal: bool) -> None:
            with _log_errors(hook, fatal=fatal):
                value = hook()
                if inspect.isawaitable(value):
                    await value
                elif fatal and isinstance(value, _YIELDING):
                    _warn_of_yield(hook)

        self._warn_of_generators()
        for hook in self.on_startup:
            await call(hook, fatal=True)
        try:
            yield
        finally:
            for hook in reversed(self.on_shutdown):
                await call(hook, fatal=False)

    def _warn_of_generators(self) -> None:
        """Warn of shutdown hooks and job hooks that are generator functions, because their code would never run.

        Startup hooks are checked by their return value instead, which also catches ``lambda: lifespan(api)``.
        """
        hooks: list[Any] = [*self.on_shutdown, *self.on_claim, *self.on_done, *self.on_lost]
        for hook in hooks:
            function = hook.func if isinstance(hook, partial) else hook
            if inspect.isroutine(function):
                function = inspect.unwrap(function)  # look through decorators such as @contextmanager
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                _warn_of_yield(function)


def _warn_of_yield(hook: Callable[..., Any]) -> None:
    advice = "remove the yield, and split setup and cleanup into an on_startup and an on_shutdown hook"
    log.warning("hook %s yields, so its code never runs: %s", getattr(hook, "__name__", "?"), advice)


def use_job_profile(job: Job) -> Iterator[None]:
    """Middleware that sets `job_profile`. Nothing resets it, because each job and each hook has a new context."""
    job_profile.set(job.profile)
    yield


def _in_job_profile(hook: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(hook)
    def call(job: Job, *arguments: object) -> Any:
        job_profile.set(job.profile)
        return hook(job, *arguments)

    return call


@contextmanager
def _log_errors(hook: Callable[[], Any], *, fatal: bool, quiet: bool = False) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        name = getattr(hook, "__qualname__", "?")
        if not quiet:
            log.exception("hook %s failed", name)
        if fatal:
            raise WorkerFailed(f"could not start: hook {name} raised {type(error).__name__}") from error
