"""Call a tool by name. The CLI, the HTTP API and the MCP server all go through here."""

from __future__ import annotations

from typing import Any

from shampoo_queue.contract import BY_NAME, Meta, ToolResult, safe_name, validate_arguments
from shampoo_queue.contract.errors import UnknownTool
from shampoo_queue.operations import jobs, lanes
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.extensions import HANDLERS
from shampoo_queue.storage.commands import Operation

_SCRIPTS = {script.tool.name: script for script in (*jobs.SCRIPTS, *lanes.SCRIPTS)}


def call_tool(
    caller: Caller,
    name: str,
    arguments: Any = None,
    *,
    request_id: str | None = None,
    fence: int | None = None,
    holder: str | None = None,
    extensions: bool = False,
) -> Operation[ToolResult]:
    """Call a tool with a dict of arguments and return its result as a dict.

    Args:
        caller: The calling principal.
        name: The tool's name.
        arguments: The tool's arguments, not yet validated.
        request_id: The idempotency key. Extension tools are safe to repeat, so they only echo it.
        fence: The claim's fencing token.
        holder: Overrides the caller's holder. Ignored by extension tools.
        extensions: Whether extension tools may be called.

    Raises:
        ToolError: The tool does not exist or the call failed.
    """
    tool = BY_NAME.get(name) if isinstance(name, str) else None
    if tool is None or (tool.extension and not extensions):
        # Like every error of the nine tools, this one has a request ID.
        with caller.request_ids.reserve() as reservation:
            request_id = request_id if isinstance(request_id, str) else reservation.request_id
            raise UnknownTool(f"there is no tool {safe_name(name)}", request_id=request_id)
    if arguments is None:
        arguments = {}
    if not tool.extension:
        return (yield from _SCRIPTS[name].call(caller, arguments, request_id=request_id, fence=fence, holder=holder))
    result = ToolResult((yield from HANDLERS[name](caller, validate_arguments(tool, arguments).provided(), fence)))
    result.meta = Meta(request_id)
    return result
