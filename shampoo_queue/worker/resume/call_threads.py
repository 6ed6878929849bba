"""The threads in which async handlers call the queue. Handlers may fill the loop's default executor with slow work."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import cache
from typing import Any

from shampoo_queue.worker.decisions.exceptions import Suspended

MAX_THREADS = 16


def find_running_loop() -> asyncio.AbstractEventLoop | None:
    """Return this thread's running event loop, if it has one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def call_apart[T](function: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
    """Like `asyncio.to_thread`."""
    return asyncio.wrap_future(_find_threads(os.getpid()).submit(copy_context().run, function, *arguments))


async def finish_apart(function: Callable[..., None], *arguments: Any) -> None:
    """Like `call_apart`, but a cancellation waits for the call, so that a write cannot overtake a later one."""
    call = call_apart(function, *arguments)
    cancellation = None
    while not call.done():  # anyio cancels every await in a cancelled scope, and not only the first
        try:
            await asyncio.wait([call])  # unlike a plain await, this does not cancel the call
        except asyncio.CancelledError as error:
            # An anyio scope absorbs its own cancellation, which has a message. So prefer any other, such as a worker's.
            if cancellation is None or not error.args:
                cancellation = error
    if cancellation is not None:
        with suppress(Exception, Suspended):
            call.result()
        raise cancellation
    call.result()


@cache
def _find_threads(_pid: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(MAX_THREADS, "shampoo-call")
