"""Send remote calls to `shampoo serve`. A retry has the same body, and so the same request ID, on any server."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import re
import ssl
import time
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import nullcontext, suppress
from functools import lru_cache
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from urllib.request import getproxies

import httpx2
import orjson

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import CallError, ConfigurationError, ShampooError, Unavailable
from shampoo_queue.contract.replies import decode_reply
from shampoo_queue.storage.commands import Operation, OperationCancelled, RemoteCall, Sleep, T
from shampoo_queue.transport.async_io import CLEANUP_SECONDS
from shampoo_queue.transport.http_pool import MAX_IDLE_CONNECTIONS, MAX_IDLE_SECONDS, ConnectionPool
from shampoo_queue.transport.retry import FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS
from shampoo_queue.transport.urls import NEEDS_REDIS, is_loopback

TIMEOUT_SECONDS = 7.0  # longer than a server retries Redis, but leaves time to try another server
MAX_CONCURRENT_CALLS = 16  # per event loop, so that gathering many calls does not open a socket for each

_RETRYABLE_STATUSES = (429, 502, 503, 504)
_NEVER_SENT = (httpx2.ConnectError, httpx2.ConnectTimeout)
# Long polls must never make a renewal wait for a connection.
_LIMITS = httpx2.Limits(
    max_connections=None, max_keepalive_connections=MAX_IDLE_CONNECTIONS, keepalive_expiry=MAX_IDLE_SECONDS
)
_parse_endpoint = lru_cache(httpx2.URL)

_Plan = Generator[httpx2.Request | Sleep, Any, T]

# httpx logs every request at INFO, which would flood the log of a worker.
logging.getLogger("httpx2").addFilter(lambda record: "/v1/client/" not in record.getMessage())


class HttpExecutor:
    """The I/O-free half of an HTTP transport.

    Raises:
        ConfigurationError: The token or URL is malformed, or the token would cross the network unencrypted.
    """

    warnings = rollbacks = ()

    def __init__(self, url: str, token: str | None, retry_seconds: float) -> None:
        token = (token or "").strip()
        if not re.fullmatch("[!-~]{1,8192}", token):
            raise ConfigurationError("an HTTP URL needs a valid token in SHAMPOO_TOKEN; see `shampoo token issue`")
        self.url, options = _parse_url(url)
        self._retry_seconds = retry_seconds
        self._headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        try:
            self._timeout = float(options.get("socket_timeout", TIMEOUT_SECONDS))
            verify = ssl.create_default_context(cafile=options["ssl_ca_certs"]) if "ssl_ca_certs" in options else True
        except (ValueError, OSError):
            raise ConfigurationError("ssl_ca_certs must be a readable PEM file, and socket_timeout a number") from None
        use_proxy = self.url.startswith("https:")  # over plain HTTP, a proxy would see the token
        self._options: dict[str, Any] = {"verify": verify, "trust_env": use_proxy, "limits": _LIMITS}
        self._clients: dict[Any, Any] = {}

    def _plan(self, operation: Operation[T]) -> _Plan[T]:
        resume: Callable[[Any], Any] = operation.send
        reply: Any = None
        while True:
            try:
                step = resume(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            if not isinstance(step, RemoteCall | Sleep):
                raise ConfigurationError(NEEDS_REDIS)
            reply = (yield step) if isinstance(step, Sleep) else (yield from self._send(step))
            resume = operation.throw if isinstance(reply, ShampooError) else operation.send

    def _send(self, call: RemoteCall) -> _Plan[Any]:
        started_at, waited, backoff = now(), None, FIRST_DELAY_SECONDS
        while True:
            request = self._build_request(call, self._timeout)
            request.extensions["may_queue"] = waited is None and not call.wait_seconds  # A retry must not be late.
            response = yield request
            reply, retry_after = _classify(response) if isinstance(response, Exception) else _read(response)
            call.unanswered |= isinstance(reply, CallError) and reply.outcome_unknown
            if retry_after is None:
                return reply
            if waited is None:  # Time spent in a long poll is not part of the outage.
                waited = min(now() - started_at, call.wait_seconds)
            deadline, delay = started_at + waited + self._retry_seconds, retry_after + backoff * random.uniform(0.5, 1)
            if now() + delay > deadline:
                return reply
            yield Sleep(delay)
            if now() > deadline:  # After a suspension, the request ID may have been forgotten.
                return reply
            backoff = min(backoff * 2, MAX_DELAY_SECONDS)

    def _build_request(self, call: RemoteCall, timeout: float) -> httpx2.Request:
        extensions = {"timeout": httpx2.Timeout(timeout, read=timeout + call.wait_seconds).as_dict()}
        url = _parse_endpoint(f"{self.url}/v1/client/{call.operation}")
        return httpx2.Request("POST", url, headers=self._headers, content=call.body, extensions=extensions)

    def _cancel(self, operation: Operation[Any]) -> httpx2.Request | None:
        with suppress(OperationCancelled, StopIteration):
            if isinstance(cleanup := operation.throw(OperationCancelled()), RemoteCall):
                return self._build_request(cleanup, CLEANUP_SECONDS)
        return None


class SyncHttpTransport(HttpExecutor):
    """Run operations with blocking requests. Safe to share between threads and across a fork."""

    def run(self, operation: Operation[T]) -> T:
        """Run an operation and return its result."""
        plan, response = self._plan(operation), None
        try:
            while True:
                response = self._perform(plan.send(response))
        except StopIteration as stop:
            result: T = stop.value
            return result
        except BaseException:
            if cleanup := self._cancel(operation):
                self._perform(cleanup)
            raise

    def close(self) -> None:
        """Close this process's connections."""
        if client := self._clients.pop(os.getpid(), None):
            client.close()

    def _perform(self, action: httpx2.Request | Sleep) -> Any:
        if isinstance(action, Sleep):
            return time.sleep(action.seconds)
        client = self._clients.get(os.getpid()) or self._clients.setdefault(os.getpid(), self._create_client())
        try:
            return client.send(action)
        except (httpx2.RequestError, OSError) as error:
            return error

    def _create_client(self) -> httpx2.Client:
        if self.url.startswith("http:"):
            return httpx2.Client(transport=ConnectionPool(None))
        if getproxies().keys() & {"https", "all"}:
            return httpx2.Client(**self._options)
        return httpx2.Client(transport=ConnectionPool(httpx2.create_ssl_context(self._options["verify"])))


