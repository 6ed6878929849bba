"""A fault-injecting proxy between clients and a real server.

It forwards one RESP2 request and then its reply, so a fault hits exactly the request it was planned for. Each
connection has its own thread.
"""

import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from io import BufferedReader
from typing import Self

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 60.0

Address = str | tuple[str, int]
"""Where a server listens: the path of a unix socket, or host and port."""


class Kind(Enum):
    """What a fault does to a request or its reply."""

    LOSE_REPLY = "the server acts, its reply is dropped and the connection cut"
    LOSE_REQUEST = "the request never arrives and the connection is cut"
    CUT_REPLY = "the server acts, and half of its reply arrives"
    CUT_REQUEST = "half of the request arrives"
    HOLD_REPLY = "the server acts, and its reply waits for `release`"
    HOLD_REQUEST = "the connection is cut and the request waits in the network for `deliver`"
    SWALLOW = "the request waits in the network for `deliver`, and the connection stays silent until `release`"
    DOUBLE = "a copy of the request arrives before it, on another connection"


class Fault:
    """A planned fault. ``triggered`` is set once it hits the request or its reply."""

    def __init__(self, kind: Kind, command: bytes, nth: int, connect: Callable[[], socket.socket]) -> None:
        self.kind, self.command = kind, command
        self.remaining = nth
        self.triggered = threading.Event()
        self.request = self.reply = b""
        self._released = threading.Event()
        self._connect = connect

    def wait_triggered(self) -> None:
        """Wait until the fault has hit a request."""
        assert self.triggered.wait(TIMEOUT_SECONDS), f"no request triggered the fault: {self.kind.value}"

    def release(self) -> None:
        """Forward the held reply."""
        self._released.set()

    def deliver(self) -> bytes:
        """Send the held request on a new connection and return the server's reply."""
        self.wait_triggered()
        with self._connect() as connection, connection.makefile("rb") as replies:
            connection.sendall(self.request)
            return read_frame(replies)

    def await_release(self) -> None:
        """Hold the reply; called by the proxy."""
        self._released.wait(TIMEOUT_SECONDS)


class Proxy:
    """Forward a loopback port to a server.

    ``delay`` adds seconds of latency to every frame. ``bytes_per_second`` limits throughput, if set.
    """

    def __init__(self, target: Address) -> None:
        self.target = target
        self.delay = self.bytes_per_second = 0.0
        self.requests = 0
        self._faults: list[Fault] = []
        self._sockets: set[socket.socket] = set()
        self._silent: set[socket.socket] = set()
        self._closed = threading.Event()
        self._threads: list[threading.Thread] = []
        self._lock = threading.Lock()
        self._listener = socket.create_server((HOST, 0))
        self.port: int = self._listener.getsockname()[1]
        self._start(self._accept)

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"redis://{HOST}:{self.port}/0"

    def plan(self, kind: Kind, *, nth: int = 1, command: str = "FCALL") -> Fault:
        """Plan a fault for the nth use of this command from now on, on any connection."""
        fault = Fault(kind, command.encode(), nth, self._connect)
        with self._lock:
            self._faults.append(fault)
        return fault

    def cut(self) -> None:
        """Close all current connections."""
        with self._lock:
            for connection in self._sockets:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def blackhole(self) -> None:
        """Silently drop all traffic on current connections. New connections still work."""
        with self._lock:
            self._silent |= self._sockets

    def close(self) -> None:
        """Cut everything, stop listening, and wait for the threads."""
        self._closed.set()
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that accepts
        self._listener.close()
        for fault in self._faults:
            fault.release()
        self.cut()
        for thread in self._threads:
            thread.join(TIMEOUT_SECONDS)
            assert not thread.is_alive(), "a thread of the proxy did not end"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, target: Callable[[], None]) -> None:
        thread = threading.Thread(target=target, name="proxy", daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._start(lambda client=client: self._serve(client))  # type: ignore[misc]

    def _connect(self) -> socket.socket:
        if isinstance(self.target, str):
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.connect(self.target)
            return connection
        connection = socket.create_connection(self.target)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def _serve(self, client: socket.socket) -> None:
        """Forward one connection until either side or a fault ends it."""
        with suppress(OSError, EOFError), client, self._connect() as server:
            with self._lock:
                self._sockets |= {client, server}
            try:
                with client.makefile("rb") as requests, server.makefile("rb") as replies:
                    while not self._closed.is_set() and self._forward(client, server, requests, replies):
                        pass
            finally:
                with self._lock:
                    self._sockets -= {client, server}
                    self._silent -= {client, server}

    def _forward(
        self, client: socket.socket, server: socket.socket, requests: BufferedReader, replies: BufferedReader
    ) -> bool:
        """Forward one request and its reply. Return whether the connection stays open."""
        request = read_frame(requests)
        fault = self._match_fault(request)
        kind = fault.kind if fault else None
        if fault and kind in (Kind.LOSE_REQUEST, Kind.HOLD_REQUEST, Kind.CUT_REQUEST, Kind.SWALLOW):
            if kind is Kind.CUT_REQUEST:
                server.sendall(request[: len(request) // 2])
            fault.triggered.set()
            if kind is Kind.SWALLOW:
                fault.await_release()
            return False
        if fault and kind is Kind.DOUBLE:
            fault.triggered.set()
            fault.deliver()
            fault = None
        self._send(server, request)
        reply = read_frame(replies)
        if fault:
            fault.reply = reply
            fault.triggered.set()
            if kind is Kind.CUT_REPLY:
                client.sendall(reply[: len(reply) // 2])
            if kind is not Kind.HOLD_REPLY:
                return False
            fault.await_release()
        self._send(client, reply)
        return True

    def _send(self, to: socket.socket, frame: bytes) -> None:
        """Send a frame, applying the configured latency and throughput."""
        if to in self._silent:
            self._closed.wait()
        time.sleep(self.delay)
        size = round(self.bytes_per_second / 10) or len(frame)
        for start in range(0, len(frame), size):
            to.sendall(frame[start : start + size])
            time.sleep(0.1 if self.bytes_per_second else 0)

    def _match_fault(self, request: bytes) -> Fault | None:
        """Return the fault planned for this request, if any."""
        command = request.split(b"\r\n", 3)[2].upper()
        with self._lock:
            self.requests += 1
            for fault in self._faults:
                if fault.command == command and fault.remaining > 0:
                    fault.remaining -= 1
                    if not fault.remaining:
                        fault.request = request
                        return fault
        return None


def read_frame(stream: BufferedReader) -> bytes:
    """Read one request or reply and return its raw bytes."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError
    size = int(line[1:]) if line[:1] in b"$*" else -1
    if line[:1] == b"$" and size >= 0:
        body = stream.read(size + 2)
        if len(body) < size + 2:
            raise EOFError
        return line + body
    if line[:1] == b"*":
        return line + b"".join(read_frame(stream) for _ in range(max(size, 0)))
    return line
