"""The public tool catalogue at ``/tools``, generated from the tool table."""

import json
import shlex
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from typing import Any, NamedTuple

from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import ALL_TOOLS, COMMON_ERRORS, TOOLS, Tool, result_schema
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
        self.is_core = tool in TOOLS
        self.arguments = []
        for name in (*tool.required, *tool.optional):
            schema = non_null_schema(tool, name)
            description = tool.arguments.model_fields[name].description or ""
            self.arguments.append(FieldRow(name, _name_type(schema), describe_limits(name, schema), description))
        self.results = list(_describe_results(tool))
        self.errors = _describe_errors(tool.error_codes)
        self.examples = _build_examples(tool)
        parts = [tool.name, tool.access, tool.summary, tool.boundaries, tool.lifecycle, *tool.events]
        parts += [f"{row.name} {row.limits} {row.description}" for row in self.arguments + self.results]
        parts += [f"{error.code} {error.base_message} {description}" for error, description in self.errors.items()]
        self.search_text = " ".join(parts).lower().replace("``", "")


@cache
def _build_entries() -> list[Entry]:
    return [Entry(tool) for tool in ALL_TOOLS]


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
        description = ""
        if reference := field.get("items", field).get("$ref"):
            fields = schema["$defs"][reference.rpartition("/")[2]].get("properties", ())
            description = f"{'objects' if 'items' in field else 'an object'} with {', '.join(fields)}" if fields else ""
        elif "const" in field and name not in schema["required"]:
            description = "replays only"
        yield FieldRow(name, _name_type(field), describe_limits("", field), description)


def _name_type(schema: Mapping[str, Any]) -> str:
    if "anyOf" in schema:
        return " or ".join(dict.fromkeys(map(_name_type, schema["anyOf"])))
    if isinstance(schema.get("const"), bool):
        return "boolean"
    return str(schema.get("type", "object" if "$ref" in schema else "any JSON"))


def _describe_errors(codes: Iterable[str]) -> dict[type[CallError], str]:
    return {ERRORS_BY_CODE[code]: (ERRORS_BY_CODE[code].__doc__ or "").split("\n\n")[0] for code in codes}


def _build_examples(tool: Tool) -> dict[str, tuple[str, str]]:
    """Return a sample call and its result for each interface."""
    arguments = dict(tool.example)
    result = dict(tool.example_result)
    document = json.dumps(result, indent=2)
    keywords = ", ".join(f"{name}={value!r}" for name, value in arguments.items())
    python = f"client.{tool.name}({keywords})" if tool in TOOLS else f"client.call({tool.name!r}, {arguments!r})"
    command = ["shampoo", "call", tool.name, "--as", "conductor-1" if "denied" in tool.error_codes else "worker-1"]
    for name, value in arguments.items():
        command += [f"--{name.replace('_', '-')}", value if isinstance(value, str) else json.dumps(value)]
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
        "Python": (python, repr(tool.result.model_validate(result) if tool in TOOLS else result)),
        "Command line": (shlex.join(command), document),
        "MCP": (json.dumps(mcp_request, indent=2), json.dumps(mcp_result, indent=2)),
    }
