"""Single requests to well-behaved and hostile receivers."""

import asyncio
import base64
import json
import socket
import ssl
import subprocess
import time
import tracemalloc
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.pump.deliver import DeliveryResult, Sender
from shampoo_queue.pump.payload import parse
from shampoo_queue.util.retry_after import parse_retry_after
from shampoo_queue.version import __version__
from tests.pump.helpers import LOOPBACK, resolve_to_loopback, send, send_with
from tests.pump.sink import Behavior, Request, Sink, after, closed_port, endless, hang, raw, status
from tests.support.programs import require
from tests.support.servers import wait_until

OK = b"HTTP/1.1 200 OK\r\n"
BUSY = b"HTTP/1.1 503 Busy\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
CHUNK = b"10000\r\n" + b"x" * 65_536 + b"\r\n"
GIB = 1 << 30


@pytest.mark.parametrize(
    "outcome, codes",
    [
        ("completed", [200, 202, 204, 299]),
        ("retry", [408, 425, 429, 500, 501, 503, 599]),
        ("failed", [300, 301, 304, 307, 308, 400, 401, 404, 409, 410, 499, 600, 999]),
    ],
)
def test_status_determines_the_outcome(outcome: Any, codes: list[int], sink: Sink) -> None:
    for code in codes:
        assert send(sink.on("/", code)) == DeliveryResult(outcome, f"http:{code}", code)


@pytest.mark.parametrize(
    "value, seconds",
    [
        ("120", 120),
        ("0", 0),
        ("-5", None),
        ("+5", None),
        ("1.5", 1.5),
        ("1000000000000", 3600),
        pytest.param("9" * 90_000, 3600, id="huge"),
        (" 7 ", 7),
        ("", None),
        ("soon", None),
        ("٣", None),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 0),
        ("Wed, 21 Oct 2999 07:28:00 GMT", 3600),
        ("Wed, 99 Oct 2999 07:28:00 GMT", None),
        ("Wed, 21 Oct 99999999999 07:28:00 GMT", None),
    ],
)
def test_retry_after_is_capped_and_invalid_values_are_ignored(value: str, seconds: float | None) -> None:
    assert parse_retry_after(value) == seconds


def test_retry_after_may_be_a_date() -> None:
    seconds = parse_retry_after(formatdate(time.time() + 900, usegmt=True))
    assert seconds and 800 < seconds <= 900


def test_retry_after_date_without_a_zone_is_utc() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EST5")
        time.tzset()
        seconds = parse_retry_after(time.asctime(time.gmtime(time.time() + 900)))
    time.tzset()
    assert seconds and 800 < seconds <= 900


