"""JSON Schemas for the arguments and results of the tools."""

from __future__ import annotations

from functools import cache
from typing import Any

from pydantic import BaseModel

from shampoo_queue.contract.limits import LIMITS
from shampoo_queue.contract.results import JobClaimResult, JobCompleteResult
from shampoo_queue.contract.tools import BY_NAME, Tool


def argument_schema(tool: Tool | str) -> dict[str, Any]:
    """Return the schema of a tool's arguments. Optional arguments accept `null`."""
    return _build_schema((BY_NAME[tool] if isinstance(tool, str) else tool).arguments)


def non_null_schema(tool: Tool, name: str) -> dict[str, Any]:
    """Return the schema of one argument, without its `null` alternative."""
    schema: dict[str, Any] = argument_schema(tool)["properties"][name]
    return next((variant for variant in schema.get("anyOf", ()) if variant.get("type") != "null"), schema)


def result_schema(tool: Tool | str) -> dict[str, Any]:
    """Return the schema of a tool's result."""
    return _build_schema((BY_NAME[tool] if isinstance(tool, str) else tool).result)


def describe_limits(name: str, schema: dict[str, Any]) -> str:
    """Describe the values that a field's schema allows, or return an empty string if it has no limits."""
    if "enum" in schema:
        return " or ".join(schema["enum"])
    if "minimum" in schema:
        return f"{schema['minimum']} to {schema['maximum']:,}"
    if name in LIMITS and "bytes" in LIMITS[name].unit:
        return f"at most {LIMITS[name].value:,} {LIMITS[name].unit}"
    return f"at most {schema['maxLength']:,} characters" if "maxLength" in schema else ""


@cache
def _build_schema(model: type[BaseModel]) -> dict[str, Any]:
    schema: dict[str, Any] = _simplify(model.model_json_schema())
    if model is JobClaimResult:
        fields = schema["properties"] | {"claimed": {"const": True}}
        claimed = schema | {"properties": fields, "required": list(fields)}
        empty = schema | {"properties": {"claimed": {"const": False}}}
        return {"type": "object", "oneOf": [claimed, empty]}
    if model is JobCompleteResult:
        schema["properties"]["idempotent"] = {"const": True}
    return schema


def _simplify(schema: Any) -> Any:
    """Remove the titles, defaults and class docstrings that pydantic adds."""
    if isinstance(schema, list):
        return [_simplify(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    dropped = {"title", "default"} | ({"description"} if schema.get("type") == "object" else set())
    return {
        key: {name: _simplify(part) for name, part in value.items()}
        if key in ("properties", "$defs")
        else _simplify(value)
        for key, value in schema.items()
        if key not in dropped
    }
