"""Run async handlers as asyncio tasks."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context

from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.invoke import invoke_async
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import OnFinished, Pool, exit_if_forked
from shampoo_queue.worker.results import HandlerResult

CANCEL_SECONDS = 2.0
CATCH_UP_SECONDS = 0.1
SEND_CLAIM_SECONDS = 0.002  # enough for the dispatcher to encode and send a full batch


class TaskPool(Pool):
    """Runs one task per job on an event loop that belongs to another thread."""

    def __init__(self, handler: Handler, on_finished: OnFinished, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(handler, on_finished)
        self._loop = loop
        self._backlog: deque[Lease] = deque()  # keeps the order of claims, although some batches are delayed
        self._batch_started: threading.Event | None = None  # for the latest full batch

    def start(self, leases: Sequence[Lease], on_started: Callable[[], None] | None) -> None:
        self._backlog.extend(leases)
        expects_more = len(leases) == MAX_JOBS_PER_SCRIPT and self._handler.concurrency >= 2 * MAX_JOBS_PER_SCRIPT
        if on_started or not expects_more:
            self._loop.call_soon_threadsafe(self._create_tasks, on_started)
            return
        # If the next claim is sent before the loop takes the GIL, Redis and the handlers work in parallel.
        previous, self._batch_started = self._batch_started, threading.Event()
        self._loop.call_soon_threadsafe(
            self._loop.call_later, SEND_CLAIM_SECONDS, self._create_tasks, self._batch_started.set
        )
        if previous:  # Claims must not outrun the loop: a crash costs each claimed job an attempt, started or not.
            previous.wait(CATCH_UP_SECONDS)

    def interrupt(self, lease: Lease) -> None:
        if lease.started and (task := lease.task):  # otherwise `Lease.begin` stops it
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(task.cancel)

    def _create_tasks(self, on_started: Callable[[], None] | None) -> None:
        while self._backlog:
            lease = self._backlog.popleft()
            lease.task = self._loop.create_task(self._run(lease), context=Context())
        if on_started:
            self._loop.call_soon(on_started)  # after each task's first step

    async def _run(self, lease: Lease) -> None:
        try:
            value = await invoke_async(self._handler.function, lease.middleware, lease.begin())
            result = HandlerResult.from_value(value)
        except BaseException as error:
            result = HandlerResult.from_error(error)
        exit_if_forked(self._pid)
        lease.task = None
        self._on_finished(lease, result)
        del result  # its traceback refers to this frame, a cycle that would keep the handler's locals alive


@contextmanager
def event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Yield a new event loop. Unlike with `asyncio.run`, stuck tasks and executor threads do not block its cleanup."""
    loop = asyncio.new_event_loop()
    try:
        asyncio.set_event_loop(loop)
        yield loop
    finally:
        try:
            if tasks := asyncio.all_tasks(loop):
                for task in tasks:
                    task.cancel()
                loop.run_until_complete(asyncio.wait(tasks, timeout=CANCEL_SECONDS))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            asyncio.set_event_loop(None)
            loop.close()
