"""A discrete-event loop. Time is in whole milliseconds since the start of the run."""

import heapq
import itertools
from collections.abc import Callable, Generator
from typing import Any

NEVER = 10**12


class Wait:
    """Suspends the process that yields it, until `Loop.notify` or the timeout, which resumes it with None."""

    def __init__(self, timeout_ms: int = NEVER) -> None:
        self.timeout_ms = timeout_ms
        self.process: Process[Any] | None = None


type Process[T] = Generator[Wait, Any, T]


class Loop:
    """Runs callbacks by time, and those of the same time in the order in which they were added."""

    def __init__(self) -> None:
        self.now = 0
        self._events: list[tuple[int, int, Callable[..., object], tuple[Any, ...]]] = []
        self._numbers = itertools.count()

    def call_later(self, delay_ms: int, callback: Callable[..., object], *arguments: Any) -> None:
        heapq.heappush(self._events, (self.now + delay_ms, next(self._numbers), callback, arguments))

    def spawn(self, process: Process[Any]) -> None:
        self.call_later(0, self._resume, process, None)

    def notify(self, wait: Wait, value: object) -> None:
        """End a wait with a value, unless it has ended."""
        process = wait.process
        wait.process = None
        if process:
            self._resume(process, value)

    def notify_soon(self, wait: Wait, value: object) -> None:
        """End a wait now, so that its timeout cannot come first, but resume its process after the current callback."""
        process = wait.process
        wait.process = None
        if process:
            self.call_later(0, self._resume, process, value)

    def run_for(self, duration_ms: int) -> None:
        end = self.now + duration_ms
        while self._events and self._events[0][0] <= end:
            self.now, _, callback, arguments = heapq.heappop(self._events)
            callback(*arguments)
        self.now = end

    def _resume(self, process: Process[Any], value: object) -> None:
        try:
            wait = process.send(value)
        except StopIteration:
            return
        wait.process = process
        self.call_later(wait.timeout_ms, self.notify, wait, None)
