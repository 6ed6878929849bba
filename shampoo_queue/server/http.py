"""Request bodies and JSON responses, shared by all HTTP endpoints."""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any

import orjson
from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, TooLarge, UnsupportedMediaType
from shampoo_queue.server.budgets import Ticket

# Large enough for a 1 MiB payload in the worst case: JSON escapes each NUL character as 6 bytes, which makes 6 MiB.
MAX_BODY_BYTES = limit("request")
DEFAULT_HEADERS = {"cache-control": "no-store", "x-content-type-options": "nosniff"}
ERROR_HEADERS = {
    413: {"connection": "close"},
    429: {"retry-after": "1"},
    503: {"retry-after": "2", "connection": "close"},
}

_MAX_DISCARD_BYTES = 32 * 1024 * 1024
_DISCARD_SECONDS = 5.0
_DISCARD_IDLE_SECONDS = 1.0
_JSON_TYPE = re.compile(r'application/json\s*(;\s*charset\s*=\s*("utf-8"|utf-8)\s*)?;?', re.IGNORECASE)


class JsonResponse(Response):
    """A JSON document that must not be cached."""

    media_type = "application/json"

    def __init__(self, document: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(orjson.dumps(document), status, {**DEFAULT_HEADERS, **(headers or {})})


class ErrorResponse(JsonResponse):
    """An error with its HTTP status and the headers that go with it."""

    def __init__(self, error: CallError, **headers: str) -> None:
        super().__init__(format_error(error), error.http_status, ERROR_HEADERS.get(error.http_status, {}) | headers)


def format_error(error: CallError) -> dict[str, Any]:
    """Return the error document used by both HTTP and MCP."""
    return {"error": {"code": error.code, "message": error.message}}


async def read_json_body(request: Request) -> bytes:
    """Read a body like `read_body`. Raises `UnsupportedMediaType` unless it is declared as uncompressed JSON."""
    if not _JSON_TYPE.fullmatch(request.headers.get("content-type", "")):
        raise UnsupportedMediaType("send application/json")
    if request.headers.get("content-encoding", "identity").lower() != "identity":
        raise UnsupportedMediaType("send the body without a content encoding")
    return await read_body(request, MAX_BODY_BYTES)


async def read_body(request: Request, max_bytes: int) -> bytes:
    """Read a request body of bounded size, and count it against the memory of the admitted principal, if any.

    Starlette's own limit is not used because it replies in plain text and overrides a 401.

    Raises:
        TooLarge: The body exceeds ``max_bytes``, or an anonymous caller did not declare its size.
        RateLimited: The principal's other requests leave no room for it.
        ClientDisconnect: The client disconnected.
    """
    ticket: Ticket = request.state.ticket
    too_large = f"the body exceeds {max_bytes:,} bytes"
    chunks = request.stream()
    declared_bytes = int(request.headers.get("content-length", 0))
    if declared_bytes > max_bytes:
        # Drain an authenticated caller's upload, because a client that is cut off while sending may not read the 413.
        # Skip this for `Expect: 100-continue`, where the client has not sent the body yet.
        if ticket.principal and "expect" not in request.headers:
            await _discard(chunks)
        raise TooLarge(too_large)
    # Reject chunked bodies from anonymous callers, who could waste our CPU with tiny chunks.
    if ticket.principal is None and "transfer-encoding" in request.headers:
        raise TooLarge(f"send a Content-Length of at most {max_bytes:,} bytes")
    # Reserve memory for the whole body up front. If concurrent uploads reserved it chunk by chunk, they could all run
    # out halfway.
    ticket.reserve(declared_bytes)
    body = bytearray()
    async for chunk in chunks:
        body += chunk
        if len(body) > max_bytes:
            await _discard(chunks)
            raise TooLarge(too_large)
        ticket.reserve(len(body))
    return bytes(body)


async def _discard(chunks: AsyncIterator[bytes]) -> None:
    """Drain an oversized upload, within limits. A client that is cut off while sending never reads the 413."""
    remaining = _MAX_DISCARD_BYTES
    with suppress(TimeoutError, StopAsyncIteration):
        async with asyncio.timeout(_DISCARD_SECONDS):
            while remaining > 0:
                remaining -= len(await asyncio.wait_for(anext(chunks), _DISCARD_IDLE_SECONDS))
