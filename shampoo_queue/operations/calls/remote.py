"""The operations that a client with only a token may ask `shampoo serve` to run.

`@remote` adds an operation to the allowlist. For a remote caller the operation becomes one `RemoteCall`. The server
checks the arguments against the annotations and runs the same function as the token's principal.

Each operation has an explicit wire name, and a snapshot test pins its parameters and its reply.
"""

import inspect
import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import fields
from functools import wraps
from typing import Any, NamedTuple, cast

from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import CallError, Internal, InvalidArgument, RequestRejected, Unavailable
from shampoo_queue.operations.calls.caller import Caller, CallHeader
from shampoo_queue.operations.calls.request_ids import Reservation, is_final
from shampoo_queue.storage.protocol import Operation, OperationCancelled, RemoteCall, ScriptCall

AnyOperation = Callable[..., Operation[Any]]

# Caps the `timeout` of an operation that blocks, to keep its HTTP request below the idle timeout of common proxies.
MAX_WAIT_SECONDS = 25.0

# Returns the token's principal and profile; the HTTP route handles it directly. Every client starts with it, so a new
# number here keeps the clients and servers of different releases apart.
IDENTIFY = "token.identify.v4"
CALL_TOOL = "tool.call.v1"
APPEND_LOG = "log.append.v1"
FIRE_SCHEDULES = "schedule.fire.v1"
_CLOSE_REQUEST = "request.close.v1"
# The operations and tools that create jobs.
_CREATING = ("job.create.v1", "batch.create.v1", "batches.load.v1", "job_create", "job_enqueue")


class RemoteOperation(NamedTuple):
    """An operation under its wire name, and the tool that authorizes it."""

    name: str
    tool: str
    function: AnyOperation


OPERATIONS: dict[str, RemoteOperation] = {}  # the allowlist, by wire name


def remote[F: AnyOperation](
    name: str, /, tool: str, forward: bool = True, **converters: Callable[[Any], Any]
) -> Callable[[F], F]:
    """Offer an operation over HTTP. Its first parameter is the caller, and it must not trust the others.

    Args:
        name: Its name on the wire, such as ``job.get.v1``.
        tool: The tool whose token scope and rate limit apply.
        forward: False if the function handles a remote caller itself, as it may need several requests.
        **converters: By parameter name, functions that prepare an argument for JSON.
    """

    def register(function: F) -> F:
        assert name not in OPERATIONS
        OPERATIONS[name] = RemoteOperation(name, tool, function)
        signature = inspect.signature(function)

        @wraps(function)
        def dispatch(caller: Any, /, *args: Any, **kwargs: Any) -> Operation[Any]:
            if not getattr(caller, "remote", False):
                return function(caller, *args, **kwargs)
            _, *bound = signature.bind(caller, *args, **kwargs).arguments.items()
            arguments = dict(bound)
            for parameter in converters.keys() & arguments.keys():
                arguments[parameter] = converters[parameter](arguments[parameter])
            return RemoteRequest(caller, name, **arguments).send()

        return cast(F, dispatch) if forward else function

    return register


