"""How an async handler is left when one of its tasks is suspended, while others may be in the middle of a step."""

import asyncio
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Any

from shampoo_queue.worker.decisions.exceptions import Suspended
from shampoo_queue.worker.lease_handle import LeaseHandle

# How long a call that an error has blocked lets that error travel to the handler, before it cancels the handler.
ERROR_SECONDS = 0.1

# The calls that the current code is inside of. A step's function may make calls of its own.
_enclosing_calls: ContextVar[tuple[Future[None], ...]] = ContextVar("enclosing_calls", default=())


class AsyncCalls:
    """One run's unfinished calls of `Job.astep`, `Job.areceive` and the like, on any event loop.

    Attributes:
        is_leaving: Whether one of them has been suspended.
        has_handler_ended: Whether the handler has ended, so that it needs no cancellation.
    """

    def __init__(self, handle: LeaseHandle, is_blocked: Callable[[], bool]) -> None:
        self._handle = handle
        self._is_blocked = is_blocked
        self._unfinished: set[Future[None]] = set()
        self.is_leaving = False
        self.has_handler_ended = False

    @asynccontextmanager
    async def track(self) -> AsyncIterator[None]:
        """Hold back a call's `Suspended` until the other calls have ended. A step that is cut off would run again."""
        call: Future[None] = Future()
        calls = (*_enclosing_calls.get(), call)
        self._unfinished.add(call)
        try:
            with _enclosing_calls.set(calls):
                yield
        except Suspended:
            self._end(*calls)  # or two steps that each have a suspended call inside would wait for each other
            await asyncio.sleep(0)  # a quick call may not have yielded yet, so let the tasks beside it begin theirs
            if self._is_blocked() and not self.has_handler_ended:
                await asyncio.sleep(ERROR_SECONDS)
            await self.wait()
            if self.has_handler_ended:
                raise asyncio.CancelledError from None
            self._cancel_handler()
            raise
        finally:
            self._end(call)

    async def wait(self) -> None:
        """Wait until the calls that have begun have ended."""
        if others := self._unfinished.copy():
            await asyncio.wait(map(asyncio.wrap_future, others))

    def _end(self, *calls: Future[None]) -> None:
        for call in calls:
            self._unfinished.discard(call)
            with suppress(InvalidStateError):  # it has ended already
                call.set_result(None)

    def _cancel_handler(self) -> None:
        """In a task that the handler has started, cancel both.

        Its `Suspended` might never be raised in the handler: ``gather(return_exceptions=True)`` makes a result of it.
        """
        is_first, self.is_leaving = not self.is_leaving, True
        task = self._handle.find_task()
        if task is None or task.get_loop() is not asyncio.get_running_loop():
            task = _find_outermost_task()
        if task is None or task is asyncio.current_task():
            return
        if is_first and not task.cancelling():  # a second cancellation would interrupt the handler's clean-up
            task.cancel()
        raise asyncio.CancelledError


def _find_outermost_task() -> asyncio.Task[Any] | None:
    """Return the task that stands for the handler on a loop of its own, as in `asyncio.run` or an async Django task."""
    graph = asyncio.capture_call_graph(limit=0)
    while graph and graph.awaited_by:
        graph = graph.awaited_by[0]
    return graph.future if graph and isinstance(graph.future, asyncio.Task) else None