class AsyncHttpTransport(HttpExecutor):
    """Run operations with asyncio. Each event loop and each process gets its own connections."""

    async def run(self, operation: Operation[T]) -> T:
        """Run an operation and return its result."""
        plan, response = self._plan(operation), None
        try:
            while True:
                response = await self._perform(plan.send(response))
        except StopIteration as stop:
            result: T = stop.value
            return result
        except asyncio.CancelledError:
            if cleanup := self._cancel(operation):
                await self._perform(cleanup)
            raise

    async def close(self) -> None:
        """Close this event loop's connections."""
        if lifetime := self._clients.get((os.getpid(), asyncio.get_running_loop())):
            await lifetime.aclose()

    async def _perform(self, action: httpx2.Request | Sleep) -> Any:
        if isinstance(action, Sleep):
            return await asyncio.sleep(action.seconds)
        key = (os.getpid(), asyncio.get_running_loop())
        client, slots = await anext(self._clients.get(key) or self._clients.setdefault(key, self._provide_client(key)))
        try:
            async with slots if action.extensions.get("may_queue") else nullcontext():
                return await client.send(action)
        except (httpx2.RequestError, OSError) as error:
            return error

    async def _provide_client(self, key: object) -> AsyncGenerator[tuple[httpx2.AsyncClient, asyncio.Semaphore], None]:
        """An event loop has no shutdown hook, but it closes suspended async generators before it ends."""
        client, slots = httpx2.AsyncClient(**self._options), asyncio.Semaphore(MAX_CONCURRENT_CALLS)
        try:
            while True:
                yield client, slots
        finally:
            del self._clients[key]
            await client.aclose()


def _parse_url(url: str) -> tuple[str, dict[str, str]]:
    """Return the base URL and the options in its query."""
    try:
        parts = urlsplit(url)
        valid = httpx2.URL(url).host and parts.port != 0
    except (ValueError, httpx2.InvalidURL):
        valid = False
    if not valid:
        raise ConfigurationError("invalid URL: write it like https://queue.example")
    options = dict(parse_qsl(parts.query))
    if "@" in parts.netloc or options.keys() - {"ssl_ca_certs", "socket_timeout", "allow_http"}:
        raise ConfigurationError(
            "an HTTP URL takes only ssl_ca_certs, socket_timeout and allow_http; put the token in SHAMPOO_TOKEN"
        )
    if parts.scheme == "http" and options.get("allow_http") != "true" and not is_loopback(parts.hostname or ""):
        raise ConfigurationError("plain HTTP would expose the token: use https, or add ?allow_http=true to the URL")
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}", options


def _read(response: httpx2.Response) -> tuple[Any, float | None]:
    """Return a response's result or error, and the least delay before a retry, or None if it is final."""
    status = response.status_code
    try:
        reply = decode_reply(orjson.loads(response.content))
    except ValueError:  # for example, a redirect or a proxy's error page
        reply = Unavailable(f"unexpected response with status {status}", outcome_unknown=not 300 <= status < 500)
    if status not in _RETRYABLE_STATUSES or not isinstance(reply, Unavailable) or reply.result is not None:
        return reply, None
    # A 503 concerns one server, and the retry may reach another.
    retry_after = response.headers.get("retry-after", "") if status == 429 else ""
    return reply, float(retry_after) if retry_after.isdecimal() else 0.0


def _classify(error: Exception) -> tuple[Unavailable, float | None]:
    """Like `_read`, for a request without a response. The original message is dropped, as it may quote a header."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return Unavailable("cannot verify the server's certificate; for a private CA, add ?ssl_ca_certs=FILE"), None
        cause = cause.__cause__ or cause.__context__
    sent = not isinstance(error, _NEVER_SENT)
    return Unavailable(f"no response from the server ({type(error).__name__})", outcome_unknown=sent), 0.0