class RemoteRequest:
    """One request to a server. It keeps its request ID for as long as an earlier attempt may have been applied."""

    def __init__(self, caller: Caller, operation: str, /, **arguments: Any) -> None:
        self._caller = caller
        self._operation = operation
        self._arguments = arguments
        self._trace = ""
        if operation in _CREATING or (operation == CALL_TOOL and arguments["name"] in _CREATING):
            self._trace = caller.enqueue_hooks.export_context()
        self._own_claims = _find_own_claims(caller, arguments.get("arguments")) if operation == CALL_TOOL else {}
        self._reservation: Reservation | None = None
        self.done = False
        self._reply: Any = None
        self.outcome_unknown = False

    def send(self) -> Operation[Any]:
        """Return the operation's result. Calling this again repeats the request only if it met an outage."""
        if not self.done:
            yield from self._attempt()
        if isinstance(self._reply, CallError):
            raise self._reply
        return self._reply

    def _attempt(self) -> Operation[None]:
        if self._reservation is None:
            self._reservation = self._caller.request_ids.reserve()
        reservation = self._reservation
        call = self._build_call(self._operation, self._arguments, reservation)
        try:
            self._reply = yield call
        except CallError as error:
            self._reply = error
        except OperationCancelled:
            is_claim_tool = self._operation == CALL_TOOL and self._arguments["name"] == "job_claim"
            if self._operation == "job.claim.v1" or is_claim_tool:
                yield self._build_call(_CLOSE_REQUEST, {"undo_claim": True}, reservation)
            raise
        outages = find_all(self._reply, Unavailable, Internal)
        self.outcome_unknown |= call.unanswered or any(outage.outcome_unknown for outage in outages)
        for outage in outages:
            outage.request_id = self._arguments.get("request_id") or reservation.request_id
            outage.outcome_unknown = self.outcome_unknown
            outage.resend = self.send
        self.done = not outages
        # If a proxy rejected this attempt, the outcome can still be unknown: an earlier attempt may have reached the
        # server by another route.
        if isinstance(self._reply, RequestRejected):
            self._reply.outcome_unknown = self.outcome_unknown
        if self.done and self.outcome_unknown:
            with suppress(CallError):
                yield self._build_call(_CLOSE_REQUEST, {}, reservation)
        # Release the request ID unless a resend needs it. A definite rejection normally needs no resend. But keep the
        # ID if the error has a `result`, because part of the bulk call may have been applied.
        if self.done or (is_final(self._reply) and not getattr(self._reply, "result", None)):
            reservation.release()
            self._reservation = None

    def _build_call(self, operation: str, arguments: Mapping[str, Any], reservation: Reservation) -> RemoteCall:
        caller = {"principal": self._caller.client_id, "holder": self._caller.holder, "trace": self._trace}
        if self._own_claims:
            caller["own_claims"] = self._own_claims
        age = {"age_ms": reservation.age_ms} if self.outcome_unknown else {}
        named = {name: _name_fields(value) for name, value in arguments.items()}
        envelope = {**caller, **age, "request_id": reservation.request_id, "arguments": named}
        body = dump_json(envelope)
        # These are the only tools that can wait.
        if operation == CALL_TOOL and arguments["name"] in ("job_get", "job_log", "batch_get"):
            return RemoteCall(operation, body, wait_seconds=30.0)
        # Do not retry these after an error response, such as when Redis is out of memory. Retrying a log append would
        # delay the job's outcome, and retrying the schedules would delay a worker's first claim.
        if operation in (APPEND_LOG, FIRE_SCHEDULES):
            return RemoteCall(operation, body, best_effort=True)
        if operation == "worker.exchange.v1":
            has_outcomes = bool(arguments["outcomes"])
            return RemoteCall(operation, body, unanswered=self.outcome_unknown, has_outcomes=has_outcomes)
        return RemoteCall(operation, body, wait_seconds=arguments.get("timeout", 0.0))


def _find_own_claims(caller: Caller, tool_arguments: object) -> dict[str, int]:
    """Return the fence that the caller remembers for the job of a tool call, by job ID."""
    job_id = tool_arguments.get("job_id") if isinstance(tool_arguments, Mapping) else None
    fence = caller.own_claims.find_fence(job_id)
    return {str(job_id): fence} if fence else {}


@remote(_CLOSE_REQUEST, "job_claim")
def close_request(caller: Caller, undo_claim: bool = False) -> Operation[None]:
    """Stop a delayed copy of a request from taking effect, and optionally defer the job that it claimed."""
    reservation = caller.request_ids.reserve()
    if undo_claim:
        yield from caller.run_script("waiter_leave", "", "", reservation.slot, reservation.request_id)
    else:
        yield ScriptCall("call_close", CallHeader(caller.identity, "", reservation.request_id, reservation.slot))


def find_all(reply: Any, *types: type) -> list[Any]:
    """Return the results or errors of these types in a reply, which may be a list of them."""
    found = []
    for item in reply if isinstance(reply, (list, tuple)) else [reply]:
        if isinstance(item, types):
            found.append(item)
        elif isinstance(item, list):
            found += find_all(item, *types)
    return found


def dump_json(value: Any) -> str:
    """Encode arguments as JSON.

    Non-ASCII text is escaped, so that even a lone surrogate can be sent, and is left to the server's validation.
    """
    try:
        return _encode(value)
    except TypeError, ValueError, RecursionError:
        raise InvalidArgument("the arguments cannot be encoded as JSON") from None


def _simplify(value: Any) -> Any:
    if isinstance(value, JobClaimResult):
        # Send only what the server needs to act on the claim. In particular, leave out the payload.
        meta = {name: getattr(value.meta, name) for name in ("fence", "lease_seconds", "project", "group")}
        return {"claimed": value.claimed, "job_id": value.job_id, "meta": meta}
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Iterable):
        return list(value)
    defaults = {field.name: field.default for field in fields(value)}
    return _omit_defaults({name: getattr(value, name) for name in defaults}, defaults)


def _name_fields(argument: Any) -> Any:
    """Turn a named tuple, or a list of them, into dicts. JSON would identify their fields by position."""
    if isinstance(argument, list):
        return [_name_tuple(item) for item in argument]
    return _name_tuple(argument)


def _name_tuple(value: Any) -> Any:
    if hasattr(value, "_field_defaults"):
        return _omit_defaults(value._asdict(), value._field_defaults)
    return value


def _omit_defaults(values: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out what was not set, to keep the request short."""
    return {name: value for name, value in values.items() if name not in defaults or value != defaults[name]}


_encode = json.JSONEncoder(default=_simplify, allow_nan=False, separators=(",", ":")).encode
