"""Call a tool by name. The CLI, the HTTP API and the MCP server all go through here."""

from __future__ import annotations

from functools import partial
from typing import Any

from pydantic import SkipValidation

from shampoo_queue.contract import BY_NAME, Meta, Result, ToolResult, safe_name, validate_arguments
from shampoo_queue.contract.errors import InvalidArgument, ToolError, UnknownTool
from shampoo_queue.operations import extensions, jobs, lanes
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.remote import remote
from shampoo_queue.operations.request_ids import check_request_id
from shampoo_queue.operations.tool_script import convert_result
from shampoo_queue.storage.commands import Operation

_SCRIPTS = {script.tool.name: script for script in (*jobs.SCRIPTS, *lanes.SCRIPTS, *extensions.SCRIPTS)}


@remote(tool="")  # The server authorizes the tool that is named.
def call_tool(
    caller: Caller,
    name: str,
    arguments: Any = None,
    *,
    request_id: str | None = None,
    fence: SkipValidation[int | None] = None,
    holder: str | None = None,
) -> Operation[ToolResult]:
    """Call a tool with a dict of arguments and return its result as a dict.

    Args:
        caller: The calling principal.
        name: The tool's name.
        arguments: The tool's arguments, not yet validated.
        request_id: The idempotency key.
        fence: The claim's fencing token.
        holder: Overrides the caller's holder.

    Raises:
        CallError: The tool does not exist or the call failed.
    """
    tool = BY_NAME.get(name) if isinstance(name, str) else None
    if tool is None:
        # Like every error of the nine tools, this one has a request ID.
        with caller.request_ids.reserve() as reservation:
            request_id = request_id if isinstance(request_id, str) else reservation.request_id
            raise UnknownTool(f"there is no tool {safe_name(name)}", request_id=request_id)
    if arguments is None:
        arguments = {}
    if name in _SCRIPTS:
        run = partial(_SCRIPTS[name].run, caller, arguments, request_id=request_id, fence=fence, holder=holder)
        return (yield from convert_result(run, _to_dict))
    if holder is not None:
        caller = Caller(caller.client_id, holder, caller.request_ids)
    result = ToolResult((yield from extensions.QUERIES[name](caller, **validate_arguments(tool, arguments).provided())))
    result.meta = Meta(None if request_id is None else check_request_id(request_id))
    return result


def resume(error: ToolError) -> Operation[Any]:
    """Continue the call that failed with `error`, and return what it would have returned."""
    if not isinstance(error, ToolError) or error.resume is None:
        raise InvalidArgument("this error has no call to resume; make the call again")
    return (yield from error.resume())


def _to_dict(model: Result) -> ToolResult:
    result = ToolResult(model.model_dump(exclude_unset=True))
    result.meta = model.meta
    return result
