"""The phases of a graceful shutdown, and the signals that start one."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from math import inf
from types import FrameType
from typing import Any

from shampoo_queue.clock import now

INTERRUPT_SECONDS = 2.0  # for interrupted handlers to return before they are abandoned
FLUSH_SECONDS = 5.0  # for sending the last results during an outage
STOP_SIGNALS = tuple(getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGHUP") if hasattr(signal, name))


class Phase(Enum):
    """The steps of a shutdown, in order."""

    DRAIN = auto()  # stop claiming and let handlers finish
    INTERRUPT = auto()  # cancel or kill the remaining handlers
    ABANDON = auto()  # release their jobs even though they are still running


class Shutdown:
    """Times the shutdown of one run. Only `request` may be called outside the dispatcher thread."""

    def __init__(self, grace_seconds: float) -> None:
        self.requested = False
        self._forced = False
        self._grace_seconds = grace_seconds
        self._interrupt_at = self._abandon_at = self._flushing_since = inf

    def request(self, force: bool) -> None:
        """Request a shutdown; ``force`` skips the grace period. Takes no lock, so signal handlers may call it."""
        self._forced = self._forced or force
        self.requested = True

    def advance(self) -> Phase | None:
        """Return the phase to enter now, if any. Only `Phase.ABANDON` is returned more than once."""
        if not self.requested:
            return None
        if self._interrupt_at == inf:
            self._interrupt_at = now() + self._grace_seconds
            return Phase.DRAIN
        if self._abandon_at == inf and (self._forced or now() >= self._interrupt_at):
            self._abandon_at = now() + INTERRUPT_SECONDS
            return Phase.INTERRUPT
        return Phase.ABANDON if now() >= self._abandon_at else None

    @property
    def next_phase_at(self) -> float:
        """When to call `advance` next."""
        if self._abandon_at < inf:
            return self._abandon_at
        return -inf if self._forced else self._interrupt_at

    def flush_timed_out(self) -> bool:
        """Return whether the time for sending the last results is up. The first call starts the timer."""
        self._flushing_since = min(self._flushing_since, now())
        return self._forced or now() >= self._flushing_since + FLUSH_SECONDS


def install_signal_handlers(signals: Iterable[int], callback: Callable[[int], None]) -> dict[int, Any]:
    """Handle signals in this process only, and return the previous handlers. Forks get the default action."""
    pid = os.getpid()

    def handle(signum: int, _frame: FrameType | None) -> None:
        if os.getpid() == pid:
            callback(signum)
        else:
            signal.signal(signum, signal.SIG_DFL)
            os.kill(os.getpid(), signum)

    return {signum: signal.signal(signum, handle) for signum in signals}


@contextmanager
def stop_on_signals(stop: Callable[[bool], None], *, enabled: bool) -> Iterator[list[int]]:
    """Call ``stop(force)`` on each stop signal, forcing from the second one. Yields the list of signals received."""
    received: list[int] = []

    def on_signal(signum: int) -> None:
        received.append(signum)
        stop(len(received) > 1)

    in_main_thread = threading.current_thread() is threading.main_thread()
    previous = install_signal_handlers(STOP_SIGNALS, on_signal) if enabled and in_main_thread else {}
    try:
        yield received
    finally:
        for signum, handler in previous.items():
            signal.signal(signum, handler)
