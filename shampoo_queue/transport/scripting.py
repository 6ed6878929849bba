"""Choose between FCALL and EVALSHA, according to the environment variable ``SHAMPOO_SCRIPTING``.

``auto``, the default, uses Functions, which cost the server less. It falls back to EVALSHA if the server lacks them,
the Redis user may not call them, or the library cannot be loaded: a replica and a full server reject FUNCTION LOAD, but
accept SCRIPT LOAD. ``functions`` and ``evalsha`` force one mode. Where SCRIPT LOAD is denied too, a missing script is
sent with EVAL, which also caches it.
"""

import math
import os

from pydantic import TypeAdapter

from shampoo_queue.contract.errors import ConfigurationError, log_internal_error
from shampoo_queue.storage import keys
from shampoo_queue.storage.protocol import ScriptCall
from shampoo_queue.transport import scripts
from shampoo_queue.transport.pipeline import pack_command
from shampoo_queue.transport.retry import Call, error_code
from shampoo_queue.transport.route import Route, warn_once
from shampoo_queue.util.clock import now
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

MODES = ("auto", "functions", "evalsha")
FALLBACK_SECONDS = 60.0
# A full server refuses these scripts before they run. Each has a twin, which serves a call that needs no room.
_WHEN_FULL = {"job_create": "job_create_when_full", "batch_create": "batch_create_when_full"}


class Scripting:
    """Encodes the script calls of one client. Safe to share between threads."""

    def __init__(self, route: Route, profile: str) -> None:
        mode = os.environ.get("SHAMPOO_SCRIPTING") or "auto"
        if mode not in MODES:
            raise ConfigurationError(f"SHAMPOO_SCRIPTING must be one of {', '.join(MODES)}")
        # Always use Functions with fakeredis, which rejects standalone scripts that have flags.
        self._mode = "functions" if route.in_memory else mode
        self._evalsha_until = math.inf if self._mode == "evalsha" else -math.inf
        self._route = route
        self._profile = profile
        # A pending Redis command that installs the Lua code behind our redis-cli commands. It is set when that code
        # seems to be missing or outdated, and the transport sends it after the current call.
        self.cli_install: tuple[str, ...] | None = None
        # In a cluster, every script also declares `job:-`, a key that never exists. While a slot is being migrated,
        # Redis rejects a script if one of its declared keys is missing. So no script runs on a half-moved profile.
        key = keys.build_key(profile, "profile")
        self._keys: tuple[str, ...] = ("1", key)
        if route.in_cluster:
            self._keys = ("2", key, keys.build_key(profile, "job", "-"))
        # Tell every script that the risk of eviction is accepted, by declaring the profile's key once more. Unlike an
        # argument, that costs other clients nothing, and unlike a key of its own, every ACL allows it.
        if _allows_eviction():
            self._keys = (str(len(self._keys)), *self._keys[1:], key)

    @property
    def uses_functions(self) -> bool:
        """Whether new calls are sent with FCALL."""
        return now() >= self._evalsha_until

    def prepare(self, request: ScriptCall, deadline: float) -> Call:
        """Encode a request in the current mode."""
        script = scripts.script(request.script, scripts.folder_overrides.get(self._profile))
        as_function = self.uses_functions
        if as_function:
            data = self._encode(request, ("FCALL", script.function))
        else:
            data = self._encode(request, ("EVALSHA", script.sha))
        return Call(request, script, data, deadline, outcome_unknown=request.unanswered, as_function=as_function)

    def repair(self, call: Call) -> bool:
        """If a call failed for lack of its script, command or memory, prepare it for a retry now and return True."""
        if not (call.script and isinstance(call.request, ScriptCall)):
            return False
        code = error_code(call.reply)
        if code in ("NOSCRIPT", "NOFUNCTION") and not call.load_script:
            call.load_script = True
            call.sent = False
            if call.as_function or (call.writes and not call.request.is_probe):
                self._request_cli(call.as_function)
            return True
        if code == "OOM" and call.script.name in _WHEN_FULL and not call.request.is_probe:
            script = call.script = call.script.library.scripts[_WHEN_FULL[call.script.name]]
            command = ("FCALL", script.function) if call.as_function else ("EVALSHA", script.sha)
            call.data = self._encode(call.request, command)
            call.load_script = call.load_denied = call.sent = False
            return True
        if code == "NOSCRIPT" and call.load_denied:
            call.data = self._encode(call.request, ("EVAL", call.script.text))
        elif code in ("NOFCALL", "NOFUNCTION") and self._mode == "auto":
            self._fall_back(code)
            call.data = self._encode(call.request, ("EVALSHA", call.script.sha))
        else:
            return False
        call.as_function = call.load_script = call.load_denied = call.sent = False
        return True

    def _fall_back(self, code: str) -> None:
        if code == "NOFCALL":
            if self.uses_functions:
                log.info("using EVALSHA, because FCALL is unknown or denied")
            self._evalsha_until = math.inf
        else:
            warn_once(
                f"{self._route.name} lacks the Lua library, and this client cannot load it, so its calls cost Redis "
                "several times as much: as a Redis administrator, run `shampoo scripts load`"
            )
            # A failed load is worth another try: memory may be freed, or a user with more rights may load the library.
            self._evalsha_until = now() + FALLBACK_SECONDS

    def _encode(self, request: ScriptCall, command: tuple[str, str]) -> bytes:
        # Install the profile's redis-cli commands when a principal is added, because every new profile goes through
        # that step. A NOSCRIPT reply normally triggers the installation, but Redis sends no such reply if another
        # profile has already loaded the same scripts.
        if request.script in ("principal_add", "principal_add_first") and command[0] == "EVALSHA":
            self._request_cli(as_function=False)
        try:
            return pack_command((*command, *self._keys, *request.arguments))
        except (TypeError, UnicodeError) as error:
            raise log_internal_error(request.script, str(error), request.request_id) from error

    def _request_cli(self, as_function: bool) -> None:
        if not self._route.in_memory and (as_function or self._profile != keys.GLOBAL_PROFILE):
            self.cli_install = scripts.cli_install_command(self._profile, as_function)


def _allows_eviction() -> bool:
    try:
        return TypeAdapter(bool).validate_python(os.environ.get("SHAMPOO_ALLOW_EVICTION") or "0")
    except ValueError:
        raise ConfigurationError("SHAMPOO_ALLOW_EVICTION must be 1 or 0") from None
