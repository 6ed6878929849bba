"""Request bodies and JSON responses, shared by all HTTP endpoints."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any

import orjson
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from shampoo_queue.contract.errors import CallError, TooLarge, UnsupportedMediaType
from shampoo_queue.storage.commands import T

MAX_BODY_BYTES = 8 * 1024 * 1024  # a 1 MiB payload of NUL characters is 6 MiB of JSON
DEFAULT_HEADERS = {"cache-control": "no-store", "x-content-type-options": "nosniff"}
ERROR_HEADERS = {
    413: {"connection": "close"},
    429: {"retry-after": "1"},
    503: {"retry-after": "2", "connection": "close"},
}

_MAX_UNVERIFIED_BYTES = 64 * 1024
_MAX_DISCARD_BYTES = 32 * 1024 * 1024
_DISCARD_SECONDS = 5.0
_DISCARD_IDLE_SECONDS = 1.0
_JSON_TYPE = re.compile(r'application/json\s*(;\s*charset\s*=\s*("utf-8"|utf-8)\s*)?;?', re.IGNORECASE)

Verify = Callable[[], Awaitable[object]]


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


async def run_long_poll(call: Coroutine[Any, Any, T], request: Request, draining: asyncio.Event) -> T | None:
    """Run a call that waits. Cancel it and return None if the client disconnects or the server starts to shut down."""
    poll = asyncio.create_task(call)
    # The body has been read, so the next ASGI message can only be a disconnect.
    tasks = (poll, asyncio.ensure_future(request.receive()), asyncio.create_task(draining.wait()))
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return None if poll.cancelled() else poll.result()


async def read_json_body(request: Request, verify: Verify) -> bytes:
    """Read a body like `read_body`. Raises `UnsupportedMediaType` unless it is declared as uncompressed JSON."""
    if not _JSON_TYPE.fullmatch(request.headers.get("content-type", "")):
        raise UnsupportedMediaType("send application/json")
    if request.headers.get("content-encoding", "identity").lower() != "identity":
        raise UnsupportedMediaType("send the body without a content encoding")
    return await read_body(request, MAX_BODY_BYTES, verify)


async def read_body(request: Request, max_bytes: int, verify: Verify | None = None) -> bytes:
    """Read a request body of bounded size.

    ``verify`` is awaited once the body exceeds 64 KiB, so only valid callers can make the server buffer more.
    Starlette's own limit is not used because it replies in plain text and overrides a 401.

    Raises:
        TooLarge: The body exceeds ``max_bytes``.
        ClientDisconnect: The client disconnected.
    """
    too_large = f"the body exceeds {max_bytes:,} bytes"
    if int(request.headers.get("content-length", 0)) > max_bytes:
        if "expect" not in request.headers:  # with Expect: 100-continue, the upload has not started
            await _discard_body(request)
        raise TooLarge(too_large)
    body, more = bytearray(), True
    while more:
        if verify and len(body) > _MAX_UNVERIFIED_BYTES:
            await verify()
            verify = None
        chunk, more = await _receive_chunk(request)
        body += chunk
        if len(body) > max_bytes:
            if more:
                await _discard_body(request)
            raise TooLarge(too_large)
    return bytes(body)


async def _receive_chunk(request: Request) -> tuple[bytes, bool]:
    message = await request.receive()
    if message["type"] == "http.disconnect":
        raise ClientDisconnect
    return message.get("body", b""), message.get("more_body", False)


async def _discard_body(request: Request) -> None:
    """Drain an oversized upload, within limits. A client that is cut off while sending never reads the 413."""
    remaining, more = _MAX_DISCARD_BYTES, True
    with suppress(TimeoutError):
        async with asyncio.timeout(_DISCARD_SECONDS):
            while more and remaining > 0:
                chunk, more = await asyncio.wait_for(_receive_chunk(request), _DISCARD_IDLE_SECONDS)
                remaining -= len(chunk)