BAD_RESPONSES: dict[str, tuple[Behavior, str]] = {
    "silence": (hang, "timeout: no response within 0.3 s"),
    "dribble": (endless(BUSY, b"a", 0.1), "timeout: no response within 0.3 s"),
    "slow 1xx": (endless(b"", b"HTTP/1.1 102 Processing\r\n\r\n", 0.1), "timeout: no response within 0.3 s"),
    "1xx flood": (
        endless(b"", b"HTTP/1.1 100 Continue\r\n\r\n" * 99),
        "network: no response within 262144 bytes",
    ),
    "huge header": (
        endless(BUSY + b"A: ", b"a" * 65_536, 0.01, max_bytes=131_072),
        "network: invalid or incomplete HTTP response",
    ),
    "empty": (raw(b""), "network: invalid or incomplete HTTP response"),
    "half a head": (raw(BUSY), "network: invalid or incomplete HTTP response"),
    "half a status line": (raw(b"HTTP/1.1 200"), "network: invalid or incomplete HTTP response"),
    "a longer status": (raw(b"HTTP/1.1 2000 OK\r\n\r\n"), "network: invalid or incomplete HTTP response"),
    "2xx in a header": (raw(BUSY + b"\x00\r\n\r\n" + OK), "network: invalid or incomplete HTTP response"),
    "another protocol": (raw(b"220 mail ESMTP\r\n"), "network: invalid or incomplete HTTP response"),
    "binary": (raw(bytes(range(256)) * 100), "network: invalid or incomplete HTTP response"),
    "unasked upgrade": (
        raw(b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"),
        "network: invalid or incomplete HTTP response",
    ),
}


@pytest.mark.parametrize("name", BAD_RESPONSES)
def test_missing_or_invalid_response_is_retried(sink: Sink, name: str) -> None:
    behavior, reason = BAD_RESPONSES[name]
    result = send(sink.on("/", behavior), timeout_seconds=0.3 if reason.startswith("timeout") else 200)
    # A busy machine may not even connect in time.
    assert result in [DeliveryResult("retry", text) for text in (reason, "timeout: no connection within 0.3 s")]


SUCCESSFUL_RESPONSES: dict[str, Behavior] = {
    "slow accept": after(0.3, 200),
    "dribbled body": endless(CHUNKED, b"1\r\na\r\n", 0.05),
    "endless body": endless(CHUNKED, CHUNK),
    "a gigabyte": endless(OK + b"Content-Length: %d\r\n\r\n" % GIB, bytes(65_536), max_bytes=GIB),
    "silent body": endless(OK + b"Content-Length: 5\r\n\r\n", b"", 60),
    "cut body": raw(OK + b"Content-Length: 500\r\n\r\nhello"),
    "broken chunks": raw(CHUNKED + b"zz\r\n"),
    "after 1xx": raw(b"HTTP/1.1 102 Processing\r\n\r\n" * 5 + OK + b"\r\n"),
    "long header": status(200, ["Content-Security-Policy: " + "a" * 20_000]),
    "repeated length": raw(OK + b"Content-Length: 0\r\n" * 2 + b"\r\n"),
    "space before a colon": raw(OK + b"Expires : 0\r\n\r\n"),
    "malformed after 1xx": raw(b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK + b"no colon\r\n\r\n"),
    "huge header": endless(OK + b"A: ", b"a" * 65_536, 0.01, max_bytes=131_072),
    "half a head": raw(OK),
    "old HTTP": raw(b"HTTP/1.0 200 OK\r\n\r\nhello"),
}


@pytest.mark.parametrize("name", SUCCESSFUL_RESPONSES)
def test_status_counts_regardless_of_the_body(sink: Sink, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.pump.deliver.BODY_SECONDS", 0.1)
    result = send(sink.on("/", SUCCESSFUL_RESPONSES[name]))
    assert (result.outcome, result.text) == ("completed", "http:200")


def test_a_204_with_a_body_is_completed(sink: Sink) -> None:
    assert send(sink.on("/", raw(b"HTTP/1.1 204 No\r\nContent-Length: 5\r\n\r\nhello"))).text == "http:204"


@pytest.mark.costly
def test_large_bodies_are_neither_read_to_the_end_nor_decompressed(sink: Sink, monkeypatch: pytest.MonkeyPatch) -> None:
    bomb = status(200, ["Content-Encoding: gzip"], zlib.compress(bytes(32 << 20), wbits=31))
    monkeypatch.setattr("shampoo_queue.pump.deliver.BODY_SECONDS", 3600)
    send(sink.uri())  # triggers lazy imports
    tracemalloc.start()
    try:
        for behavior in (bomb, endless(CHUNKED, CHUNK)):
            assert send(sink.on("/", behavior)).outcome == "completed"
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 << 20


@pytest.mark.parametrize("code", [301, 302, 303, 307, 308])
def test_no_redirect_is_followed(code: int, sink: Sink) -> None:
    uri = sink.on("/", status(code, [f"Location: {sink.uri('/secret')}"]))
    assert send(uri) == DeliveryResult(
        "failed", f"http:{code}", code, f"redirect to {sink.uri('/secret')} not followed\n"
    )
    assert sink.connections == 1


@pytest.mark.parametrize(
    ("location", "target"),
    [
        ("https://ada:s3?cret@shop.example/hook?s3cret", "https://shop.example/hook"),
        ("//s3cret@shop.example/hook#s3cret", "//shop.example/hook"),
        ("/login;jsessionid=s3cret", "/login"),
        ("http://[", "http://["),
    ],
)
def test_target_of_a_redirect_has_no_secrets(sink: Sink, location: str, target: str) -> None:
    assert send(sink.on("/", status(302, [f"Location: {location}"]))).body == f"redirect to {target} not followed\n"


def test_uri_credentials_are_sent_but_removed_from_the_response(sink: Sink) -> None:
    token = base64.b64encode("customer:pa/ssé".encode()).decode()
    echo = f"Basic {token} is customer with pa/ssé, pa%2Fss%C3%A9 or pa\\/ss\\u00e9".encode()
    uri = sink.on("/", status(401, body=echo.ljust(1020) + b"customer"))
    result = send(uri.replace("://", "://customer:pa%2Fss%C3%A9@"))
    assert sink.requests[0].headers["authorization"] == f"Basic {token}"
    assert " ".join(result.body.split()) == "Basic ***== is *** with ***, *** or *** ***"


@pytest.mark.parametrize(
    ("name", "value", "quoted", "stored"),
    [
        ("Authorization", "Bearer the-token", "Bearer the-token is the-token", "Bearer *** is ***"),
        ("X-Api-Key", 'the/"key"', 'the/"key" the/\\"key\\" the\\/\\"key\\"', "*** *** ***"),
        ("x_api_key", "the-old-key", "the-old-key", "***"),
        ("X-Password", "open sesame", "open sesame", "***"),
        ("X-Auth-Token", "Token the-token", "the-token", "***"),
        ("Cookie", 'theme=dark; id="the-session"', "dark the-session", "dark ***"),
        ("Cookie", "dGhlLXNlc3Npb24=", "dGhlLXNlc3Npb24=", "***="),
        ("Authorization", "the-key-itself v2", "the-key-itself v2", "***"),
        ("X-Api-Key", "k" * 2000, "k" * 2000 + " has expired", "*** has expired"),
        ("X-Api-Key", "a", "a bad tax rate", "a bad tax rate"),
        ("Idempotency-Key", "order-21-paid", "order-21-paid", "order-21-paid"),
        ("X-Author", "Ann Robertson", "Ann Robertson", "Ann Robertson"),
    ],
    ids=lambda text: text[:16],
)
def test_quoted_header_is_masked_if_previews_hide_it(
    sink: Sink, name: str, value: str, quoted: str, stored: str
) -> None:
    result = send(sink.on("/", status(400, body=quoted.encode())), headers={name: value}, body="x")
    assert (result.body, sink.requests[0].headers[name.lower()]) == (stored, value)


LONG_KEY = "k" * 90 + "/" * 10


@pytest.mark.parametrize(
    ("quoted", "stored"),
    [
        pytest.param(f"{LONG_KEY} is wrong", "*** is wrong", id="its escaped form begins the same"),
        pytest.param(f"{LONG_KEY} " * 90, "*** " * 67 + "***", id="the rest of a long response is not searched"),
        pytest.param(f"{LONG_KEY} " * 2 + LONG_KEY[:70], "*** *** ***", id="the response ends within it"),
    ],
)
def test_search_for_a_secret_is_limited(sink: Sink, quoted: str, stored: str) -> None:
    result = send(sink.on("/", status(400, body=quoted.encode())), headers={"X-Api-Key": LONG_KEY}, body="x")
    assert result.body == stored


def test_user_name_does_not_split_a_key_that_contains_it(sink: Sink) -> None:
    uri = sink.on("/", status(401, body=b"acme_live_9f8e7d6c")).replace("//", "//acme:pw@")
    assert send(uri, headers={"X-Api-Key": "acme_live_9f8e7d6c"}, body="x").body == "***"


def test_payload_cannot_split_the_password_of_the_proxy(sink: Sink) -> None:
    sink.on("http://localhost/", status(502, body=b"rejected proxy-password"))
    proxy = f"http://me:proxy-password@127.0.0.1:{sink.port}"
    result = send("http://localhost/", proxy=proxy, resolve=resolve_to_loopback, headers={"X-Token": "proxy-pa"})
    assert result.body == "rejected ***"


def test_many_credentials_cost_few_searches_of_the_response() -> None:
    headers = {f"X-{number}-Token": f"{number} /{'a' * 15_000}" for number in range(63)}
    headers["Cookie"] = ";".join(f"c={number:020}" for number in range(2000))
    assert len(parse(json.dumps({"uri": "https://example.com", "headers": headers})).secrets) == 16


def test_connection_failure_is_retried() -> None:
    with closed_port() as uri:
        assert send(uri) == DeliveryResult("retry", "network: connection failed")


def test_exact_request_bytes(sink: Sink) -> None:
    send(sink.uri("//a/../%7e%2f?b=c+%zz#d"), headers={"X-Own": "1  2"}, body="ü\r")
    (request,) = sink.requests
    assert request.raw_headers.decode() == (
        f"POST //a/../%7e%2f?b=c+%zz HTTP/1.1\r\nHost: 127.0.0.1:{sink.port}\r\n"
        f"User-Agent: shampoo_queue/{__version__}\r\nX-Own: 1  2\r\n"
        "Content-Type: text/plain; charset=utf-8\r\nWebhook-Id: an-id\r\n"
        "Content-Length: 3\r\n\r\n"
    )
    assert request.body == "ü\r".encode()


@pytest.mark.parametrize("method", ["DELETE", "GET", "PATCH", "POST", "PUT"])
def test_every_method_sends_the_body(method: str, sink: Sink) -> None:
    assert send(sink.uri(), method=method, body="x").text == "http:200"
    assert [(request.method, request.body) for request in sink.requests] == [(method, b"x")]


def test_nothing_is_sent_after_the_lease_expires(sink: Sink) -> None:
    assert send(sink.uri(), body="", may_send=lambda: False).text.startswith("lease: ")
    assert send(sink.uri(), may_send=lambda: False) == DeliveryResult(
        "retry", "lease: expired before the delivery was sent"
    )
    assert not sink.requests


def test_lease_expiry_aborts_a_partly_sent_body() -> None:
    lease_valid = iter([True, True, False])
    with Sink() as sink:
        result = send(sink.uri(), body="x" * 200_000, may_send=lambda: next(lease_valid))
        assert result.text.startswith("lease: ")
        assert not sink.requests


def test_response_before_the_body_is_read_counts(sink: Sink) -> None:
    sink.respond_early.add("/")
    assert send(sink.on("/", 413), body="x" * 900_000) == DeliveryResult("failed", "http:413", 413)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a self-signed ``cert.pem`` for localhost and its ``key.pem``."""
    folder = tmp_path_factory.mktemp("tls")
    line = "req -x509 -newkey rsa:2048 -nodes -days 2 -keyout key.pem -out cert.pem"
    naming = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run([require("openssl"), *line.split(), *naming], cwd=folder, check=True, capture_output=True)
    return folder


def _server_context(certificate: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate / "cert.pem", certificate / "key.pem")
    return context


@pytest.mark.integration
def test_tls_verifies_the_host_name_of_the_uri(certificate: Path) -> None:
    trusting = str(certificate / "cert.pem")
    with Sink(_server_context(certificate)) as sink:
        assert send(f"https://localhost:{sink.port}/", ca_file=trusting).text == "http:200"
        assert send(f"https://LOCALHOST.:{sink.port}/", ca_file=trusting).text == "http:200"
        wrong_name = send(f"https://127.0.0.1:{sink.port}/", ca_file=trusting)
        assert wrong_name == DeliveryResult("retry", "network: the certificate is not trusted: IP address mismatch")
        assert len(sink.requests) == 2


@pytest.mark.integration
def test_ca_file_may_have_any_bytes_that_openssl_skips(certificate: Path, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(b"caf\xe9\n" + (certificate / "cert.pem").read_bytes() + b"\0")
    with Sink(_server_context(certificate)) as sink:
        assert send(f"https://localhost:{sink.port}/", ca_file=str(tmp_path / "ca.pem")).text == "http:200"


@pytest.mark.integration
def test_tls_rejects_an_untrusted_certificate(certificate: Path) -> None:
    with Sink(_server_context(certificate)) as sink:
        result = send(f"https://localhost:{sink.port}/")
        assert result == DeliveryResult("retry", "network: the certificate is not trusted: self-signed certificate")
        assert not sink.requests


@pytest.mark.integration
@pytest.mark.parametrize(
    ("version", "is_proxy", "reason"),
    [
        (ssl.TLSVersion.TLSv1_3, False, "network: the receiver demands a client certificate"),
        (ssl.TLSVersion.TLSv1_3, True, "network: the receiver or the proxy demands a client certificate"),
        (ssl.TLSVersion.TLSv1_2, False, "network: TLS handshake failed"),  # its alert does not say why
    ],
)
def test_demand_for_a_client_certificate_is_named(
    certificate: Path, version: ssl.TLSVersion, is_proxy: bool, reason: str
) -> None:
    context = _server_context(certificate)
    context.maximum_version = version
    context.verify_mode = ssl.CERT_REQUIRED
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as executor:
        listener.settimeout(60)
        uri = f"https://localhost:{listener.getsockname()[1]}/"
        options: dict[str, Any] = {"ca_file": str(certificate / "cert.pem"), "proxy": uri if is_proxy else None}
        result = executor.submit(send, uri, resolve=resolve_to_loopback, **options)
        connection, _ = listener.accept()
        with connection.dup():  # closing it with unread data would reset it, perhaps before the alert is read
            with pytest.raises(ssl.SSLError):
                context.wrap_socket(connection, server_side=True)
            assert result.result() == DeliveryResult("retry", reason)


@pytest.mark.integration
def test_https_is_tunneled_through_the_proxy_without_its_credentials(certificate: Path) -> None:
    async def become_the_receiver(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(OK + b"\r\n")
        await writer.start_tls(_server_context(certificate))

    with Sink(keep_alive=True) as sink:
        sink.on("localhost:443", become_the_receiver)
        proxy, ca_file = f"http://me:secret@127.0.0.1:{sink.port}", str(certificate / "cert.pem")
        assert send("https://localhost/", proxy=proxy, ca_file=ca_file, resolve=resolve_to_loopback).status == 200
    seen = [(request.method, "proxy-authorization" in request.headers) for request in sink.requests]
    assert seen == [("CONNECT", True), ("POST", False)]


@pytest.mark.costly
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_abandoned_request_is_closed_before_its_slot_is_free(sink: Sink, is_cancelled: bool) -> None:
    async def main() -> None:
        async with Sender(allowed=LOOPBACK, timeout_seconds=200 if is_cancelled else 1) as sender:
            with suppress(TimeoutError):
                async with asyncio.timeout(1 if is_cancelled else None):
                    await send_with(sender, sink.on("/", hang))
            # This wait blocks the event loop, which therefore cannot close the socket any more.
            wait_until(lambda: sink.connections == 1 and not sink.open_connections, "the connection is closed")

    asyncio.run(main())


@pytest.mark.costly
def test_hanging_tls_handshake_times_out(sink: Sink) -> None:
    # The sink speaks plain HTTP, so it never replies to the ClientHello.
    result = send(f"https://127.0.0.1:{sink.port}/", timeout_seconds=0.2)
    assert (result.outcome, result.text) == ("retry", "timeout: no connection within 0.2 s")
