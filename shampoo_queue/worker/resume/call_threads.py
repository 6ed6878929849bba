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
    try:
        await asyncio.wait([call])  # unlike a plain await, this does not cancel the call
    except asyncio.CancelledError:
        with suppress(Exception, Suspended):
            await call
        raise
    call.result()


@cache
def _find_threads(_pid: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(MAX_THREADS, "shampoo-call")
