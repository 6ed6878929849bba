"""The HTTP client behind ``shampoo mcp --remote``, for agents that cannot reach Redis."""

from __future__ import annotations

import asyncio
import json
import random
import re
import ssl
from typing import Any, Self
from urllib.parse import urlsplit

import httpx2

from shampoo_queue.clock import now
from shampoo_queue.contract import BY_NAME, Meta, Tool, ToolResult, safe_name
from shampoo_queue.contract.errors import (
    ERRORS_BY_CODE,
    REQUEST_ERRORS,
    CallError,
    ConfigurationError,
    InvalidArgument,
    QuotaExceeded,
    Unavailable,
    UnknownTool,
)
from shampoo_queue.operations.arguments import check_fence, check_holder
from shampoo_queue.operations.caller import default_holder
from shampoo_queue.operations.request_ids import RequestIds, check_request_id
from shampoo_queue.server.http import is_loopback

_RETRY_SECONDS = 45.0  # must end before the server forgets a generated request ID, after 60 seconds
_MIN_BACKOFF_SECONDS = 0.1
_MAX_BACKOFF_SECONDS = 5.0
_RETRYABLE_STATUSES = (429, 502, 503, 504)
_ERROR_TYPES = ERRORS_BY_CODE | REQUEST_ERRORS
_NEVER_SENT = (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout)


class RemoteService:
    """A remote ``shampoo serve``. Entering it with ``async with`` fetches ``tools``.

    Raises:
        ConfigurationError: The token or URL is malformed, or the token would cross the network unencrypted.
    """

    def __init__(
        self, url: str, token: str, *, allow_http: bool = False, retry_seconds: float = _RETRY_SECONDS
    ) -> None:
        if not re.fullmatch("[!-~]{1,8192}", token):
            raise ConfigurationError("SHAMPOO_TOKEN is not a valid token")
        base_url = _normalize_url(url, allow_http)
        self.tools: list[Tool] = []
        self._retry_seconds = retry_seconds
        self._request_ids = RequestIds()
        self._http = httpx2.AsyncClient(
            base_url=base_url,
            headers={"authorization": f"Bearer {token}", "accept": "application/json"},
            timeout=httpx2.Timeout(15.0, connect=10.0),
            trust_env=base_url.startswith("https:"),  # over plain HTTP, a proxy would see the token
        )

    async def __aenter__(self) -> Self:
        try:
            self.tools = _parse_tools(await self._send_with_retries("GET", "v1/tools"))
        except BaseException:
            await self._http.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.aclose()

    async def verify(self) -> None:
        """Raise `Unauthenticated` if the token is invalid, or `Denied` if it has no tools scope."""
        await self._post("lane_list", {"limit": 1}, {})

    async def call(
        self, tool: str, arguments: Any, *, request_id: Any = None, fence: Any = None, holder: Any = None
    ) -> ToolResult:
        """Call a tool. Every retry uses the same request ID, so a lost response cannot apply a write twice.

        Raises:
            CallError: The remote server's error, or `Unavailable` if retries run out.
        """
        generated = self._request_ids.reserve() if request_id is None else None
        if generated:
            request_id = generated.request_id
        try:
            try:
                headers = _build_headers(tool, arguments, request_id, fence, holder)
            except CallError:
                await self.verify()  # an invalid token takes precedence
                raise
            result = await self._post(tool, arguments, headers)
        except CallError as error:
            if generated and not error.outcome_unknown:
                generated.release()
            error.request_id = request_id if isinstance(request_id, str) else None
            raise
        if generated:
            generated.release()
        result.meta = result.meta._replace(request_id=request_id)
        return result

    async def _post(self, tool: str, arguments: dict[str, Any], headers: dict[str, bytes]) -> ToolResult:
        content = json.dumps(arguments).encode()  # ASCII escapes let a lone surrogate reach the server's validation
        headers = {"content-type": b"application/json", **headers}
        response = await self._send_with_retries("POST", f"v1/tools/{tool}", content=content, headers=headers)
        if response.status_code != 200:
            raise _parse_error(response)
        result = ToolResult(response.json())
        result.meta = Meta(
            fence=_parse_int_header(response, "shampoo-fence"),
            replayed=response.headers.get("idempotency-replayed") == "true",
            durability=response.headers.get("shampoo-durability", "memory"),
        )
        return result

    async def _send_with_retries(self, method: str, path: str, **request: Any) -> httpx2.Response:
        """Return the first final response whose body is a JSON object."""
        deadline, backoff, outcome_unknown = now() + self._retry_seconds, _MIN_BACKOFF_SECONDS, False
        failure: CallError
        while True:
            delay = backoff
            try:
                response = await self._http.request(method, path, **request)
            except httpx2.TransportError as error:
                outcome_unknown |= not isinstance(error, _NEVER_SENT)
                failure, retryable = _classify_transport_error(error)
            else:
                failure = _parse_error(response)
                retryable = response.status_code in _RETRYABLE_STATUSES and not isinstance(failure, QuotaExceeded)
                if not retryable and _parse_body(response):
                    return response
                outcome_unknown |= response.status_code >= 500
                delay = max(backoff, _parse_int_header(response, "retry-after") or 0)
            delay *= random.uniform(0.8, 1.2)
            if not retryable or now() + delay >= deadline:
                failure.outcome_unknown = outcome_unknown
                raise failure
            await asyncio.sleep(delay)
            backoff = min(backoff * 2, _MAX_BACKOFF_SECONDS)


