"""Reconnect delays and rate-limited logging while Redis is unavailable."""

import threading
from collections.abc import Callable

from shampoo_queue.contract.errors import ToolError
from shampoo_queue.util.clock import now
from shampoo_queue.util.jitter import uniform
from shampoo_queue.worker.telemetry import log

LOG_INTERVAL_SECONDS = 30.0
MIN_DELAY_SECONDS = 0.1
MAX_DELAY_SECONDS = 5.0


class OutageBackoff:
    """Outage state shared by a worker's threads. Calls ``on_recovery`` when an outage ends.

    The log counts from the last successful call, because a worker notices an outage late: a busy one makes few calls,
    and the client retries each for 10 s before it fails.
    """

    def __init__(self, on_recovery: Callable[[], None], profile: str) -> None:
        self._prefix = f"profile {profile}: " if profile else ""
        self._lock = threading.Lock()
        self._on_recovery = on_recovery
        self._started_at: float | None = None
        self._logged_at = 0.0
        self._succeeded_at = now()  # the time of the last successful call; not updated during an outage

    @property
    def active(self) -> bool:
        """Whether the most recent call failed."""
        return self._started_at is not None

    def record_failure(self, error: ToolError, sent_at: float) -> float:
        """Record a failed call and return the seconds to wait before retrying.

        The delay grows with the outage's duration, so it does not depend on how many threads are retrying.
        """
        with self._lock:
            failed_at = now()
            if self._started_at is None:
                self._started_at = failed_at
                # Count the outage from no later than when this call was sent, even if other calls have succeeded since.
                self._succeeded_at = min(self._succeeded_at, sent_at)
                self._logged_at = failed_at
                log.warning("%s%s; retrying until the queue is available", self._prefix, error.message)
            duration = failed_at - self._started_at
            if failed_at - self._logged_at >= LOG_INTERVAL_SECONDS:
                self._logged_at = failed_at
                message = "%s%s; still retrying %.0f s after the last successful call"
                log.warning(message, self._prefix, error.message, failed_at - self._succeeded_at)
            return max(MIN_DELAY_SECONDS, min(MAX_DELAY_SECONDS, duration)) * uniform(0.5, 1.0)

    def record_heartbeat(self) -> None:
        """Record a successful heartbeat. It ends no outage, because claims may still fail."""
        with self._lock:
            if not self.active:
                self._succeeded_at = now()

    def record_success(self) -> None:
        """End the outage, if there is one."""
        with self._lock:
            was_active = self.active
            previous_at = self._succeeded_at
            self._succeeded_at = now()
            self._started_at = None
        if was_active:
            message = "%sreconnected to the queue %.1f s after the last successful call"
            log.warning(message, self._prefix, now() - previous_at)
            self._on_recovery()
