"""Results and errors as JSON, with the types and metadata that the HTTP client needs to restore them."""

from __future__ import annotations

from typing import Any

from shampoo_queue.contract import results
from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError, InvalidArgument, NotDurable, ToolError, Unavailable
from shampoo_queue.contract.results import Meta, Result, ToolResult


def encode_reply(value: Any) -> Any:
    """Return the JSON form of what an operation returned or raised."""
    match value:
        case Result():
            fields = value.model_dump(mode="json", exclude_unset=True)
            return {"model": type(value).__name__, "fields": fields, "meta": tuple(value.meta)}
        case ToolResult():
            return {"fields": value, "meta": tuple(value.meta)}
        case list() | tuple():
            return {"items": [encode_reply(item) for item in value]}
        case CallError():
            return {
                "error": {"code": value.code, "message": value.message},
                "request_id": value.request_id if str(value.request_id).isascii() else None,
                "outcome_unknown": value.outcome_unknown,
                "written": isinstance(value, NotDurable),
                "result": encode_reply(getattr(value, "result", None)),
            }
    return {"value": value}


def decode_reply(document: Any) -> Any:
    """Reverse `encode_reply`. Raises `ValueError` for any other document."""
    match document:
        case {"model": str(model), "fields": fields, "meta": meta}:
            return getattr(results, model)(meta=Meta(*meta), **fields)
        case {"fields": fields, "meta": meta}:
            result = ToolResult(fields)
            result.meta = Meta(*meta)
            return result
        case {"items": list(items)}:
            return [decode_reply(item) for item in items]
        case {"error": {"code": str(code), "message": str(message)}}:
            if code not in ERRORS_BY_CODE:  # Callers need to handle only the errors of a direct connection.
                return InvalidArgument(message) if code in ("bad_request", "too_large") else Unavailable(message)
            error = NotDurable() if document.get("written") else ERRORS_BY_CODE[code]()
            error.message, error.args, error.request_id = message, (message,), document.get("request_id")
            error.outcome_unknown = document.get("outcome_unknown", error.http_status >= 500)
            if isinstance(error, ToolError) and "result" in document:
                error.result = decode_reply(document["result"])
            return error
        case {"value": value}:
            return value
    raise ValueError("not a reply")
