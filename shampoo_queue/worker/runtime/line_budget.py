"""Limit the log lines for completed jobs.

A line costs more CPU time than a quick job. And past 10,000 lines in 30 seconds, journald drops even errors.
"""

import threading
from collections import defaultdict

from shampoo_queue.worker.telemetry import log, quote

PERIOD_SECONDS = 1.0
LINES_PER_PERIOD = 100


class LineBudget:
    """Allows the first completed jobs of each period a line, and counts the others."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lines_left = LINES_PER_PERIOD
        self._unlogged: defaultdict[tuple[str, str], int] = defaultdict(int)

    def take_line(self, profile: str, kind: str) -> bool:
        """Return whether a completed job gets a line of its own."""
        with self._lock:
            if self._lines_left:
                self._lines_left -= 1
                return True
            self._unlogged[profile, kind] += 1
            return False

    def end_period(self) -> None:
        """Log the counts, and renew the budget."""
        with self._lock:
            unlogged = self._unlogged
            self._unlogged = defaultdict(int)
            self._lines_left = LINES_PER_PERIOD
        for (profile, kind), count in unlogged.items():
            fields = {"kind": kind, "count": count} | ({"profile": profile} if profile else {})
            line = " ".join(f"{name}={quote(value)}" for name, value in fields.items())
            log.info("more jobs completed %s; `shampoo history` lists them", line, extra=fields)
