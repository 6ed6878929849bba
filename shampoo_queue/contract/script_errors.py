"""Turn the error strings of Lua scripts into exceptions."""

from __future__ import annotations

import logging
import uuid

from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError, Internal

log = logging.getLogger("shampoo_queue")


def parse_script_error(location: str, message: str, request_id: str | None) -> CallError:
    """Return the exception for a script's ``CODE detail`` error. An unknown code is logged and becomes `Internal`.

    Args:
        location: The script, or its file and line, for the log.
        message: The error string.
        request_id: The request ID of the failed call.
    """
    error_class = ERRORS_BY_CODE.get(message.partition(" ")[0].lower())
    if error_class is None or error_class is Internal:
        return log_internal_error(location, message, request_id)
    return error_class(error_class.details.get(message.rpartition(" ")[2], ""), request_id=request_id)


def log_internal_error(location: str, message: str, request_id: str | None) -> Internal:
    """Log an unexpected failure under a random ID, and return an error that reveals only that ID."""
    log_id = uuid.uuid4().hex[:12]
    log.error("internal error %s in %s: %s", log_id, location, message)
    return Internal(f"see the log for {log_id}", request_id=request_id, outcome_unknown=True)
