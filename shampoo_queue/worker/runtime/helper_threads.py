"""The threads that do a worker's slow work, so that the dispatcher never waits for it."""

import threading
import time
from collections.abc import Callable, Iterable
from functools import partial
from queue import SimpleQueue
from typing import Any

from shampoo_queue.util import trace
from shampoo_queue.worker.telemetry import log


def _log_error(error: BaseException) -> None:
    log.error("unexpected error in %s; continuing", threading.current_thread().name, exc_info=error)


def join_all(threads: Iterable[threading.Thread], wait_seconds: float) -> None:
    """Wait for threads to exit, for a limited time in all."""
    deadline = time.monotonic() + wait_seconds
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))


class SerialThread(threading.Thread):
    """Makes calls in order. Unlike the thread of an executor, it cannot keep the process alive."""

    def __init__(self, name: str, on_error: Callable[[BaseException], None] = _log_error) -> None:
        super().__init__(name=f"shampoo-{name}", daemon=True)
        self._on_error = on_error
        self._calls: SimpleQueue[partial[Any] | None] = SimpleQueue()
        self._submitted = 0
        self._finished = 0

    @property
    def backlog(self) -> int:
        """The number of calls that have not ended. It is exact if only one thread submits calls."""
        return self._submitted - self._finished

    def submit(self, function: Callable[..., Any], *arguments: object) -> None:
        """Queue a call."""
        self._submitted += 1
        self._calls.put(partial(function, *arguments))

    @trace.background()
    def run(self) -> None:
        while call := self._calls.get():
            try:
                call()
            except BaseException as error:
                self._on_error(error)
            self._finished += 1
            del call  # free its arguments before waiting

    def close(self, wait_seconds: float) -> None:
        """Exit after the queued calls, and wait for that for a limited time."""
        self._calls.put(None)
        self.join(wait_seconds)


class PeriodicThread(threading.Thread):
    """Calls ``tick`` now and after each interval, until closed. Then it calls ``on_close``."""

    def __init__(
        self, name: str, seconds: float, tick: Callable[[], None], on_close: Callable[[], None] | None = None
    ) -> None:
        super().__init__(name=f"shampoo-{name}", daemon=True)
        self._seconds = seconds
        self._tick = tick
        self._on_close = on_close
        self._closed = threading.Event()

    @trace.background()
    def run(self) -> None:
        while not self._closed.is_set():
            try:
                self._tick()
            except Exception as error:
                _log_error(error)
            self._closed.wait(self._seconds)
        if self._on_close:
            self._on_close()

    def close(self, wait_seconds: float) -> None:
        """Exit, and wait for that for a limited time."""
        self._closed.set()
        self.join(wait_seconds)
