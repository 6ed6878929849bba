"""Parse untrusted request bodies, with limits on their depth and number of values."""

from __future__ import annotations

import re
from typing import Any

from shampoo_queue.contract.errors import BadRequest
from shampoo_queue.contract.strict_json import InvalidJson, load_object

_MAX_DEPTH = 64
_MAX_DIGITS = 1_000
_MAX_STRUCTURE_BYTES = 64 * 1024
# An unterminated string matches to the end of the input, which keeps the scan linear.
_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+\\?+"?+', re.DOTALL)


def parse_object(body: bytes) -> dict[str, Any]:
    """Parse a UTF-8 JSON object.

    Raises:
        BadRequest: The body is not a JSON object, has duplicate keys, or exceeds a limit. The message never quotes it.
    """
    if not body:
        raise BadRequest("the body is empty; send a JSON object, {} for no arguments")
    if len(body) > _MAX_STRUCTURE_BYTES and _has_too_many_values(body):
        raise BadRequest(f"the body has more than {_MAX_STRUCTURE_BYTES:,} bytes outside of its strings")
    try:
        text = body.decode()
    except UnicodeDecodeError:
        raise BadRequest("the body is not UTF-8") from None
    if text.startswith("\ufeff"):
        raise BadRequest("the body begins with a byte order mark")
    try:
        document = load_object(text, _parse_int)
    except InvalidJson as error:
        raise BadRequest(f"invalid body: {error}") from None
    if body.count(b"{") + body.count(b"[") > _MAX_DEPTH:
        _check_depth(document)
    return document


def _has_too_many_values(body: bytes) -> bool:
    """Detect bodies with so many small values that parsing would block the event loop for seconds."""
    if body.count(b'"') - body.count(b'\\"') > _MAX_STRUCTURE_BYTES:
        return True
    return len(_STRING.sub(b"", body).translate(None, b" \t\r\n")) > _MAX_STRUCTURE_BYTES


def _check_depth(container: dict[str, Any] | list[Any], depth: int = 1) -> None:
    if depth > _MAX_DEPTH:
        raise BadRequest(f"invalid body: nested too deeply (over {_MAX_DEPTH} levels)")
    for value in container.values() if isinstance(container, dict) else container:
        if isinstance(value, dict | list):
            _check_depth(value, depth + 1)


def _parse_int(digits: str) -> int:
    if len(digits) > _MAX_DIGITS:
        raise BadRequest(f"a number exceeds {_MAX_DIGITS:,} digits")
    return int(digits)
