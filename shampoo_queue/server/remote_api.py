"""``POST /v1/client/{operation}``, the server's half of `Shampoo.connect("https://...")`."""

import inspect
from collections.abc import Iterator
from functools import cache
from typing import Annotated, Any, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, ValidationError, create_model
from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import CallError, InvalidArgument, NotFound, Unauthenticated
from shampoo_queue.contract.replies import encode_reply
from shampoo_queue.contract.strict_json import parse_object
from shampoo_queue.operations import outbox  # noqa: F401  the import adds its operations to the allowlist
from shampoo_queue.operations.calls.arguments import cut_detail
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import CALL_TOOL, IDENTIFY, MAX_WAIT_SECONDS, OPERATIONS
from shampoo_queue.operations.calls.request_ids import ForwardedRequestIds, call_digest
from shampoo_queue.operations.jobs import workers  # noqa: F401  the same
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.http import ERROR_HEADERS, JsonResponse, read_json_body
from shampoo_queue.server.service import ToolService, get_scope
from shampoo_queue.util.trace import forwarded_context
from shampoo_queue.version import __version__

# The maximum length of an operation's list arguments, by name. Any other list gets the limit of a batch of jobs.
_MAX_ITEMS = {
    "declared": limit("schedules"),
    "kinds": 2_000,
    "projects": limit("listed_projects"),
}


class _Envelope(BaseModel, extra="forbid"):
    principal: str = ""
    holder: str = ""
    trace: str = Field("", max_length=1024)
    request_id: str
    age_ms: int = Field(0, ge=0, lt=2**53)  # how long ago the client first sent this request
    # The fence of the client's own claim of the job that a tool call names; see `OwnClaims`.
    own_claims: dict[str, Annotated[int, Field(gt=0, lt=10**18)]] = Field({}, max_length=1)
    arguments: dict[str, Any]


async def run_operation(service: ToolService, request: Request) -> Response:
    """Run an operation of the allowlist as the token's principal."""
    name = request.path_params["operation"]
    context = await service.admit(request, _get_operation_scope(name))
    if name == IDENTIFY:
        await service.limit_rate(context, IDENTIFY)
        await context.verify()
        identity = {"principal": context.identity.client_id, "profile": context.identity.profile}
        return JsonResponse(encode_reply(identity))
    try:
        body = await read_json_body(request)
        envelope, arguments = _parse_operation(name, body, request.headers.get("shampoo-version", "unknown"))
        if envelope.principal not in ("", context.identity.client_id):
            raise Unauthenticated(f"the token belongs to {safe_name(context.identity.client_id)}")
        ids = ForwardedRequestIds(envelope.request_id, envelope.age_ms)
        context.caller = Caller(context.caller.client_id, envelope.holder, ids, principal=context.identity.client_id)
        for job_id, fence in envelope.own_claims.items():
            context.caller.own_claims.remember(job_id, fence)
    except CallError:
        await service.check_caller(context)
        raise
    previous_trace = forwarded_context.set(envelope.trace)
    try:
        return JsonResponse(encode_reply(await _dispatch_operation(service, context, name, arguments)))
    except CallError as error:
        return JsonResponse(encode_reply(error), error.http_status, ERROR_HEADERS.get(error.http_status))
    finally:
        forwarded_context.reset(previous_trace)


def _get_operation_scope(name: str) -> str | None:
    if name == IDENTIFY:
        return None
    # We do not know the tool until the body is read, so require only the narrowest tools scope for now.
    if name == CALL_TOOL or name not in OPERATIONS:
        return "tools:read"
    return get_scope(OPERATIONS[name].tool)


async def _dispatch_operation(
    service: ToolService, context: RequestContext, name: str, arguments: dict[str, Any]
) -> Any:
    if name == CALL_TOOL:
        tool = arguments.pop("name")
        fields = arguments.pop("arguments", None)
        return await service.call(context, tool, fields, interface="http", **arguments)
    # Hash the waiter ID with the caller's client ID, so that nobody can take another principal's wake-ups.
    if arguments.get("waiter") is not None:
        arguments["waiter"] = call_digest(context.identity.client_id, ascii(arguments["waiter"]))
    if "timeout" in arguments:
        arguments["timeout"] = min(arguments["timeout"], MAX_WAIT_SECONDS)
    operation = OPERATIONS[name]
    return await service.call(context, operation.tool, arguments, interface="http", operation=operation)


def _parse_operation(name: str, body: bytes, client_version: str) -> tuple[_Envelope, dict[str, Any]]:
    if name not in OPERATIONS:
        raise NotFound(f"unknown operation {safe_name(name)}; {_compare_versions(client_version)}")
    try:
        envelope = _Envelope.model_validate(parse_object(body))
        for key, value in envelope.arguments.items():
            maximum = _MAX_ITEMS.get(key, limit("chunk_jobs"))
            if isinstance(value, list | dict) and len(value) > maximum:
                raise InvalidArgument(f"{safe_name(key)} may have at most {maximum:,} items per request")
        parsed = _build_model(name).model_validate(envelope.arguments)
        # Turn iterators into lists inside this `try`, because pydantic validates their items only as they are read.
        arguments = {key: list(value) if isinstance(value, Iterator) else value for key, value in parsed}
    except ValidationError as error:
        problem = error.errors()[0]
        location = safe_name(".".join(map(str, problem["loc"])))
        if problem["type"] in ("extra_forbidden", "unexpected_keyword_argument"):
            raise InvalidArgument(f"unknown argument {location}; {_compare_versions(client_version)}") from None
        raise InvalidArgument(f"{location}: {problem['msg']}") from None
    if getattr(parsed, "count", 0) > limit("chunk_jobs"):
        raise InvalidArgument(f"count may be at most {limit('chunk_jobs')} per request")
    return envelope, {key: _cut_details(arguments[key]) for key in envelope.arguments}


def _cut_details(argument: Any) -> Any:
    """Cut the middle out of any oversized traceback in an argument's job outcomes.

    Choosing which frames to keep could block the server for seconds. Our own clients do that before they send.
    """
    if isinstance(argument, list):
        return [_cut_details(item) for item in argument]
    if isinstance(argument, JobOutcome) and argument.error:
        return argument._replace(error=cut_detail(argument.error, limit("error_detail")))
    return argument


def _compare_versions(client_version: str) -> str:
    if client_version == __version__:
        return f"the client and this server are different builds of version {__version__}: upgrade the older of the two"
    return (
        f"the client is version {safe_name(client_version)} and this server is {safe_name(__version__)}: "
        "upgrade the older of the two"
    )


@cache
def _build_model(name: str) -> type[BaseModel]:
    """Return a model of an operation's parameters, other than the caller."""
    function = OPERATIONS[name].function
    hints = get_type_hints(function, include_extras=True)
    _caller, *parameters = inspect.signature(function).parameters.values()
    fields: dict[str, Any] = {
        each.name: (hints[each.name], ... if each.default is each.empty else each.default) for each in parameters
    }
    return create_model(name, __config__=ConfigDict(extra="forbid", allow_inf_nan=False), **fields)
