"""Run async handlers as asyncio tasks."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context

from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handles.worker import begin
from shampoo_queue.worker.hooks import Hooks, use_job_profile
from shampoo_queue.worker.invoke import invoke_async
from shampoo_queue.worker.pools import OnFinished, Pool, exit_if_forked
from shampoo_queue.worker.state.leases import Lease

CANCEL_SECONDS = 2.0


class TaskPool(Pool):
    """Runs one task per job on an event loop that belongs to another thread."""

    def __init__(self, on_finished: OnFinished, loop: asyncio.AbstractEventLoop, hooks: Hooks) -> None:
        super().__init__(on_finished)
        self._loop = loop
        self._has_app_middleware = any(wrap is not use_job_profile for wrap in hooks.middleware)

    def start(self, leases: Sequence[Lease]) -> None:
        self._loop.call_soon_threadsafe(self._create_tasks, leases)

    def interrupt(self, lease: Lease) -> None:
        if not lease.started:  # nothing to cancel: `Lease.begin` will raise `Lost` before the handler is called
            return
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._cancel, lease)

    def _cancel(self, lease: Lease) -> None:
        if lease.task:  # None if the handler has already finished
            lease.note_cut_short()
            lease.task.cancel()

    def _create_tasks(self, leases: Sequence[Lease]) -> None:
        for lease in leases:
            lease.task = self._loop.create_task(self._run(lease), context=Context())

    async def _run(self, lease: Lease) -> None:
        clean_up = lease.handler.needs_django_cleanup or self._has_app_middleware
        try:
            value = await invoke_async(lease.handler.function, lease.middleware, begin(lease), clean_up)
            result = HandlerResult.from_value(value)
        except BaseException as error:
            result = HandlerResult.from_error(error, lease.handler.retry_filter)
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
            tasks = asyncio.all_tasks(loop)
            if tasks:
                for task in tasks:
                    task.cancel()
                loop.run_until_complete(asyncio.wait(tasks, timeout=CANCEL_SECONDS))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            asyncio.set_event_loop(None)
            loop.close()
