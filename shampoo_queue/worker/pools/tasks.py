"""Run async handlers as asyncio tasks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial

from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.invoke import invoke_async
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import OnFinished, Pool, exit_if_forked
from shampoo_queue.worker.results import HandlerResult

CANCEL_SECONDS = 2.0
CATCH_UP_SECONDS = 0.1


class TaskPool(Pool):
    """Runs one task per job on an event loop that belongs to another thread."""

    def __init__(
        self, handler: Handler, hooks: Hooks, on_finished: OnFinished, loop: asyncio.AbstractEventLoop
    ) -> None:
        super().__init__(handler, hooks, on_finished)
        self._loop = loop

    def start(self, leases: Sequence[Lease]) -> None:
        self._loop.call_soon_threadsafe(self._create_tasks, leases)
        if len(leases) == MAX_JOBS_PER_SCRIPT:
            # Claims must not outrun the loop, because a crash costs each claimed job an attempt, started or not.
            started = threading.Event()
            self._loop.call_soon_threadsafe(self._loop.call_soon, started.set)  # after each task's first step
            started.wait(CATCH_UP_SECONDS)

    def interrupt(self, lease: Lease) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._cancel, lease)

    def _create_tasks(self, leases: Sequence[Lease]) -> None:
        for lease in leases:
            lease.task = self._loop.create_task(self._run(lease), context=Context())
        self._loop.call_soon(self._collect, leases)

    def _collect(self, leases: Sequence[Lease]) -> None:
        """Report the tasks that ended in their first step, which saves them a callback each."""
        for lease in leases:
            assert lease.task is not None
            if lease.task.done():
                self._on_task_done(lease, lease.task)
            else:
                lease.task.add_done_callback(partial(self._on_task_done, lease))

    def _cancel(self, lease: Lease) -> None:
        if task := lease.task:
            task.cancel()

    async def _run(self, lease: Lease) -> HandlerResult:
        if (job := lease.job) is None or not lease.begin():
            return HandlerResult("retry", reason=lease.stop_reason)
        try:
            value = await invoke_async(self._handler.function, self._middleware_for(lease), job)
            return HandlerResult.from_value(value)
        except BaseException as error:
            return HandlerResult.from_error(error)
        finally:
            exit_if_forked(self._pid)

    def _on_task_done(self, lease: Lease, task: asyncio.Task[HandlerResult]) -> None:
        lease.task = None
        # A task cancelled before its first step never enters `_run`.
        result = HandlerResult.from_error(asyncio.CancelledError()) if task.cancelled() else task.result()
        self._on_finished(lease, result)


@contextmanager
def event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Yield a new event loop. Unlike with `asyncio.run`, stuck tasks and executor threads do not block its cleanup."""
    loop = asyncio.new_event_loop()
    loop.set_default_executor(ThreadPoolExecutor(thread_name_prefix="shampoo-asyncio"))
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
