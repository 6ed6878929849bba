"""An app's connection, opened on first use."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar, cast

from shampoo_queue.client import AsyncClient, AsyncShampoo, Client, Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.transport.topology import memory_servers
from shampoo_queue.worker import Worker
from shampoo_queue.worker.inline import InlineWorker

Queue = TypeVar("Queue", bound=Shampoo | AsyncShampoo)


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
        self._opened: dict[type, tuple[Any, Any]] = {}  # each queue, with its default client

    @property
    def client(self) -> Client:
        """The blocking client."""
        return cast(Client, self.open(Shampoo)[1])

    @property
    def async_client(self) -> AsyncClient:
        """The asyncio client. Creating it does not wait for the server."""
        return cast(AsyncClient, self.open(AsyncShampoo)[1])

    def open(self, factory: type[Queue], environment: Environment | None = None) -> tuple[Queue, Any]:
        """Return the queue of this class and its default client."""
        if opened := self._opened.get(factory):
            return opened
        queue = factory(self.url, environment or Environment.read(**self.settings))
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
            self.open(AsyncShampoo, environment)
            self.inline = worker.inline(self.open(Shampoo, environment)[0])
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
