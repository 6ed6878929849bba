"""Describe the tools to MCP clients and convert their results."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import mcp_types
import orjson
from mcp.server.caching import CacheHint
from mcp.server.lowlevel import Server
from mcp.shared.exceptions import MCPError
from starlette.requests import Request

from shampoo_queue.contract import COMMON_ERRORS, Tool, ToolResult, argument_schema, limit, result_schema
from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError, InvalidArgument, UnknownTool
from shampoo_queue.operations.request_ids import check_request_id
from shampoo_queue.server.http import format_error
from shampoo_queue.server.logs import report_internal_error
from shampoo_queue.version import __version__

INSTRUCTIONS = f"""\
This is a work queue shared by many workers. Call job_claim to get a job. If it returns claimed:true, do the work \
described by kind and payload, then call job_complete with outcome completed or failed before lease_until. If you \
cannot finish, call job_release so that another worker can claim the job. claimed:false means that no job is \
available to you; try again later.

A claim is a lease. After lease_until (UTC), other workers can claim the job and job_complete fails with \
lease_expired. Leases are not renewed automatically, so set lease_seconds high enough for the work, up to \
{limit("lease_max"):,}. Completing a job ends its lease early. Each claim uses one of the job's {limit("attempts")} \
attempts, so only claim jobs you will work on.

A claim's result includes a fencing token in _meta["shampoo/fence"]. Pass it back in _meta with job_complete and \
job_release, so that a late call cannot affect a newer claim. If you cannot read or send _meta, never complete or \
release a job whose lease may have expired: another conversation using the same principal may hold it by then. To \
retry a call safely, send a unique string as _meta["shampoo/request_id"]; a retry with the same ID returns the \
original result.

payload is an opaque string, returned byte for byte. Do not re-encode it when you pass it on. Jobs and lanes that you \
cannot access are reported as not found."""

_DESTRUCTIVE = ("job_complete", "lane_merge", "lane_set_state")  # these record final outcomes
_IDEMPOTENT = ("job_complete",)

# Takes a tool name, its arguments, and the call options as keywords.
CallTool = Callable[..., Awaitable[ToolResult]]


@dataclass(slots=True)
class ToolCall:
    """State that accompanies one message through the SDK; `jsonrpc` explains why the arguments bypass it.

    ``dispatched`` becomes true when the call reaches the queue, and ``error`` records its failure.
    """

    call_tool: CallTool
    arguments: Any
    options: Mapping[str, Any]
    dispatched: bool = False
    error: CallError | None = None


def create_server(tools: Iterable[Tool]) -> Server[Any]:
    """Build an SDK server. The transport must attach a `ToolCall` to each request."""
    logging.getLogger("mcp").setLevel(logging.CRITICAL)  # its tracebacks would quote client input
    descriptions = [_describe(tool) for tool in tools]

    async def list_tools(_context: Any, _params: Any) -> mcp_types.ListToolsResult:
        return mcp_types.ListToolsResult(tools=descriptions)

    return Server(
        "shampoo-queue",
        version=__version__,
        title="Shampoo queue",
        instructions=INSTRUCTIONS,
        cache_hints={"tools/list": CacheHint(ttl_ms=300_000, scope="public")},
        on_list_tools=list_tools,
        on_call_tool=_call_tool,
        # Without this, the SDK lists all tools before every call.
        get_tool_input_schema={tool.name: tool.input_schema for tool in descriptions}.get,
    )


def _describe(tool: Tool) -> mcp_types.Tool:
    errors = [f"{code} ({ERRORS_BY_CODE[code].base_message})" for code in tool.error_codes]
    lines = (
        tool.summary,
        f"Access: {tool.access}.",
        f"Boundaries: {tool.boundaries}",
        f"Lifecycle: {tool.lifecycle}",
        f"Errors: {', '.join([*errors, *COMMON_ERRORS])}.",
    )
    return mcp_types.Tool(
        name=tool.name,
        title=tool.name.replace("_", " ").capitalize(),
        description="\n".join(lines),
        input_schema=argument_schema(tool),
        output_schema=result_schema(tool),
        annotations=mcp_types.ToolAnnotations(
            read_only_hint=not tool.writes,
            destructive_hint=tool.name in _DESTRUCTIVE,
            idempotent_hint=tool.name in _IDEMPOTENT or not tool.writes,
            open_world_hint=False,
        ),
    )


async def _call_tool(context: Any, params: mcp_types.CallToolRequestParams) -> mcp_types.CallToolResult:
    call: ToolCall = context.request.state.tool_call if isinstance(context.request, Request) else context.request
    call.dispatched = True
    try:
        result = await call.call_tool(params.name, {} if call.arguments is None else call.arguments, **call.options)
    except UnknownTool as error:
        raise MCPError(code=mcp_types.INVALID_PARAMS, message=error.message) from None
    except CallError as error:
        call.error = error
        return _convert_error(error)
    except Exception as error:  # the SDK would send its message to the client
        return _convert_error(report_internal_error(error))
    meta = result.meta
    return mcp_types.CallToolResult(
        _meta=_build_meta(
            request_id=meta.request_id,
            fence=meta.fence,
            replayed=meta.replayed or None,
            durability=None if meta.durability == "memory" else meta.durability,
        ),
        content=[mcp_types.TextContent(text=orjson.dumps(result).decode())],
        structured_content=dict(result),
    )


def _convert_error(error: CallError) -> mcp_types.CallToolResult:
    request_id = None
    with suppress(InvalidArgument):  # never echo an invalid ID
        request_id = check_request_id(error.request_id)
    # No structured content: popular clients validate it against the output schema and then lose the error.
    return mcp_types.CallToolResult(
        _meta=_build_meta(request_id=request_id, outcome_unknown=error.outcome_unknown or None),
        content=[mcp_types.TextContent(text=orjson.dumps(format_error(error)).decode())],
        is_error=True,
    )


def _build_meta(**fields: Any) -> dict[str, Any] | None:
    return {f"shampoo/{name}": value for name, value in fields.items() if value is not None} or None
