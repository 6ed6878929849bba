"""The public tool catalogue at ``/tools``, generated from the tool table."""

import json
import shlex
from collections.abc import Iterable, Iterator
from functools import cache
from typing import NamedTuple

from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import COMMON_ERRORS, TOOLS, LaneEntry, Tool, result_schema
from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError
from shampoo_queue.contract.validation import describe_limits, non_null_schema
from shampoo_queue.server.ui.rendering import render

_MAX_QUERY_LENGTH = 200


class FieldRow(NamedTuple):
    """An argument or result field."""

    name: str
    type: str
    limits: str
    description: str


class Entry:
    """Everything the page shows about one tool. ``search_text`` is the lowercase text that searches match against."""

    def __init__(self, tool: Tool) -> None:
        self.tool = tool
        self.arguments = []
        for name in (*tool.required, *tool.optional):
            schema = non_null_schema(tool, name)
            description = tool.arguments.model_fields[name].description or ""
            self.arguments.append(FieldRow(name, schema["type"], describe_limits(name, schema), description))
        self.results = list(_describe_results(tool))
        self.errors = _describe_errors(tool.error_codes)
        self.examples = _build_examples(tool)
        parts = [tool.name, tool.access, tool.summary, tool.boundaries, tool.lifecycle, *tool.events]
        parts += [f"{row.name} {row.limits} {row.description}" for row in self.arguments + self.results]
        parts += [f"{error.code} {error.base_message} {description}" for error, description in self.errors.items()]
        self.search_text = " ".join(parts).lower().replace("``", "")


@cache
def _build_entries() -> list[Entry]:
    return [Entry(tool) for tool in TOOLS]


async def show_catalogue(request: Request) -> Response:
    """Show the tools, hiding those that do not match every word of the ``q`` parameter."""
    query = request.query_params.get("q", "")[:_MAX_QUERY_LENGTH]
    words = query.lower().split()
    entries = _build_entries()
    matches = {entry.tool.name for entry in entries if all(word in entry.search_text for word in words)}
    common_errors = _describe_errors(COMMON_ERRORS)
    return render(request, "catalogue.html", query=query, entries=entries, matches=matches, common_errors=common_errors)


def _describe_results(tool: Tool) -> Iterator[FieldRow]:
    schema = result_schema(tool)
    schema = schema.get("oneOf", [schema])[0]  # for job_claim, the variant with a job
    for name, field in schema["properties"].items():
        json_type = field.get("type", "string")
        if isinstance(field.get("const"), bool):
            json_type = "boolean"
        description = ""
        if json_type == "array":
            description = "objects with " + ", ".join(LaneEntry.model_fields)
        elif "const" in field and name not in schema["required"]:
            description = "replays only"
        yield FieldRow(name, json_type, describe_limits("", field), description)


def _describe_errors(codes: Iterable[str]) -> dict[type[CallError], str]:
    return {ERRORS_BY_CODE[code]: (ERRORS_BY_CODE[code].__doc__ or "").split("\n\n")[0] for code in codes}


def _build_examples(tool: Tool) -> dict[str, tuple[str, str]]:
    """Return a sample call and its result for each interface."""
    arguments = dict(tool.example)
    result = dict(tool.example_result)
    document = json.dumps(result, indent=2)
    keywords = ", ".join(f"{name}={value!r}" for name, value in arguments.items())
    options = " ".join(f"--{name.replace('_', '-')} {shlex.quote(str(value))}" for name, value in arguments.items())
    caller = "conductor-1" if tool.conductor_only else "worker-1"
    mcp_request = {"method": "tools/call", "params": {"name": tool.name, "arguments": arguments}}
    mcp_result = {"content": [{"type": "text", "text": json.dumps(result)}], "structuredContent": result}
    curl = (
        f"curl http://127.0.0.1:8080/v1/tools/{tool.name} \\",
        '  -H "Authorization: Bearer $SHAMPOO_TOKEN" \\',
        "  -H 'Content-Type: application/json' \\",
        f"  -d {shlex.quote(json.dumps(arguments))}",
    )
    return {
        "HTTP": ("\n".join(curl), document),
        "Python": (f"client.{tool.name}({keywords})", repr(tool.result.model_validate(result))),
        "Command line": (f"shampoo call {tool.name} --as {caller} {options}", document),
        "MCP": (json.dumps(mcp_request, indent=2), json.dumps(mcp_result, indent=2)),
    }
