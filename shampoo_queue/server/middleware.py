"""ASGI middleware. From the outside in: access log, CORS, error responses, admission."""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import re
import secrets

import h11
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import BadRequest, CallError, Denied, MethodNotAllowed, NotFound, Unavailable
from shampoo_queue.masking import mask_credentials
from shampoo_queue.server.api import build_challenge
from shampoo_queue.server.http import ErrorResponse
from shampoo_queue.server.logs import report_internal_error
from shampoo_queue.server.openapi import REQUEST_HEADERS, RESPONSE_HEADERS
from shampoo_queue.server.service import ToolService
from shampoo_queue.trace import continue_trace

access_log = logging.getLogger("shampoo_queue.server.access")

MAX_HEADER_BYTES = 32 * 1024
_MAX_HEADER_COUNT = 100
_CLIENT_CLOSED_REQUEST = 499  # nginx's convention
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "[::1]")
_PROBE_PATHS = ("/livez", "/readyz")
_REQUEST_ID = re.compile(r"[A-Za-z0-9._:/+=@~-]{1,128}")
_HOST_AND_PORT = re.compile(r"(?P<host>\[[0-9a-fA-F:.]+\]|[^:\[\]/@\s]+)(:[0-9]{1,5})?")


class Middleware:
    """Wraps an application. Lifespan events pass straight through."""

    def __init__(self, app: ASGIApp, service: ToolService) -> None:
        self._app = app
        self._service = service
        config = service.config
        self._config = config
        self._hosts = {host.lower().strip("[]") for host in (*_LOOPBACK_HOSTS, config.host, *config.hosts)}
        self._origins = [origin.lower().rstrip("/") for origin in config.origins]
        self._waiting = 0  # open requests that are waiting for their body or in a long poll
        self._respond: ASGIApp = self._convert_errors
        if self._origins:
            self._respond = CORSMiddleware(
                self._respond,
                allow_origins=self._origins,
                allow_methods=("GET", "POST"),
                allow_headers=["Authorization", *REQUEST_HEADERS],
                expose_headers=list(RESPONSE_HEADERS),
            )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request and log it, without headers, query string or secrets.

        Sets ``request_id``, ``address``, ``token_id`` and ``status`` (0 until a response starts) on ``request.state``.
        """
        if scope["type"] != "http":
            return await self._app(scope, receive, send)
        started_at = now()
        request = Request(scope)
        state = request.state
        state.request_id = request.headers.get("x-request-id", "")
        if not _REQUEST_ID.fullmatch(state.request_id) or "shp_" in state.request_id:  # not safe to log
            state.request_id = secrets.token_hex(8)  # a counter would reveal traffic
        state.address = request.client.host if request.client else ""
        state.token_id = ""
        state.status = 0
        state.root_path = self._config.root_path
        if self._config.behind_proxy:
            state.address = _parse_address(_get_last_hop(request.headers, "x-forwarded-for")) or state.address
            scope["scheme"] = "https"
            if _get_last_hop(request.headers, "x-forwarded-proto") == "http":
                scope["scheme"] = "http"

        async def send_with_id(message: Message) -> None:
            if message["type"] == "http.response.start":
                state.status = message["status"]
                message["headers"] = [*message.get("headers", ()), (b"x-request-id", state.request_id.encode())]
            try:
                await send(message)
            except h11.LocalProtocolError:
                raise ClientDisconnect from None  # uvicorn has already rejected a malformed chunk and closed

        try:
            with continue_trace(scope["headers"]):
                await self._respond(scope, receive, send_with_id)
        except ClientDisconnect:
            state.status = _CLIENT_CLOSED_REQUEST
        finally:
            level = logging.INFO
            if state.status == 200 and scope["path"] == "/v1/client/worker.exchange.v1":
                # A busy worker sends hundreds of these per second, and the history already records their effects.
                level = logging.DEBUG
            access_log.log(
                level,
                "%s %s %s %d %.1fms id=%s token_id=%s",
                state.address or "-",
                _sanitize(request.method),
                _sanitize(scope["path"]),
                state.status,
                (now() - started_at) * 1000,
                state.request_id,
                state.token_id or "-",
            )

    async def _convert_errors(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Convert exceptions to JSON error responses."""
        scope["app"] = self._app  # makes the router raise its 404 and 405 instead of sending plain text
        state = Request(scope).state
        try:
            await self._admit(scope, receive, send)
            return
        except ClientDisconnect:
            raise
        except asyncio.CancelledError:
            if not self._service.draining.is_set():
                raise
            response = ErrorResponse(Unavailable("the server shut down; the call may have been applied"))
        except HTTPException as error:
            if error.status_code == 405:
                methods = (error.headers or {}).get("Allow", "GET, HEAD").split(", ")
                response = ErrorResponse(MethodNotAllowed(), allow=", ".join(sorted(methods)))
            elif error.status_code == 404:
                response = ErrorResponse(NotFound())
            else:
                response = ErrorResponse(BadRequest())
        except CallError as error:
            response = ErrorResponse(error)
        except Exception as error:
            response = ErrorResponse(report_internal_error(error, state.request_id))
        if response.status_code == 401:
            response.headers["www-authenticate"] = build_challenge(self._config.verifier)
        if not state.status:  # otherwise the response has started, and uvicorn closes the connection
            await response(scope, receive, send)

    async def _admit(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject bad headers, unknown hosts and origins, and requests during overload or shutdown."""
        headers = Headers(scope=scope)
        problem = _find_header_problem(headers)
        if problem:
            return await ErrorResponse(BadRequest(problem), connection="close")(scope, receive, send)
        if scope["path"] in _PROBE_PATHS:
            return await self._app(scope, receive, send)
        if not self._allows_host(scope, headers):
            raise BadRequest("host not allowed; an operator can add it with --allow-host")
        if not self._allows_origin(headers):
            raise Denied("origin not allowed; an operator can add it with --allow-origin")
        if self._service.draining.is_set():
            raise Unavailable("the server is shutting down")
        if self._service.open_requests - self._waiting >= self._config.concurrency:
            raise Unavailable("too many concurrent requests")

        async def receive_and_count() -> Message:
            self._waiting += 1
            try:
                return await receive()
            finally:
                self._waiting -= 1

        self._service.open_requests += 1
        try:
            await self._app(scope, receive_and_count, send)
        finally:
            self._service.open_requests -= 1

    def _allows_host(self, scope: Scope, headers: Headers) -> bool:
        """Guard against DNS rebinding. Starlette's TrustedHostMiddleware has neither exemptions nor JSON errors."""
        if scope["path"] == "/metrics" and not self._config.open_metrics:
            return True  # Prometheus scrapes unpredictable addresses, and the endpoint requires a token
        match = _HOST_AND_PORT.fullmatch(headers.get("host", "").lower())
        if match is None:
            return False
        local_address, _ = scope.get("server") or (None, None)
        return "*" in self._hosts or match["host"].strip("[]") in (*self._hosts, local_address)

    def _allows_origin(self, headers: Headers) -> bool:
        origin = headers.get("origin", "").lower()
        if origin == "null" and headers.get("sec-fetch-site") == "same-origin":
            return True  # the dashboard's no-referrer policy makes browsers hide its origin
        if not origin or origin in self._origins:
            return True
        _, _, host = origin.partition("://")
        return host == headers.get("host", "").lower()


def _find_header_problem(headers: Headers) -> str | None:
    size = sum(len(name) + len(value) for name, value in headers.raw)
    if size > MAX_HEADER_BYTES or len(headers) > _MAX_HEADER_COUNT:
        return f"headers are limited to {_MAX_HEADER_COUNT} fields and {MAX_HEADER_BYTES:,} bytes"
    if "transfer-encoding" in headers and "content-length" in headers:  # a request smuggling vector
        return "send either Content-Length or Transfer-Encoding, not both"
    return None


def _get_last_hop(headers: Headers, name: str) -> str:
    """Return the entry added by our own proxy. The client controls all earlier ones."""
    return ",".join(headers.getlist(name)).rpartition(",")[2].strip().lower()


def _parse_address(text: str) -> str | None:
    match = _HOST_AND_PORT.fullmatch(text)
    if match:
        text = match["host"].strip("[]")
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        return None


def _sanitize(text: str) -> str:
    return re.sub("[^ -~]", "?", mask_credentials(text))[:200]
