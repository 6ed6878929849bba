"""``POST /v1/client/{operation}``: the server's half of `Shampoo.connect("https://...")`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from functools import cache
from typing import Any, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, ValidationError, create_model
from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import CallError, InvalidArgument, NotFound, Unauthenticated
from shampoo_queue.contract.replies import encode_reply
from shampoo_queue.contract.strict_json import parse_object
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.remote import MAX_WAIT_SECONDS, OPERATIONS
from shampoo_queue.operations.request_ids import ForwardedRequestIds, call_digest
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.http import ERROR_HEADERS, JsonResponse, read_json_body
from shampoo_queue.server.service import ToolService
from shampoo_queue.trace import forwarded_context

_MAX_ITEMS = {"declared": limit("schedules"), "kinds": 2_000}  # other lists are batches of jobs


class _Envelope(BaseModel):
    principal: str = ""
    holder: str = ""
    trace: str = Field("", max_length=1024)
    request_id: str
    arguments: dict[str, Any]


async def run_operation(service: ToolService, request: Request) -> Response:
    """Run an operation of the allowlist as the token's principal."""
    name = request.path_params["operation"]
    context = await service.auth.identify_request(request)
    if name == "identify":
        await context.verify()
        identity = {"principal": context.identity.client_id, "profile": context.identity.profile}
        return JsonResponse(encode_reply(identity))
    try:
        envelope, arguments = _parse(name, await read_json_body(request, context.verify))
        if envelope.principal not in ("", context.identity.client_id):
            raise Unauthenticated(f"the token belongs to {safe_name(context.identity.client_id)}")
        context.caller = Caller(context.caller.client_id, envelope.holder, ForwardedRequestIds(envelope.request_id))
    except CallError:
        await context.verify()  # an invalid token takes precedence
        raise
    previous_trace = forwarded_context.set(envelope.trace)
    try:
        return JsonResponse(encode_reply(await _run(service, context, name, arguments)))
    except CallError as error:
        return JsonResponse(encode_reply(error), error.http_status, ERROR_HEADERS.get(error.http_status))
    finally:
        forwarded_context.reset(previous_trace)


async def _run(service: ToolService, context: RequestContext, name: str, arguments: dict[str, Any]) -> Any:
    if name == "call_tool":
        tool, fields = arguments.pop("name"), arguments.pop("arguments", None)
        return await service.call(context, tool, fields, interface="http", **arguments)
    if "waiter" in arguments:  # so that nobody can take another principal's wake-ups
        arguments["waiter"] = call_digest(context.identity.client_id, ascii(arguments["waiter"]))
    if "timeout" in arguments:
        arguments["timeout"] = min(arguments["timeout"], MAX_WAIT_SECONDS)
    function, tool = OPERATIONS[name]
    return await service.call(context, tool, arguments, interface="http", operation=function)


def _parse(name: str, body: bytes) -> tuple[_Envelope, dict[str, Any]]:
    if name not in OPERATIONS:
        raise NotFound("unknown operation; the server may be older than the client")
    try:
        envelope = _Envelope.model_validate(parse_object(body))
        for key, value in envelope.arguments.items():
            maximum = _MAX_ITEMS.get(key, limit("batch_jobs"))
            if isinstance(value, list | dict) and len(value) > maximum:
                raise InvalidArgument(f"{safe_name(key)} may have at most {maximum:,} items per request")
        parsed = _build_model(name).model_validate(envelope.arguments)
        # pydantic validates an iterable only as it is consumed.
        arguments = {key: list(value) if isinstance(value, Iterator) else value for key, value in parsed}
    except ValidationError as error:
        problem = error.errors()[0]
        raise InvalidArgument(f"{safe_name('.'.join(map(str, problem['loc'])))}: {problem['msg']}") from None
    if getattr(parsed, "count", 0) > limit("batch_jobs"):
        raise InvalidArgument(f"count may be at most {limit('batch_jobs')} per request")
    return envelope, {key: arguments[key] for key in envelope.arguments}


@cache
def _build_model(name: str) -> type[BaseModel]:
    """Return a model of an operation's parameters, other than the caller."""
    function, _tool = OPERATIONS[name]
    hints = get_type_hints(function, include_extras=True)
    _caller, *parameters = inspect.signature(function).parameters.values()
    fields: dict[str, Any] = {
        each.name: (hints[each.name], ... if each.default is each.empty else each.default) for each in parameters
    }
    return create_model(name, __config__=ConfigDict(extra="forbid", allow_inf_nan=False), **fields)
