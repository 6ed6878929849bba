"""Send one HTTP request and classify the result.

Each delivery opens its own connection. httpcore does not follow redirects, read proxy variables or decompress bodies.
Only the response's status and ``Retry-After`` header are used.
"""

from __future__ import annotations

import asyncio
import re
import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, Literal

import httpcore2

from shampoo_queue.pump.network import BlockedAddress, Connector, ResolutionError
from shampoo_queue.pump.payload import Delivery

RETRYABLE_STATUSES = frozenset({408, 425, 429})
MAX_RETRY_AFTER_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class Limits:
    """Time and size limits of one delivery.

    Attributes:
        total_seconds: Time until the response headers have arrived.
        connect_seconds: Time for the DNS lookup and the connection.
        idle_seconds: Time for any single read or write.
        drain_seconds: Time spent reading the response body.
        body_bytes: How much of the response body is read.
        received_bytes: How much is read in total, including headers and 1xx responses.
    """

    total_seconds: float = 30.0
    connect_seconds: float = 5.0
    idle_seconds: float = 10.0
    drain_seconds: float = 2.0
    body_bytes: int = 65_536
    received_bytes: int = 262_144


@dataclass(frozen=True, slots=True)
class DeliveryResult:
    """The result of one delivery attempt.

    Attributes:
        outcome: What to do with the job.
        text: The ``result_ref`` if completed, otherwise the reason.
        retry_after_seconds: The minimum delay requested by the receiver.
        responded: Whether the host sent any HTTP response. None if the failure was on our side.
    """

    outcome: Literal["completed", "failed", "retry"]
    text: str
    retry_after_seconds: float = 0.0
    responded: bool | None = None


class _LeaseExpired(Exception):
    """The lease expired before the request was fully sent."""


class _ResponseTooLarge(Exception):
    """The response exceeds `Limits.received_bytes`."""


async def deliver(
    delivery: Delivery,
    headers: Iterable[tuple[str, str]],
    connector: Connector,
    tls: ssl.SSLContext,
    limits: Limits,
    may_send: Callable[[], bool],
) -> DeliveryResult:
    """Send a delivery with additional headers. Network and protocol errors are returned as results.

    ``may_send`` is called before every write and aborts the request by returning False.
    """
    network = _GuardedBackend(connector, may_send, limits.received_bytes)
    request = _build_request(delivery, headers, limits)
    connection = httpcore2.AsyncHTTPConnection(request.url.origin, ssl_context=tls, network_backend=network)
    try:
        async with asyncio.timeout(limits.total_seconds):
            response = await connection.handle_async_request(request)
        # Outside the timeout: a status that arrived in time counts even if the body never finishes.
        await _drain(response, limits)
        return classify_response(response.status, response.headers)
    except Exception as error:
        return _classify_error(error, limits)
    finally:
        await network.aclose()


def classify_response(status: int, headers: Iterable[tuple[bytes, bytes]]) -> DeliveryResult:
    """Map an HTTP status to the job's outcome."""
    text = f"http:{status}"
    if 200 <= status < 300:
        return DeliveryResult("completed", text, responded=True)
    if status in RETRYABLE_STATUSES or 500 <= status < 600:
        return DeliveryResult("retry", text, parse_retry_after(headers), responded=True)
    return DeliveryResult("failed", text, responded=True)


def parse_retry_after(headers: Iterable[tuple[bytes, bytes]]) -> float:
    """Return ``Retry-After`` in seconds, capped at one hour; 0 if it is missing or invalid."""
    value = next((value.decode("latin-1").strip() for name, value in headers if name.lower() == b"retry-after"), "")
    if re.fullmatch("[0-9]+", value):
        # The receiver controls the length, so parse only a prefix.
        return min(float(value[:20]), MAX_RETRY_AFTER_SECONDS)
    try:
        seconds = parsedate_to_datetime(value).timestamp() - time.time()
    except (ValueError, OverflowError, OSError):
        return 0.0
    return min(max(seconds, 0.0), MAX_RETRY_AFTER_SECONDS)


