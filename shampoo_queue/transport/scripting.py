"""Choose between FCALL and EVALSHA, according to the environment variable ``SHAMPOO_SCRIPTING``.

``auto``, the default, uses Functions, which cost the server less. It falls back to EVALSHA if the server lacks them,
the Redis user may not call them, or the library cannot be loaded: a replica and a full server reject FUNCTION LOAD, but
accept SCRIPT LOAD. ``functions`` and ``evalsha`` force one mode. Where SCRIPT LOAD is denied too, a missing script is
sent with EVAL, which also caches it.
"""

from __future__ import annotations

import logging
import math
import os

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.transport.retry import Call, error_code

log = logging.getLogger("shampoo_queue")

MODES = ("auto", "functions", "evalsha")
FALLBACK_SECONDS = 60.0


class Scripting:
    """Tracks whether a client uses FCALL or EVALSHA. Safe to share between threads."""

    def __init__(self, in_memory: bool) -> None:
        mode = os.environ.get("SHAMPOO_SCRIPTING") or "auto"
        if mode not in MODES:
            raise ConfigurationError(f"SHAMPOO_SCRIPTING must be one of {', '.join(MODES)}")
        self._mode = "functions" if in_memory else mode  # fakeredis rejects standalone scripts that have flags
        self._evalsha_until = math.inf if self._mode == "evalsha" else -math.inf

    @property
    def uses_functions(self) -> bool:
        """Whether new calls are sent with FCALL."""
        return now() >= self._evalsha_until

    def fall_back(self, call: Call) -> tuple[str, str] | None:
        """Return the command and first argument to resend a failed call with, if its own command is unusable."""
        code = error_code(call.reply)
        if call.script and code == "NOSCRIPT" and call.load_denied:
            return "EVAL", call.script.text
        unusable = code == "NOFCALL" or (code == "NOFUNCTION" and call.load_script)
        if not (call.script and unusable and self._mode == "auto"):
            return None
        if self.uses_functions:
            reason = "FCALL is unknown or denied" if code == "NOFCALL" else "the function library could not be loaded"
            log.info("using EVALSHA, because %s", reason)
        # A failed load is worth another try: memory may be freed, or a user with more rights may load the library.
        self._evalsha_until = math.inf if code == "NOFCALL" else now() + FALLBACK_SECONDS
        return "EVALSHA", call.script.sha
