"""Reconnect delays and rate-limited logging while Redis is unavailable."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from shampoo_queue.contract.errors import ToolError
from shampoo_queue.util.clock import now
from shampoo_queue.util.jitter import uniform

log = logging.getLogger("shampoo_queue.worker")

LOG_INTERVAL_SECONDS = 30.0
MIN_DELAY_SECONDS = 0.1
MAX_DELAY_SECONDS = 5.0


class OutageBackoff:
    """Outage state shared by a worker's threads. Calls ``on_recovery`` when an outage ends."""

    def __init__(self, on_recovery: Callable[[], None], profile: str) -> None:
        self._prefix = f"profile {profile}: " if profile else ""
        self._lock = threading.Lock()
        self._on_recovery = on_recovery
        self._started_at: float | None = None
        self._logged_at = 0.0

    @property
    def active(self) -> bool:
        """Whether the most recent call failed."""
        return self._started_at is not None

    def record_failure(self, error: ToolError) -> float:
        """Record a failed call and return the seconds to wait before retrying.

        The delay grows with the outage's duration, so it does not depend on how many threads are retrying.
        """
        with self._lock:
            failed_at = now()
            if self._started_at is None:
                self._started_at = failed_at
                self._logged_at = failed_at
                log.warning("%s%s; retrying until the queue is available", self._prefix, error.message)
            duration = failed_at - self._started_at
            if failed_at - self._logged_at >= LOG_INTERVAL_SECONDS:
                self._logged_at = failed_at
                log.warning("%s%s; still retrying after %.0f s", self._prefix, error.message, duration)
            return max(MIN_DELAY_SECONDS, min(MAX_DELAY_SECONDS, duration)) * uniform(0.5, 1.0)

    def record_success(self) -> None:
        """End the outage, if there is one."""
        if self._started_at is None:
            return
        with self._lock:
            started_at = self._started_at
            self._started_at = None
        if started_at is not None:
            log.warning("%sreconnected to the queue after %.1f s", self._prefix, now() - started_at)
            self._on_recovery()
