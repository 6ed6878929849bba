"""Validate tool arguments and word the errors."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import ValidationError

from shampoo_queue.contract.arguments import Arguments
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.limits import limit
from shampoo_queue.contract.schemas import non_null_schema
from shampoo_queue.contract.tools import Tool

# Our wording for pydantic's error types.
_RULES = {
    "int_type": "must be a whole number",
    "literal_error": "must be {expected}",
    "string_pattern_mismatch": "must not contain control characters",
    "string_too_long": "is longer than {max_length:,} characters",
    "string_type": "must be a string",
    "string_unicode": "must be valid Unicode text",
    "value_error": "{error}",
}


def validate_arguments(tool: Tool, arguments: Any) -> Arguments:
    """Validate a call's arguments without reading any stored data.

    Raises:
        InvalidArgument: The message names the argument and the rule, but never repeats the value.
    """
    if not isinstance(arguments, (dict, Mapping)):  # Checking for a dict is much faster.
        raise InvalidArgument("arguments must be an object")
    if not tool.argument_names.issuperset(arguments):
        unknown = next(name for name in arguments if name not in tool.argument_names)
        raise InvalidArgument(f"{tool.name} takes no argument {safe_name(unknown)}")
    try:
        validated: Arguments = tool.arguments.__pydantic_validator__.validate_python(arguments)
    except ValidationError as error:
        raise InvalidArgument(_describe_error(tool, error)) from None
    return validated


def safe_name(name: object) -> str:
    """Quote an untrusted name for an error message: printable ASCII only, truncated to 40 characters."""
    text = name if isinstance(name, str) else type(name).__name__
    printable = "".join(c if " " <= c <= "~" and c not in "\"'`\\" else "?" for c in text[:40])
    return f"'{printable}{'…' if len(text) > 40 else ''}'"


def _describe_error(tool: Tool, error: ValidationError) -> str:
    """Return the message for the first invalid argument."""
    first = error.errors(include_url=False, include_input=True)[0]
    name = str(first["loc"][0])
    match first["type"]:
        case _ if name == "error":
            return "error must be an object with type and message, and optionally detail, status and duration_ms"
        case _ if len(first["loc"]) > 1 and isinstance(first["loc"][1], int):
            return f"{name} must be a list of IDs"
        case problem if problem == "missing" or first["input"] is None:
            return f"{name} is required"
        case "string_too_short":
            hint = "" if name in tool.required else "; omit it instead"
            return f"{name} must not be empty{hint}"
        case "string_too_long" if name in ("payload", "result_ref"):  # These limits are documented in bytes.
            return f"{name} is larger than {limit(name):,} UTF-8 bytes"
        case "string_pattern_mismatch" if first["input"] == "*":
            return f"{name} must not be '*'"
        case "greater_than_equal" | "less_than_equal":
            schema = non_null_schema(tool, name)
            return f"{name} must be from {schema['minimum']} to {schema['maximum']}"
    rule = _RULES.get(first["type"], "is invalid: {message}")
    return f"{name} {rule.format(message=first['msg'], **first.get('ctx', {}))}"