def _build_request(delivery: Delivery, headers: Iterable[tuple[str, str]], limits: Limits) -> httpcore2.Request:
    origin = delivery.origin
    return httpcore2.Request(
        delivery.method,
        httpcore2.URL(scheme=origin.scheme, host=origin.host, port=origin.port, target=delivery.target),
        headers=[
            ("Host", origin.authority),
            *delivery.headers,
            *headers,
            ("Content-Length", str(len(delivery.body))),
            ("Connection", "close"),
        ],
        content=delivery.body,
        extensions={
            "timeout": {
                "connect": limits.connect_seconds,
                "read": limits.idle_seconds,
                "write": limits.idle_seconds,
            }
        },
    )


async def _drain(response: httpcore2.Response, limits: Limits) -> None:
    """Read a bounded part of the body so that the receiver can finish cleanly. Errors are ignored."""
    remaining = limits.body_bytes
    try:
        async with asyncio.timeout(limits.drain_seconds), aclosing(response.aiter_stream()) as chunks:
            async for chunk in chunks:
                remaining -= len(chunk)
                if remaining < 0:
                    return
    except Exception:
        return


def _classify_error(error: Exception, limits: Limits) -> DeliveryResult:
    """Map an exception to a result, leaving out library messages because they may reveal addresses."""
    match error:
        case BlockedAddress():
            return DeliveryResult("failed", f"blocked: {error}")
        case _LeaseExpired():
            return DeliveryResult("retry", "lease: expired before the delivery was sent")
        case httpcore2.LocalProtocolError():
            return DeliveryResult("failed", "payload: not a valid HTTP request")
        case _ResponseTooLarge():
            reason = f"network: no response within {limits.received_bytes} bytes"
        case ResolutionError():
            reason = f"network: {error}"
        case TimeoutError():
            reason = f"timeout: no response within {limits.total_seconds:g} s"
        case httpcore2.ConnectTimeout():
            reason = f"timeout: no connection within {limits.connect_seconds:g} s"
        case httpcore2.TimeoutException():
            reason = f"timeout: idle for {limits.idle_seconds:g} s"
        case httpcore2.RemoteProtocolError():
            reason = "network: invalid or incomplete HTTP response"
        case httpcore2.ConnectError() if _caused_by(error, ssl.SSLCertVerificationError):
            reason = "network: the certificate is not trusted"
        case httpcore2.ConnectError():
            reason = "network: connection failed"
        case httpcore2.NetworkError() | OSError():
            reason = "network: connection lost"
        case _:
            raise error
    return DeliveryResult("retry", reason, responded=False)


def _caused_by(error: BaseException | None, error_type: type[BaseException]) -> bool:
    while error is not None and not isinstance(error, error_type):
        error = error.__cause__ or error.__context__
    return error is not None


class _GuardedBackend(httpcore2.AsyncNetworkBackend):
    """Opens one connection that checks the lease before each write and limits the bytes read."""

    def __init__(self, connector: Connector, may_send: Callable[[], bool], max_bytes: int) -> None:
        self._connector, self._may_send, self._max_bytes = connector, may_send, max_bytes
        self._stream: httpcore2.AsyncNetworkStream | None = None

    async def connect_tcp(self, *args: Any, **kwargs: Any) -> httpcore2.AsyncNetworkStream:
        self._stream = await self._connector.connect_tcp(*args, **kwargs)
        return _GuardedStream(self._stream, self._may_send, self._max_bytes)

    async def aclose(self) -> None:
        """Close the socket, which a cancelled TLS handshake would otherwise leak."""
        if self._stream is not None:
            await self._stream.aclose()


class _GuardedStream(httpcore2.AsyncNetworkStream):
    CHUNK_BYTES = 65_536

    def __init__(self, stream: httpcore2.AsyncNetworkStream, may_send: Callable[[], bool], remaining: int) -> None:
        self._stream, self._may_send, self._remaining = stream, may_send, remaining

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if self._remaining <= 0:
            raise _ResponseTooLarge
        data = await self._stream.read(min(max_bytes, self._remaining), timeout)
        self._remaining -= len(data)
        return data

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        # Check before every chunk: the process can be suspended past its lease at any point.
        for start in range(0, len(buffer), self.CHUNK_BYTES):
            if not self._may_send():
                raise _LeaseExpired
            await self._stream.write(buffer[start : start + self.CHUNK_BYTES], timeout)

    async def aclose(self) -> None:
        await self._stream.aclose()

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore2.AsyncNetworkStream:
        inner = await self._stream.start_tls(ssl_context, server_hostname, timeout)
        return _GuardedStream(inner, self._may_send, self._remaining)

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)
