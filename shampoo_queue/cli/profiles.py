"""Connections for the commands that accept `--profile` more than once. One node may be down while the others work."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, as_completed, wait
from contextlib import suppress
from typing import cast

from shampoo_queue.cli.invocation import current
from shampoo_queue.cli.shared_options import connect
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.transport.base import run_blocking

# Once one profile has connected, wait this long for the others, so that their configuration errors are raised too.
STRAGGLER_SECONDS = 1.0


class LazyShampoo(Shampoo):
    """A queue that connects to Redis on its first call. If connecting fails, the next call tries again."""

    _is_open = False

    async def _start(self) -> None:
        if not self.remote:
            return
        if len(current().profiles) > 1:
            raise ConfigurationError(
                "over HTTP, the token decides the profile: run one command for each token, or use the URL of Redis"
            )
        await super()._start()
        self._is_open = True

    def open(self) -> None:
        """Connect, unless that has succeeded before. Raises the errors of `Shampoo.connect`."""
        if not self._is_open:
            run_blocking(self.transport.start())
            self._is_open = True

    def execute[T](self, operation: Operation[T]) -> T:
        self.open()
        return super().execute(operation)


def select_profiles() -> list[LazyShampoo]:
    """Return a queue for each selected profile. The queues are closed when the command ends."""
    names: Sequence[str | None] = current().profiles or [None]
    return [cast(LazyShampoo, connect(LazyShampoo, name)) for name in names]


def call_each[T](function: Callable[[LazyShampoo], T], queues: Sequence[LazyShampoo]) -> list[Future[T]]:
    """Call a function for all queues in parallel, so that their timeouts do not add up.

    This uses daemon threads, because after Ctrl-C an executor would wait for the running calls.
    """

    def call(queue: LazyShampoo, future: Future[T]) -> None:
        try:
            future.set_result(function(queue))
        except BaseException as error:
            future.set_exception(error)

    futures = [Future[T]() for _ in queues]
    for arguments in zip(queues, futures, strict=True):
        threading.Thread(target=call, args=arguments, daemon=True).start()
    return futures


def connect_all() -> list[LazyShampoo]:
    """Connect to the selected profiles. Raises `Unavailable` only if none of them can be reached."""
    queues = select_profiles()
    futures = call_each(LazyShampoo.open, queues)
    if all(future.exception() for future in as_completed(futures)):
        futures[0].result()
    for future in wait(futures, STRAGGLER_SECONDS).done:
        # Ignore a profile that cannot be reached. The worker will log the outage, and keep trying to connect.
        with suppress(Unavailable):
            future.result()
    return queues
