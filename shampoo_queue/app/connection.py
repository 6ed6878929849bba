"""An app's connection, opened on first use."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue.client import AsyncClient, AsyncShampoo, Client, Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.transport.topology import memory_servers
from shampoo_queue.worker import Worker
from shampoo_queue.worker.inline import InlineWorker


class LazyConnection:
    """A blocking and an asyncio client for one queue.

    Attributes:
        url: The URL that the app was given, if any.
        settings: The fields of `Environment` that the app was given.
        inline: Runs the jobs during `App.testing`.
    """

    def __init__(self, url: str | None, **settings: str | None) -> None:
        self.url = url
        self.settings = settings
        self.inline: InlineWorker | None = None
        self._opened: dict[type, tuple[Any, Any]] = {}

    def open(self) -> tuple[Shampoo, Client]:
        """Return the blocking queue and its default client."""
        return self._opened.get(Shampoo) or self._connect(Shampoo, Environment.read(**self.settings))

    def open_async(self) -> tuple[AsyncShampoo, AsyncClient]:
        """Return the asyncio queue and its default client, without waiting for the server."""
        return self._opened.get(AsyncShampoo) or self._connect(AsyncShampoo, Environment.read(**self.settings))

    def _connect(self, factory: type, environment: Environment) -> tuple[Any, Any]:
        queue = factory(self.url, environment)
        # Threads may race here, and the first one wins. A lock could be inherited by a fork while it is held.
        opened = self._opened.setdefault(factory, (queue, queue.client()))
        if opened[0] is not queue:
            _close(queue)
        return opened

    def close(self) -> None:
        """Disconnect until the next use."""
        while self._opened:
            _, (queue, _) = self._opened.popitem()
            _close(queue)

    @contextmanager
    def use_memory(self, worker: Worker) -> Iterator[InlineWorker]:
        """Implement `App.testing`. Of all settings, only the project applies."""
        name, environment = uuid.uuid4().hex, Environment(project=Environment.read(**self.settings).project)
        saved = self._opened, self.inline, self.url
        self._opened, self.url = {}, f"memory://{name}"
        try:
            self._connect(AsyncShampoo, environment)
            self.inline = worker.inline(self._connect(Shampoo, environment)[0])
            yield self.inline
        finally:
            self.close()
            self._opened, self.inline, self.url = saved
            memory_servers.pop(name, None)


def _close(queue: Shampoo | AsyncShampoo) -> None:
    if isinstance(queue, Shampoo):
        queue.close()
    elif not queue.remote:
        queue.transport.route.close()  # each event loop closes its own sockets when it ends
