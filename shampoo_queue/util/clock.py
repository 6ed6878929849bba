"""A clock for local timeouts. Timestamps in the queue always come from the server."""

import time
from collections.abc import Callable
from functools import partial

# Returns monotonic seconds. Where the platform allows, time spent in system suspend counts too.
now: Callable[[], float] = time.monotonic
if hasattr(time, "CLOCK_BOOTTIME"):
    now = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
