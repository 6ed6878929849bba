"""Read HTTP's ``Retry-After`` header."""

import calendar
import re
import time
from email.utils import parsedate_to_datetime

MAX_RETRY_AFTER_SECONDS = 3600.0


def parse_retry_after(value: str) -> float | None:
    """Return a ``Retry-After`` value in seconds, capped at one hour; None if it is invalid."""
    value = value.strip()
    # Accept a fraction too. The standard allows only whole seconds, but some services send "2.0".
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", value):
        # The other side controls the length, so parse only a prefix.
        return min(float(value[:20]), MAX_RETRY_AFTER_SECONDS)
    try:
        seconds = calendar.timegm(parsedate_to_datetime(value).utctimetuple()) - time.time()  # no zone means UTC
    except ValueError, OverflowError, OSError:
        return None
    return min(max(seconds, 0.0), MAX_RETRY_AFTER_SECONDS)
