"""Call a tool by name. The CLI, the HTTP API and the MCP server all go through here."""

from __future__ import annotations

from collections.abc import Mapping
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
    arguments: SkipValidation[Mapping[str, Any] | None] = None,
    *,
    request_id: str | None = None,
    fence: SkipValidation[int | None] = None,
    holder: str | None = None,
) -> Operation[ToolResult]:
    """Call one of the nine tools, or an extension tool, by name.

    Args:
        name: The tool's name, such as `"job_claim"`.
        arguments: The tool's arguments. A value of `None` counts as omitted.
        fence: The claim's fencing token, for a tool that acts on a claim.
        holder: Overrides the client's holder for this call.

    Returns:
        The tool's JSON result as a dict, with the fence and request ID in its `meta` attribute.

    Raises:
        CallError: The tool does not exist or rejected the call.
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
    found = yield from extensions.QUERIES[name](caller, **validate_arguments(tool, arguments).provided())
    result = ToolResult(found.model_dump(include=set(tool.result.model_fields)) if isinstance(found, Result) else found)
    result.meta = Meta(None if request_id is None else check_request_id(request_id))
    return result


def resume(caller: Caller, error: ToolError) -> Operation[Any]:
    """Continue a call that failed with `Unavailable`, without applying anything twice.

    This works for single calls and batches that create, claim or finish jobs, and for the lane tools. Call it
    within 60 seconds of the original call, while the server still has its request ID.

    Args:
        error: The error that the call raised, or any `Unavailable` among a batch's results.

    Returns:
        What the original method returns: for a batch, the results of all its items, including earlier ones.
        It can also fail in the same way, and the new error can be resumed in turn.

    Raises:
        InvalidArgument: The error did not come from such a call.
    """
    if not isinstance(error, ToolError) or error.resume is None:
        raise InvalidArgument("this error has no call to resume; make the call again")
    return (yield from error.resume())


def _to_dict(model: Result) -> ToolResult:
    result = ToolResult(model.model_dump(exclude_unset=True))
    result.meta = model.meta
    return result
