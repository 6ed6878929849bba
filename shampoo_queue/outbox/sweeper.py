"""The thread that sweeps an outbox."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from shampoo_queue.util import trace

POLL_SECONDS = 5.0
PRODUCER_POLL_SECONDS = 30.0
STOP_SECONDS = 3.0


class Sweeper:
    """Repeats a sweep for as long as it returns True. A producer with an empty outbox therefore keeps no thread."""

    def __init__(self, sweep: Callable[[], bool]) -> None:
        self._sweep = sweep
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopped = threading.Event()
        self._is_wanted = False  # whether `wake` was called since the last sweep began
        self._is_permanent = False
        self._due_at = 0.0

    def start(self) -> None:
        """Sweep until `stop`, even while the outbox is empty."""
        self._is_permanent = True
        self.wake()

    def wake_if_due(self) -> None:
        """Look for the rows of crashed processes, unless this process has just done so."""
        if time.monotonic() >= self._due_at:
            self.wake()

    def wake(self) -> None:
        """Make sure that another sweep follows."""
        with self._lock:
            self._due_at = time.monotonic() + PRODUCER_POLL_SECONDS
            self._is_wanted = True
            if self._thread:
                return
            self._stopped.clear()
            thread = threading.Thread(target=self._run, name="shampoo-outbox", daemon=True)
            with suppress(RuntimeError):  # Python is exiting, or has no room for a thread; the rows are safe anyway
                thread.start()
                self._thread = thread

    def stop(self) -> None:
        """End the thread, and wait briefly for its current sweep."""
        self._is_permanent = False
        self._stopped.set()
        thread = self._thread
        if thread:
            thread.join(STOP_SECONDS)

    @trace.background()
    def _run(self) -> None:
        while True:
            self._is_wanted = False
            has_rows = self._sweep()
            if has_rows or self._is_wanted or self._is_permanent:
                self._stopped.wait(POLL_SECONDS)
            with self._lock:
                if self._stopped.is_set() or not (has_rows or self._is_wanted or self._is_permanent):
                    self._thread = None
                    return
