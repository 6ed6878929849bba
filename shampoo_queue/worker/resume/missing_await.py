"""Refuses `if job.areceive(...)` without an `await`. A plain coroutine is true, so it would pass for an approval."""

import inspect
from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from types import CoroutineType
from typing import Any, cast

from shampoo_queue.worker.resume.run import Run

_REASON = "job.areceive() was not awaited: write await job.areceive(...), or job.receive(...) in a plain function"


def refusing_missing_await[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Make the coroutines of `Job.areceive` fail the job if they are used as a condition."""

    @wraps(method)
    def call(job: Any, /, *args: Any, **kwargs: Any) -> _PendingMessage:
        return _PendingMessage(job._run, method(job, *args, **kwargs))  # noqa: SLF001

    return cast("F", inspect.markcoroutinefunction(call))


class _PendingMessage:
    """Acts as the coroutine that it wraps, except that it is neither true nor false."""

    __class__ = CoroutineType  # type: ignore[assignment]  # for libraries that ask `inspect.iscoroutine`

    def __init__(self, run: Run, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._run = run
        self._coroutine = coroutine

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._coroutine.__await__()

    def __bool__(self) -> bool:
        self._coroutine.close()
        raise self._run.halt(self._run.refuse(_REASON))
