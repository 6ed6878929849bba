"""The real HTTP server on a background thread, and a client that can send it arbitrary bytes."""

import asyncio
import json
import socket
import sys
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import dataclass
from types import SimpleNamespace
from typing import IO, TYPE_CHECKING, Any, Self
from unittest.mock import AsyncMock, patch

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

TIMEOUT_SECONDS = 60.0

# uvicorn sleeps for 0.1 s between its checks for a stop, and again while it stops. That is longer than most tests take.
_HURRIED_ASYNCIO = SimpleNamespace(**vars(asyncio) | {"sleep": lambda seconds: asyncio.sleep(seconds / 10)})

Headers = Mapping[str, str] | list[tuple[str, str]] | None


@dataclass
class Response:
    """An HTTP response, with lowercase header names."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def error(self) -> tuple[int, str]:
        """The status and error code. Asserts that the body is the standard error document."""
        document = self.json
        assert set(document) == {"error"} and set(document["error"]) == {"code", "message"}, document
        return self.status, document["error"]["code"]


class RunningServer:
    """Serves on a free port inside a ``with`` block. ``options`` go to `ServerConfig`.

    ``default_token`` is added to requests without one, for third-party clients that cannot set headers.

    Schedules and retention run only with ``maintenance``. They visit the profiles of every test on the engine, at times
    that no test controls.
    """

    def __init__(
        self, redis_url: str, *, default_token: str | None = None, maintenance: bool = False, **options: Any
    ) -> None:
        # Imported here, so that the core's tests can be collected without the extras.
        from shampoo_queue.server.run import Server, bind, create_app
        from shampoo_queue.server.service import ServerConfig, ToolService

        patch("uvicorn.server.asyncio", _HURRIED_ASYNCIO).start()
        options.setdefault("grace_seconds", TIMEOUT_SECONDS)
        options.setdefault("anonymous_per_second", 1_000_000)
        config = ServerConfig(port=0, **options)
        self.service = ToolService(redis_url, config)
        self._listener = bind(config)
        self.port: int = self._listener.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self._maintenance = maintenance
        self._ready: Future[None] = Future()
        self.uvicorn = Server(self.service, lambda: self._ready.set_result(None), sys.exit)
        if default_token:
            self.uvicorn.config.app = _add_default_token(create_app(self.service), default_token)
        self._thread = threading.Thread(target=self._run, name="http-server", daemon=True)

    def _run(self) -> None:
        try:
            with self._listener:
                self.uvicorn.run([self._listener])
        except Exception as error:
            self._ready.set_exception(error)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            if not self._maintenance:  # The server starts these tasks before it is ready.
                stack.enter_context(patch("shampoo_queue.server.run.run_schedules", AsyncMock()))
                stack.enter_context(patch("shampoo_queue.server.run.run_retention", AsyncMock()))
            self._thread.start()
            self._ready.result(TIMEOUT_SECONDS)
        return self

    def __exit__(self, *_: object) -> None:
        if not self.service.draining.is_set():
            self.stop()
        self.uvicorn.should_exit = True
        self.join()

    def stop(self) -> None:
        """Begin a graceful shutdown, as SIGTERM does."""
        self.uvicorn.stop()

    def join(self) -> None:
        """Wait for the server to exit."""
        self._thread.join(TIMEOUT_SECONDS)
        assert not self._thread.is_alive(), "the server did not stop"

    def connect(self) -> socket.socket:
        """Open a TCP connection."""
        return socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS)

    def send(self, raw: bytes) -> Response:
        """Send bytes on a new connection and read one response."""
        with self.connect() as connection:
            connection.sendall(raw)
            return read_response(connection)

    def request(
        self, method: str, path: str, body: bytes | None = None, headers: Headers = None, token: str | None = None
    ) -> Response:
        """Send one request; see `encode`."""
        return self.send(self.encode(method, path, body, headers, token))

    def encode(
        self, method: str, path: str, body: bytes | None = None, headers: Headers = None, token: str | None = None
    ) -> bytes:
        """Serialize a request without validating it. Host and the content headers have defaults."""
        pairs = list(headers.items() if isinstance(headers, Mapping) else headers or [])
        names = {name.lower() for name, _ in pairs}
        if "host" not in names:
            pairs.append(("Host", f"127.0.0.1:{self.port}"))
        if token is not None:
            pairs.append(("Authorization", f"Bearer {token}"))
        if body is not None and not names & {"content-length", "transfer-encoding"}:
            pairs.append(("Content-Length", str(len(body))))
        if body is not None and "content-type" not in names:
            pairs.append(("Content-Type", "application/json"))
        head = "".join(f"{name}: {value}\r\n" for name, value in pairs)
        return f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + (body or b"")

    def call(self, tool: str, arguments: Any, token: str | None, **headers: str) -> Response:
        """Call a tool. Underscores in header names become hyphens."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.request("POST", f"/v1/tools/{tool}", json.dumps(arguments).encode(), headers, token)


def _add_default_token(app: ASGIApp, token: str) -> ASGIApp:
    async def wrapper(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and b"authorization" not in dict(scope["headers"]):
            scope["headers"].append((b"authorization", f"Bearer {token}".encode()))
        await app(scope, receive, send)

    return wrapper


def read_response(connection: socket.socket) -> Response:
    """Read one response, skipping informational ones."""
    return read_responses(connection, 1)[0]


def read_responses(connection: socket.socket, count: int) -> list[Response]:
    """Read the responses to pipelined requests."""
    with connection.makefile("rb") as stream:
        return [_parse_response(stream) for _ in range(count)]


def _parse_response(stream: IO[bytes]) -> Response:
    while line := stream.readline():
        status, headers = int(line.split()[1]), {}
        while line := stream.readline().strip():
            name, _, value = line.decode("latin-1").partition(":")
            headers[name.lower()] = value.strip()
        if status >= 200:
            return Response(status, headers, stream.read(int(headers.get("content-length", 0))))
    raise ConnectionError("the connection closed without a response")
