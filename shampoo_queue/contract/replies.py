"""Results and errors as JSON, with the types and metadata that the HTTP client needs to restore them.

Everything is sent by name, and decoding ignores the fields that it does not know.
"""

from typing import Any

from shampoo_queue.contract import results
from shampoo_queue.contract.errors import (
    ERRORS_BY_CODE,
    CallError,
    InvalidArgument,
    NotDurable,
    RequestRejected,
    ToolError,
    Unavailable,
)
from shampoo_queue.contract.rejections import REJECTIONS
from shampoo_queue.contract.results import Meta, ToolReply, ToolResult

# The results that operations return, by their name on the wire.
RESULT_TYPES: dict[str, type[ToolReply]] = {
    "batch": results.BatchInfo,
    "batches": results.BatchListResult,
    "claim": results.JobClaimResult,
    "completion": results.JobCompleteResult,
    "creation": results.JobCreateResult,
    "job": results.JobInfo,
    "lane": results.LaneInfo,
    "log": results.JobLogResult,
    "message": results.JobSendResult,
    "release": results.JobReleaseResult,
    "renewal": results.JobRenewResult,
}
WIRE_NAMES = {result_type: name for name, result_type in RESULT_TYPES.items()}


def encode_reply(value: Any) -> Any:
    """Return the JSON form of what an operation returned or raised."""
    match value:
        case ToolReply():
            fields = value.model_dump(mode="json", exclude_unset=True)
            return {"type": WIRE_NAMES[type(value)], "fields": fields, "meta": value.meta._asdict()}
        case ToolResult():
            return {"fields": value, "meta": value.meta._asdict()}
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
        case {"type": str(name), "fields": dict(fields), "meta": dict(meta)}:
            if name not in RESULT_TYPES:
                raise ValueError("unknown type of result")
            return RESULT_TYPES[name].model_validate({**fields, "meta": _decode_meta(meta)})
        case {"fields": dict(fields), "meta": dict(meta)}:
            result = ToolResult(fields)
            result.meta = _decode_meta(meta)
            return result
        case {"items": list(items)}:
            return [decode_reply(item) for item in items]
        case {"error": {"code": str(code), "message": str(message)}}:
            return _decode_error(code, message, document)
        case {"value": value}:
            return value
    raise ValueError("not a reply")


def _decode_meta(meta: dict[str, Any]) -> Meta:
    return Meta(**{name: meta[name] for name in Meta._fields if name in meta})


def _decode_error(code: str, message: str, document: dict[str, Any]) -> CallError:
    # Some error codes exist only in the HTTP API. Convert them to the exceptions that a direct Redis connection raises,
    # so that callers handle the same exceptions with either transport.
    if code == "bad_request":
        return InvalidArgument(message)
    if code == "too_large":
        return RequestRejected(message)
    if code not in ERRORS_BY_CODE:
        return Unavailable(message, outcome_unknown=document.get("outcome_unknown", False))
    error_type = NotDurable if document.get("written") else ERRORS_BY_CODE[code]
    error = error_type(request_id=document.get("request_id"))
    error.message = message
    error.args = (message,)
    error.outcome_unknown = document.get("outcome_unknown", error.http_status >= 500)
    if isinstance(error, Unavailable):
        error.retryable = REJECTIONS["EVICTING"].reason not in message
    if isinstance(error, ToolError) and "result" in document:
        error.result = decode_reply(document["result"])
    return error
