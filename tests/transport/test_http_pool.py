"""The blocking HTTP client's connections, against the responses that proxies send."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.transport.http_pool import ConnectionPool
from tests.server.helpers import write_certificate

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 2\r\n\r\nhi"
CHUNKS = OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\nh\r\n1\r\ni\r\n"


class Peer:
    """A listening socket that the test serves by hand, and a client for it."""

    def __init__(self, listener: socket.socket, client: httpx2.Client, threads: ThreadPoolExecutor) -> None:
        self.listener, self.client, self.threads = listener, client, threads
        self.address = f"localhost:{listener.getsockname()[1]}"

    def post(self, timeout: float = 30) -> Future[httpx2.Response]:
        return self.threads.submit(self.client.post, f"http://{self.address}", timeout=timeout)

    def connect_with_tls(self, query: str = "") -> Future[object]:
        def claim() -> object:
            with Shampoo.connect(f"https://{self.address}{query}", token="t", retry_seconds=0) as queue:
                return queue.client().job_claim()

        return self.threads.submit(claim)

    def accept(self) -> socket.socket:
        return self.listener.accept()[0]


@pytest.fixture
def peer() -> Iterator[Peer]:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        httpx2.Client(transport=ConnectionPool(None)) as client,
        ThreadPoolExecutor() as threads,
    ):
        yield Peer(listener, client, threads)


def respond_and_close(connection: socket.socket, response: bytes) -> bytes:
    with connection:
        request = connection.recv(4096)
        connection.sendall(response)
        return request


@pytest.mark.parametrize("raw", [SIZED, CHUNKS + b"0\r\n\r\n", OK + b"\r\nhi", b"HTTP/1.1 103 Hints\r\n\r\n" + SIZED])
def test_reads_each_framing_and_replaces_a_closed_connection(peer: Peer, raw: bytes) -> None:
    for _ in range(2):
        response = peer.post()
        respond_and_close(peer.accept(), raw)
        assert (response.result().status_code, response.result().text) == (200, "hi")


@pytest.mark.parametrize("raw", [b"", OK, SIZED[:-1], CHUNKS, b"-ERR unknown command\r\n"])
def test_incomplete_or_malformed_response_is_an_error(peer: Peer, raw: bytes) -> None:
    response = peer.post()
    respond_and_close(peer.accept(), raw)
    assert isinstance(response.exception(), httpx2.RemoteProtocolError)


def test_connection_is_reused_until_a_request_times_out(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.transport.http_pool.MAX_IDLE_SECONDS", 600)
    first = peer.post()
    with peer.accept() as connection:
        connection.recv(4096)
        connection.sendall(SIZED)
        first.result()
        assert isinstance(peer.post(timeout=0.05).exception(), TimeoutError)
        assert connection.recv(4096).startswith(b"POST")
        assert connection.recv(4096) == b""


def test_certificate_is_verified(peer: Peer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.transport.http.getproxies", dict)
    context, certificate = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), write_certificate(tmp_path)
    context.load_cert_chain(certificate)
    untrusted = peer.connect_with_tls()
    with pytest.raises((ssl.SSLError, ConnectionError)):
        context.wrap_socket(peer.accept(), server_side=True)
    assert "certificate" in str(untrusted.exception())
    trusted = peer.connect_with_tls(f"?ssl_ca_certs={certificate}")
    respond_and_close(context.wrap_socket(peer.accept(), server_side=True), SIZED)
    assert "status 200" in str(trusted.exception())


def test_https_proxy_is_used(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", f"http://{peer.address}")
    monkeypatch.setenv("no_proxy", "")
    call = peer.connect_with_tls()
    assert respond_and_close(peer.accept(), b"").startswith(b"CONNECT")
    assert isinstance(call.exception(), ShampooError)
