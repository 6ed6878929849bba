"""The blocking HTTP client, against a socket that each test serves by hand."""

import asyncio
import gzip
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from shampoo_queue import AsyncShampoo, Shampoo
from shampoo_queue.contract import LIMITS
from shampoo_queue.contract.errors import ShampooError, Unavailable
from tests.server.helpers import write_certificate
from tests.support.large_files import write_pipe

OK = b"HTTP/1.1 200 OK\r\nConnection: close\r\n"


def build_response(body: bytes) -> bytes:
    return OK + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


IDENTITY = build_response(b'{"value": {"principal": "w", "profile": "default"}}')


class Peer:
    """A listening socket, and clients that connect to it in the background."""

    def __init__(self, listener: socket.socket, threads: ThreadPoolExecutor) -> None:
        self.listener = listener
        self.threads = threads
        self.address = f"localhost:{listener.getsockname()[1]}"

    def claim(self, scheme: str, query: str = "") -> Future[object]:
        def run() -> object:
            with Shampoo.connect(f"{scheme}://{self.address}{query}", token="t", retry_seconds=0) as queue:
                return queue.client().job_claim()

        return self.threads.submit(run)

    def accept(self) -> socket.socket:
        return self.listener.accept()[0]


@pytest.fixture
def peer() -> Iterator[Peer]:
    with ThreadPoolExecutor() as threads, socket.create_server(("127.0.0.1", 0)) as listener:
        yield Peer(listener, threads)


def respond_and_close(connection: socket.socket, response: bytes) -> bytes:
    with connection:
        request = b""
        while not request.endswith(b"}") and not request.startswith(b"CONNECT"):
            received = connection.recv(4096)
            assert received, "the client closed the connection"
            request += received
        connection.sendall(response)
        return request


@pytest.mark.parametrize("raw", [b"", OK, IDENTITY[:-1], b"-ERR unknown command\r\n"])
def test_incomplete_or_malformed_response_leaves_the_outcome_unknown(peer: Peer, raw: bytes) -> None:
    call = peer.claim("http")
    respond_and_close(peer.accept(), IDENTITY)
    respond_and_close(peer.accept(), raw)
    error = call.exception()
    assert isinstance(error, Unavailable)
    assert error.outcome_unknown


def test_refused_connection_has_sent_nothing(peer: Peer) -> None:
    call = peer.claim("http")
    connection = peer.accept()
    peer.listener.close()
    respond_and_close(connection, IDENTITY)
    error = call.exception()
    assert isinstance(error, Unavailable)
    assert not error.outcome_unknown


@pytest.mark.parametrize("is_piped", [False, True])
def test_certificate_is_verified(peer: Peer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_piped: bool) -> None:
    monkeypatch.setenv("no_proxy", "*")
    certificate = write_certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    untrusted = peer.claim("https")
    with pytest.raises((ssl.SSLError, ConnectionError)):
        context.wrap_socket(peer.accept(), server_side=True)
    assert "signed certificate); for a private CA" in str(untrusted.exception())
    ca_file = write_pipe(tmp_path / "pipe", certificate.read_bytes() * 300) if is_piped else certificate
    trusted = peer.claim("https", f"?ssl_ca_certs={ca_file}")
    respond_and_close(context.wrap_socket(peer.accept(), server_side=True), build_response(b"hi"))
    assert "status 200" in str(trusted.exception())


def test_https_proxy_is_used(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", f"http://{peer.address}")
    monkeypatch.setenv("no_proxy", "")
    call = peer.claim("https")
    assert respond_and_close(peer.accept(), b"").startswith(b"CONNECT")
    assert isinstance(call.exception(), ShampooError)


def test_plain_http_never_goes_through_a_proxy(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", f"http://{peer.address}")
    monkeypatch.setenv("no_proxy", "")
    peer.claim("http")
    assert respond_and_close(peer.accept(), b"").startswith(b"POST /v1/")  # a proxy would get the whole URL


@pytest.mark.parametrize("asynchronous", [False, True])
def test_reply_beyond_the_limit_is_refused(peer: Peer, monkeypatch: pytest.MonkeyPatch, asynchronous: bool) -> None:
    async def claim() -> object:
        async with AsyncShampoo.connect(f"http://{peer.address}", token="t", retry_seconds=0) as queue:
            return await queue.client().job_claim()

    monkeypatch.setitem(LIMITS, "reply", LIMITS["reply"]._replace(value=1_000))
    call = peer.threads.submit(asyncio.run, claim()) if asynchronous else peer.claim("http")
    respond_and_close(peer.accept(), OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b" " * 1_001))
    with pytest.raises(Unavailable, match="the server's reply: it is larger than the limit of 1,000 bytes"):
        call.result()
