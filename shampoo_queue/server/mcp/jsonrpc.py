"""Parse JSON-RPC messages, keeping tool arguments and call options away from the SDK.

The SDK's parser rejects some input, such as lone surrogates, that the contract must report as ``invalid_argument``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from mcp_types import INVALID_REQUEST, PARSE_ERROR, JSONRPCMessage, JSONRPCNotification, JSONRPCRequest
from mcp_types.jsonrpc import jsonrpc_message_adapter
from pydantic import ValidationError

from shampoo_queue.contract.errors import BadRequest, CallError
from shampoo_queue.contract.strict_json import parse_object

_OPTIONS = ("request_id", "fence", "holder")
_MAX_METHOD_LENGTH = 128  # the SDK echoes unknown method names


class MalformedMessage(Exception):
    """The input is not a JSON-RPC message. ``response`` is the error to send back; it never quotes the input."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.response = {"jsonrpc": "2.0", "id": None, "error": {"code": code, "message": message}}


@dataclass(slots=True)
class ParsedMessage:
    """The envelope for the SDK, as a model and as bytes, and the parts that were removed from it."""

    envelope: JSONRPCMessage
    encoded: bytes
    arguments: Any
    options: dict[str, Any]
    dispatched: bool = False  # set when a tool call reaches the queue
    error: CallError | None = None  # set when that call fails


def parse_message(raw: bytes) -> ParsedMessage:
    """Parse one message. Raises `MalformedMessage`."""
    try:
        body = parse_object(raw)
    except BadRequest as error:
        raise MalformedMessage(PARSE_ERROR, error.message) from None
    arguments, options = None, {}
    if body.get("method") == "tools/call" and isinstance(params := body.get("params"), dict):
        arguments = params.pop("arguments", None)
        if isinstance(meta := params.get("_meta"), dict):
            options = {name: meta.pop(f"shampoo/{name}") for name in _OPTIONS if f"shampoo/{name}" in meta}
    try:
        encoded = json.dumps(body, ensure_ascii=False, separators=(",", ":")).encode()
        message = jsonrpc_message_adapter.validate_python(body, by_name=False)
    except UnicodeEncodeError:
        raise MalformedMessage(INVALID_REQUEST, "the message contains a lone surrogate") from None
    except ValidationError:
        raise MalformedMessage(INVALID_REQUEST, "expected a single JSON-RPC message") from None
    if isinstance(message, JSONRPCRequest | JSONRPCNotification) and len(message.method) > _MAX_METHOD_LENGTH:
        raise MalformedMessage(INVALID_REQUEST, f"the method name exceeds {_MAX_METHOD_LENGTH} characters")
    # A request with an invalid ID validates as a notification, and would never get a response.
    if isinstance(message, JSONRPCNotification) and "id" in body:
        raise MalformedMessage(INVALID_REQUEST, "id must be a string or an integer")
    return ParsedMessage(message, encoded, arguments, options)
