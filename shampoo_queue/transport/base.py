"""The loop that runs an operation, shared by all transports.

Transports are written once, as coroutines. Those of a blocking transport do blocking I/O and never suspend, so
`run_blocking` completes them without an event loop.
"""

import asyncio
import os
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.storage.protocol import Operation, OperationCancelled, Step

CLEANUP_SECONDS = 0.5


class Transport(ABC):
    """Performs the steps of operations."""

    asynchronous = False

    @property
    @abstractmethod
    def url(self) -> str:
        """The server's name, without secrets."""

    async def run[T](self, operation: Operation[T]) -> T:
        """Run an operation and return its result. If interrupted, try once to send its cleanup call."""
        try:
            step = next(operation)
            while True:
                resume: Callable[[Any], Step] = operation.send
                try:
                    reply = await self._perform(step)
                except ShampooError as error:
                    resume = operation.throw
                    reply = error
                step = resume(reply)
        except StopIteration as stop:
            result: T = stop.value
            return result
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) or not self.asynchronous:
                with suppress(OperationCancelled, StopIteration, TimeoutError):
                    cleanup = self._clean_up(operation.throw(OperationCancelled()))
                    if self.asynchronous:
                        await asyncio.wait_for(cleanup, CLEANUP_SECONDS)
                    else:
                        await cleanup
            raise

    @abstractmethod
    async def close(self) -> None:
        """Close the connections of this process or event loop, except those of the caller's own redis-py client."""

    @abstractmethod
    def _perform(self, step: Step) -> Awaitable[Any]:
        """Return a step's reply, retrying while the server is unavailable."""

    @abstractmethod
    async def _clean_up(self, step: Step) -> None:
        """Send a step once and ignore the outcome."""

    async def _sleep(self, seconds: float) -> None:
        await sleep(seconds, asynchronous=self.asynchronous)


async def sleep(seconds: float, *, asynchronous: bool) -> None:
    """Wait, and suspend only if the transport is asynchronous."""
    if asynchronous:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a blocking transport's coroutine."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise RuntimeError("a blocking transport must not suspend")


class PerLoop[T]:
    """One resource for each event loop in each process. It is closed at the latest when its loop ends."""

    def __init__(self, create: Callable[[], T], close: Callable[[T], Awaitable[None]]) -> None:
        self._create = create
        self._close = close
        self._entries: dict[tuple[int, asyncio.AbstractEventLoop], tuple[T, AsyncGenerator[None]]] = {}

    def get(self) -> T | None:
        """Return the running loop's resource if it is open."""
        entry = self._entries.get((os.getpid(), asyncio.get_running_loop()))
        return entry[0] if entry else None

    async def open(self) -> T:
        """Create the running loop's resource."""
        for pid, loop in list(self._entries):
            if loop.is_closed():
                self._entries.pop((pid, loop), None)
        key = (os.getpid(), asyncio.get_running_loop())
        resource = self._create()

        # Use an async generator to close the resource when the loop ends. An event loop has no shutdown hook, but
        # `asyncio.run` closes suspended async generators, which runs this `finally`.
        async def close_with_loop() -> AsyncGenerator[None]:
            try:
                yield
            finally:
                self._entries.pop(key, None)
                await self._close(resource)

        lifetime = close_with_loop()
        self._entries[key] = (resource, lifetime)
        await anext(lifetime)
        return resource

    async def close(self) -> None:
        """Close the running loop's resource."""
        entry = self._entries.get((os.getpid(), asyncio.get_running_loop()))
        if entry:
            await entry[1].aclose()
