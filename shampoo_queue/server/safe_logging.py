"""Keep secrets and payloads out of the server's log."""

import logging
import re
import secrets
import traceback

from shampoo_queue.contract.errors import Internal
from shampoo_queue.util.masking import mask_credentials

log = logging.getLogger("shampoo_queue.server")


def sanitize(text: str) -> str:
    """Return text from a request as one short line without credentials."""
    return re.sub("[^ -~]", "?", mask_credentials(text))[:200]


def report_internal_error(error: Exception, error_id: str = "") -> Internal:
    """Log an unexpected exception under an ID, and return the error to send to the caller.

    The exception's message is omitted from both, because it may contain a payload.
    """
    error_id = error_id or secrets.token_hex(6)
    frames = "".join(traceback.format_tb(error.__traceback__))
    log.error("internal error %s: %s\n%s", error_id, type(error).__name__, frames)
    return Internal(f"search the server log for {error_id}")