def _build_headers(tool: str, arguments: Any, request_id: Any, fence: Any, holder: Any) -> dict[str, bytes]:
    """Encode the call options. Raises `UnknownTool` or `InvalidArgument` for a call that HTTP cannot express."""
    if tool not in BY_NAME:
        raise UnknownTool(f"there is no tool {safe_name(tool)}")
    if not isinstance(arguments, dict):
        raise InvalidArgument("arguments must be an object")
    headers = {"idempotency-key": check_request_id(request_id).encode()}
    if encoded_fence := check_fence(fence):
        headers["shampoo-fence"] = encoded_fence.encode()
    holder = default_holder() if holder is None else check_holder(holder)
    if re.search("[\x00-\x1f\x7f]", holder):
        raise InvalidArgument("holder must not contain control characters")
    return headers | {"shampoo-holder": holder.encode()}


def _normalize_url(url: str, allow_http: bool) -> str:
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        valid = False
    if not valid:
        raise ConfigurationError("--remote must be a URL like https://queue.example")
    if parts.username or parts.password or parts.query or parts.fragment:
        raise ConfigurationError("--remote must not include credentials or a query; put the token in SHAMPOO_TOKEN")
    if parts.scheme == "http" and not allow_http and not is_loopback(parts.hostname or ""):
        raise ConfigurationError("plain HTTP would expose the token: use https, or pass --allow-http")
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}/"


def _parse_body(response: httpx2.Response) -> dict[str, Any]:
    """Return the JSON object in a response, or an empty one for anything else, such as a proxy's error page."""
    try:
        body = response.json()
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def _parse_int_header(response: httpx2.Response, name: str) -> int | None:
    value = response.headers.get(name, "")
    return int(value) if re.fullmatch("[0-9]{1,18}", value) else None


def _parse_error(response: httpx2.Response) -> CallError:
    match _parse_body(response):
        case {"error": {"code": str(code), "message": str(message)}} if code in _ERROR_TYPES:
            error = _ERROR_TYPES[code]()
            error.message, error.args = message, (message,)
            return error
    return Unavailable(f"the remote server responded with status {response.status_code}")


def _parse_tools(response: httpx2.Response) -> list[Tool]:
    """Return the tools that both the remote server and this version support."""
    entries = _parse_body(response).get("tools")
    names = [entry.get("name") for entry in entries if isinstance(entry, dict)] if isinstance(entries, list) else []
    if "job_claim" not in names:
        raise ConfigurationError("--remote does not point to a shampoo server")
    return [tool for name, tool in BY_NAME.items() if name in names]


def _classify_transport_error(error: httpx2.TransportError) -> tuple[Unavailable, bool]:
    """Return the error to report and whether to retry. The original message is dropped, as it may quote a header."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return Unavailable("cannot verify the remote server's certificate"), False
        cause = cause.__cause__ or cause.__context__
    retryable = not isinstance(error, httpx2.UnsupportedProtocol | httpx2.LocalProtocolError)
    return Unavailable(f"no response from the remote server ({type(error).__name__})"), retryable
