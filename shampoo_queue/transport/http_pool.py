"""Blocking HTTP/1.1 connections for httpx, whose own pure-Python transport costs a worker more than its jobs do."""

from __future__ import annotations

import socket
import ssl
from collections import defaultdict, deque
from contextlib import suppress

import httptools
import httpx2

from shampoo_queue.clock import now

MAX_IDLE_CONNECTIONS = 32
MAX_IDLE_SECONDS = 4.0
_READ_BYTES = 65_536


class ConnectionPool(httpx2.BaseTransport):
    """Sends requests without a proxy, opening a connection whenever none is idle. Thread-safe."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._idle: defaultdict[bytes, deque[tuple[socket.socket, float]]] = defaultdict(deque)

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        """Return the complete response. Raises `httpx2.ConnectError` only if nothing was sent."""
        url, timeouts = request.url, request.extensions["timeout"]
        lines = [b"%s %s HTTP/1.1" % (request.method.encode(), url.raw_path), *map(b": ".join, request.headers.raw)]
        idle, reader = self._idle[url.netloc], _ResponseReader()
        connection = _take_usable(idle) or self._connect(url, timeouts["connect"])
        try:
            connection.settimeout(timeouts["read"])
            unsent = memoryview(b"\r\n".join([*lines, b"", request.content]))
            with suppress(ConnectionError, ssl.SSLEOFError):  # the server may have rejected the request early
                while unsent:  # sendall would apply the timeout to the whole upload
                    unsent = unsent[connection.send(unsent) :]
            response = reader.read(connection)
        except BaseException:
            connection.close()
            raise
        if reader.keep_alive and len(idle) < MAX_IDLE_CONNECTIONS:
            idle.append((connection, now() + MAX_IDLE_SECONDS))
        else:
            connection.close()
        return response

    def close(self) -> None:
        """Close the idle connections."""
        for idle in list(self._idle.values()):
            while connection := _take_usable(idle):
                connection.close()

    def _connect(self, url: httpx2.URL, timeout: float) -> socket.socket:
        host = url.raw_host.decode()
        try:
            connection = socket.create_connection((host, url.port or (443 if self._tls else 80)), timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return self._tls.wrap_socket(connection, server_hostname=host) if self._tls else connection
        except OSError as error:
            raise httpx2.ConnectError("cannot connect") from error


def _take_usable(idle: deque[tuple[socket.socket, float]]) -> socket.socket | None:
    """Return the most recently used connection, discarding those that expired or that the server closed."""
    with suppress(IndexError):
        while True:
            connection, expires_at = idle.pop()
            connection.setblocking(False)
            try:
                connection.recv(1)
            except OSError as error:
                if isinstance(error, BlockingIOError | ssl.SSLWantReadError) and now() < expires_at:
                    return connection
            connection.close()
    return None


class _ResponseReader:
    """Reads one response. The parser calls the ``on_`` methods."""

    def __init__(self) -> None:
        self.keep_alive = self._complete = False
        self._headers: list[tuple[bytes, bytes]] = []
        self._body: list[bytes] = []
        self._parser = httptools.HttpResponseParser(self)

    def read(self, connection: socket.socket) -> httpx2.Response:
        try:
            while not self._complete and (data := connection.recv(_READ_BYTES)):
                self._parser.feed_data(data)
            status = self._parser.get_status_code()
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            raise httpx2.RemoteProtocolError("malformed response") from None
        finally:
            del self._parser  # a reference cycle would keep the body in memory
        if not self._complete and (
            not self._body or {b"content-length", b"transfer-encoding"} & {*dict(self._headers)}
        ):
            raise httpx2.RemoteProtocolError("incomplete response")
        return httpx2.Response(status, headers=self._headers, stream=httpx2.ByteStream(b"".join(self._body)))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.append((name.lower(), value))

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        if self._parser.get_status_code() >= 200:
            self._complete, self.keep_alive = True, self._parser.should_keep_alive()
