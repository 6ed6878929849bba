"""Choose and run the event loop for the async jobs and hooks of an inline worker."""

import asyncio
import inspect
import threading
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.pools.tasks import event_loop


class Loops:
    """Chooses the event loop for async jobs, and keeps using the same one where possible.

    It runs a loop of its own in a thread, with the startup and shutdown hooks. If none of those hooks is async, jobs
    can run on the loop of the test that calls `adrain` instead.
    """

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self._own: Future[asyncio.AbstractEventLoop] = Future()
        self._chosen: asyncio.AbstractEventLoop | None = None
        self._thread = threading.Thread(target=self._serve, name="shampoo-inline", daemon=True)
        self._lock = threading.Lock()

    def start(self) -> None:
        """Run the startup hooks, once. Raises `WorkerFailed`."""
        with self._lock:
            if self._thread.ident is None:
                self._thread.start()
        self._own.result()

    def close(self) -> None:
        """Run the shutdown hooks, if the startup hooks have run."""
        if self._thread.is_alive() and not self._own.exception():
            loop = self._own.result()
            loop.call_soon_threadsafe(loop.stop)
            self._thread.join()

    def run(
        self,
        call: Coroutine[Any, Any, HandlerResult],
        *,
        offered: asyncio.AbstractEventLoop | None = None,
        blocked: asyncio.AbstractEventLoop | None = None,
    ) -> HandlerResult:
        """Run a coroutine on the chosen loop, and wait for its result.

        ``offered`` is the loop on which `adrain` was called. ``blocked`` is a loop that a call of `drain` is blocking.
        """
        if self._chosen is None and not self._has_async_hooks():
            self._chosen = offered
        if self._chosen is None or self._chosen is blocked or not self._chosen.is_running():
            self._chosen = self._own.result()
        # An async job is blocking our own loop while it waits for another job, as with `result()` in place of
        # `await aresult()`. Run the other job on a new loop, as a second worker would.
        if self._chosen is blocked:
            return asyncio.run(call)
        return asyncio.run_coroutine_threadsafe(call, self._chosen).result()

    def _has_async_hooks(self) -> bool:
        return any(map(inspect.iscoroutinefunction, [*self._hooks.on_startup, *self._hooks.on_shutdown]))

    def _serve(self) -> None:
        try:
            with event_loop() as loop, self._hooks.lifespan(loop):
                loop.call_soon(self._own.set_result, loop)
                loop.run_forever()
        except BaseException as error:
            if self._own.done():
                raise
            self._own.set_exception(error)
