"""Run the same blocking test code against the sync and the async client."""

import asyncio
import inspect
from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.client import AsyncClient, AsyncOps, AsyncRegistry, AsyncShampoo, Shampoo
from tests.support.queue import Queue

MODES = ("sync", "async")


class BlockingAdapter:
    """Wraps an async client object and runs each of its coroutines to completion on one event loop."""

    def __init__(self, runner: asyncio.Runner, target: Any) -> None:
        self._runner, self._target = runner, target

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        if inspect.iscoroutinefunction(value):
            return lambda *args, **kwargs: self._runner.run(value(*args, **kwargs))
        if name == "client":
            return lambda *args, **kwargs: BlockingAdapter(self._runner, value(*args, **kwargs))
        if isinstance(value, AsyncClient | AsyncOps | AsyncRegistry):
            return BlockingAdapter(self._runner, value)
        return value


@dataclass
class ClientMode:
    """Opens sync or async connections, and closes them after the test."""

    name: str
    runner: asyncio.Runner = field(default_factory=asyncio.Runner)
    opened: list[Any] = field(default_factory=list)

    def connect(self, target: Any, **options: Any) -> Any:
        """Connect to a server. The methods of the result block in both modes."""
        if self.name == "sync":
            self.opened.append(Shampoo.connect(target, **options))
        else:
            self.opened.append(BlockingAdapter(self.runner, AsyncShampoo.connect(target, **options)))
            self.opened[-1].__aenter__()
        return self.opened[-1]

    def open(self, queue: Queue, **options: Any) -> Any:
        """Open another connection to the profile under test."""
        return self.connect(queue.engine.url, profile=queue.profile, **options)

    def close(self) -> None:
        for connection in self.opened:
            connection.close()
        self.runner.close()
