"""A local HTTP receiver that records requests. It uses raw sockets so that tests can make it misbehave."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Self


@dataclass(frozen=True, slots=True)
class Request:
    """A recorded request."""

    method: str
    target: str
    headers: dict[str, str]
    raw_headers: bytes
    body: bytes

    @property
    def job_id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def attempt(self) -> int:
        return int(self.headers["shampoo-attempt"])

    @property
    def fence(self) -> int:
        return int(self.headers["shampoo-fence"])


Behavior = Callable[[Request, asyncio.StreamWriter], Awaitable[None]]


class Sink:
    """Serves in a background thread while used as a context manager."""

    def __init__(self, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1", keep_alive: bool = False) -> None:
        self._tls, self._host, self._keep_alive = tls, host, keep_alive
        self._behaviors: dict[str, list[Behavior]] = {}
        self.respond_early: set[str] = set()  # paths that respond without reading the body
        self._arrived = threading.Condition()
        self._tasks: set[asyncio.Task[None]] = set()
        self.requests: list[Request] = []
        self.connections = 0
        self.open_connections = 0

    def on(self, path: str, *behaviors: Behavior | int) -> str:
        """Script the responses for a path and return its URI. The last response repeats."""
        self._behaviors[path] = [status(step) if isinstance(step, int) else step for step in behaviors]
        return self.uri(path)

    def uri(self, path: str = "/") -> str:
        return f"{'https' if self._tls else 'http'}://{self._host}:{self.port}{path}"

    def wait_for(self, count: int) -> None:
        """Wait until at least ``count`` requests have arrived."""
        with self._arrived:
            assert self._arrived.wait_for(lambda: len(self.requests) >= count, 60)

    def __enter__(self) -> Self:
        started = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve(started)), name="sink")
        self._thread.start()
        assert started.wait(60)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(60)
        assert not self._thread.is_alive()

    async def _serve(self, started: threading.Event) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        server = await asyncio.start_server(self._on_connection, self._host, 0, ssl=self._tls)
        self.port: int = server.sockets[0].getsockname()[1]
        started.set()
        await self._stop.wait()
        server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _on_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        self.connections += 1
        self.open_connections += 1
        try:
            with suppress(OSError, asyncio.IncompleteReadError):
                await self._serve_one(reader, writer)
                while self._keep_alive:
                    await self._serve_one(reader, writer)
        except asyncio.CancelledError:
            pass  # the test is over; asyncio's server would report it
        finally:
            self.open_connections -= 1
            self._tasks.discard(task)
            writer.transport.abort()

    async def _serve_one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await _read(reader, self.respond_early)
        behaviors = self._behaviors.get(request.target, [status(200)])
        behavior = behaviors.pop(0) if len(behaviors) > 1 else behaviors[0]
        with self._arrived:
            self.requests.append(request)
            self._arrived.notify_all()
        if self._keep_alive:
            await behavior(request, writer)
            return
        responding = asyncio.ensure_future(behavior(request, writer))
        disconnected = asyncio.ensure_future(_drain(reader))
        try:
            await asyncio.wait({responding, disconnected}, return_when=asyncio.FIRST_COMPLETED)
            if request.target in self.respond_early:
                await disconnected  # closing with unread data would reset the connection
            if responding.done():
                await responding
        finally:
            responding.cancel()
            disconnected.cancel()
            await asyncio.gather(responding, disconnected, return_exceptions=True)


async def _drain(reader: asyncio.StreamReader) -> None:
    """Read until the client disconnects."""
    while await reader.read(65_536):
        pass


@contextmanager
def closed_port() -> Iterator[str]:
    """Yield a URI whose port is reserved but not listening."""
    with socket.create_server(("127.0.0.1", 0)) as peer, socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        # Connect the socket. If it were only bound, macOS would let connections to its port time out, not refuse them.
        sock.connect(peer.getsockname())
        yield f"http://127.0.0.1:{sock.getsockname()[1]}/"


async def _read(reader: asyncio.StreamReader, respond_early: Collection[str]) -> Request:
    head = await reader.readuntil(b"\r\n\r\n")
    line, *fields = head.decode("latin-1").removesuffix("\r\n\r\n").split("\r\n")
    method, target, _ = line.split(" ")
    pairs = [field.split(": ", 1) for field in fields]
    headers = {name.lower(): value for name, value in pairs}
    assert len(headers) == len(pairs), "duplicate header"
    body = b"" if target in respond_early else await reader.readexactly(int(headers.get("content-length", 0)))
    return Request(method, target, headers, head, body)


async def write(writer: asyncio.StreamWriter, data: bytes) -> None:
    writer.write(data)
    await writer.drain()


def _behavior(steps: Callable[[asyncio.StreamWriter], Awaitable[None]]) -> Behavior:
    async def behave(_: Request, writer: asyncio.StreamWriter) -> None:
        await steps(writer)

    return behave


def status(code: int, headers: Sequence[str] = (), body: bytes = b"") -> Behavior:
    """Send a well-formed response."""
    lines = [f"HTTP/1.1 {code} Whatever", f"Content-Length: {len(body)}", *headers, "", ""]
    return _behavior(lambda writer: write(writer, "\r\n".join(lines).encode() + body))


def raw(*chunks: bytes, pause: float = 0.0) -> Behavior:
    """Send raw chunks and close the connection."""

    async def steps(writer: asyncio.StreamWriter) -> None:
        for chunk in chunks:
            await write(writer, chunk)
            await asyncio.sleep(pause)

    return _behavior(steps)


def endless(head: bytes, chunk: bytes, pause: float = 0.0, max_bytes: float = float("inf")) -> Behavior:
    """Send ``head``, then repeat ``chunk`` until the client disconnects."""

    async def steps(writer: asyncio.StreamWriter) -> None:
        await write(writer, head)
        sent = 0
        while sent < max_bytes:
            await write(writer, chunk)
            sent += len(chunk)
            await asyncio.sleep(pause)

    return _behavior(steps)


async def _forever(_: asyncio.StreamWriter) -> None:
    await asyncio.sleep(3600)


hang = _behavior(_forever)


def after(seconds: float, then: Behavior | int) -> Behavior:
    """Delay a response."""

    async def behave(request: Request, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(seconds)
        await (status(then) if isinstance(then, int) else then)(request, writer)

    return behave
