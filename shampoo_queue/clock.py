"""A clock for local timeouts. Timestamps in the queue always come from the server."""

from __future__ import annotations

import time


def now() -> float:
    """Return monotonic seconds. Where the platform allows, time spent in system suspend counts too."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
