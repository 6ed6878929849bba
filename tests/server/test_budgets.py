"""No caller can exhaust the server: the limits on connections, buffered bytes, request rates and sessions."""

import json
import socket
import ssl
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from shampoo_queue.server import budgets, connections, run
from shampoo_queue.server.ui import sessions
from tests.server.helpers import CLAIM, issue_token, pause_writes, revoke, wait_for_blocked_write, write_certificate
from tests.support.http_server import Response, RunningServer, read_response
from tests.support.queue import Queue
from tests.support.servers import wait_until

ONE_PER_HOUR = 1 / 3_600
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def sign_in(server: RunningServer, token: str) -> dict[str, str]:
    response = server.request("POST", "/ui/sign-in", f"token={token}".encode(), FORM)
    assert response.status == 303
    return {"Cookie": response.headers["set-cookie"].partition(";")[0]}


def announce_body(server: RunningServer, path: str, size: int, token: str | None, **headers: str) -> bytes:
    return server.encode("POST", path, b"", {"Content-Length": str(size), **headers}, token)


def wait_for_close(connection: socket.socket) -> int:
    """Read until the server closes the connection, and return the number of bytes."""
    size = 0
    with suppress(ConnectionError):
        for chunk in iter(lambda: connection.recv(1 << 20), b""):
            size += len(chunk)
    return size


@pytest.mark.parametrize("path", [CLAIM, "/v1/client/worker.exchange.v1", "/mcp"])
def test_credential_and_scope_are_checked_before_the_body(server: RunningServer, queue: Queue, path: str) -> None:
    revoked = revoke(queue, issue_token(queue, "worker"))
    viewer = issue_token(queue, "viewer", scope="ops:read")
    for token, status in ((None, 401), (revoked, 401), (viewer, 403)):
        assert server.send(announce_body(server, path, 2, token)).status == status


def test_token_that_was_revoked_since_its_last_call_cannot_upload(
    server: RunningServer, queue: Queue, worker: str
) -> None:
    assert server.call("job_claim", {}, worker).status == 200
    assert server.send(announce_body(server, CLAIM, 100_000, revoke(queue, worker))).status == 401


def test_dashboard_checks_size_and_scope_before_the_form(server: RunningServer, queue: Queue) -> None:
    assert server.send(announce_body(server, "/ui/sign-in", 4_097, None)).status == 413
    assert server.request("POST", "/ui/sign-in", b"", {"Transfer-Encoding": "chunked"}).status == 413
    cookie = sign_in(server, issue_token(queue, "viewer", scope="ops:read"))
    assert server.send(announce_body(server, "/ui/kinds", 2, None, **cookie)).status == 403


def test_uploads_are_limited_per_principal(
    server: RunningServer, worker: str, conductor: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budgets, "MAX_BUFFERED_BYTES", 100_000)
    body = b"{}".ljust(100_000)
    with server.connect() as upload:
        upload.sendall(announce_body(server, CLAIM, len(body), worker, Expect="100-continue"))
        assert upload.recv(1_000).startswith(b"HTTP/1.1 100")
        assert server.request("POST", CLAIM, body, token=worker).error == (429, "rate_limited")
        chunked = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
        assert server.request("POST", CLAIM, chunked, {"Transfer-Encoding": "chunked"}, worker).status == 429
        assert server.call("job_claim", {}, worker).status == 200
        assert server.request("POST", CLAIM, body, token=conductor).status == 200
        upload.sendall(body)
        assert read_response(upload).status == 200
    assert server.request("POST", CLAIM, body, token=worker).status == 200


@pytest.mark.parametrize("limit", ["bytes", "seconds"])
def test_unread_response_is_dropped(queue: Queue, conductor: str, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    job_id = queue.shampoo.client("boss").job_create(kind="k", payload="\1" * 1_000_000).job_id  # 6 MB as JSON
    if limit == "bytes":
        monkeypatch.setattr(connections, "MAX_UNREAD_BYTES", 1_000)
    else:
        monkeypatch.setattr(run, "WATCHDOG_SECONDS", 0.01)
        monkeypatch.setitem(connections.CLIENT_TIMEOUTS, "response", 0.01)
    with RunningServer(queue.engine.url) as server, server.connect() as reader:
        reader.sendall(server.encode("POST", CLAIM, b"{}", token=conductor))
        assert job_id.encode() in reader.recv(4_096) + reader.recv(4_096)
        wait_until(lambda: not server.uvicorn.server_state.connections, "the reader is disconnected")
        assert wait_for_close(reader) < 6_000_000


@pytest.mark.parametrize("limit", ["MAX_ANONYMOUS_CONNECTIONS", "MAX_CONNECTIONS"])
def test_oldest_connection_of_the_largest_owner_makes_room(
    queue: Queue, worker: str, conductor: str, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(connections, limit, 4)
    monkeypatch.setitem(connections.CLIENT_TIMEOUTS, "headers", 3_600)
    with RunningServer(queue.engine.url) as server, ExitStack() as stack:
        request = server.encode("POST", CLAIM, b"{}", token=worker)
        established = stack.enter_context(server.connect())
        established.sendall(request)
        assert read_response(established).status == 200
        flood = []
        for _ in range(5):
            flood.append(stack.enter_context(server.connect()))
            flood[-1].sendall(
                server.encode("POST", CLAIM, b"{}", token=conductor if limit == "MAX_CONNECTIONS" else None)
            )
            read_response(flood[-1])
        assert wait_for_close(flood[0]) == 0
        assert server.send(request).status == 200
        established.sendall(request)
        assert read_response(established).status == 200


def test_unfinished_tls_handshakes_are_limited(
    queue: Queue, worker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "MAX_ANONYMOUS_TLS_CONNECTIONS", 1)
    certificate = str(write_certificate(tmp_path))
    context = ssl.create_default_context(cafile=certificate)
    with (
        RunningServer(queue.engine.url, tls_cert=certificate, tls_key=certificate) as server,
        server.connect() as silent,
        context.wrap_socket(server.connect(), server_hostname="localhost") as secure,
    ):
        secure.sendall(server.encode("POST", CLAIM, b"{}", token=worker))
        assert read_response(secure).status == 200
        silent.setblocking(False)
        assert silent.recv(1) == b""


def test_thousands_of_headers_are_not_parsed(server: RunningServer) -> None:
    with server.connect() as connection:
        connection.sendall(server.encode("GET", "/livez", headers=[("A", "")] * 2_000))
        assert wait_for_close(connection) == 0


def test_long_pipeline_is_cut_short(server: RunningServer, worker: str) -> None:
    request = server.encode("POST", CLAIM, b"{}".ljust(10_000), token=worker)
    with server.connect() as connection, pytest.raises(ConnectionError):
        connection.sendall(request * 3_000)


def test_anonymous_budget_is_apart_from_valid_tokens(queue: Queue, worker: str) -> None:
    with RunningServer(queue.engine.url, anonymous_per_second=ONE_PER_HOUR) as server:
        responses = [server.request("GET", "/v1/tools") for _ in range(21)]
        assert [response.status for response in responses] == [200] * 20 + [429]
        for path in ("/v1/openapi.json", "/tools", "/ui/static/live.js", "/ui/sign-in"):
            response = server.request("GET", path)
            assert (response.status, response.headers["connection"]) == (429, "close")
        assert b'name="token"' in response.body
        cookie = sign_in(server, issue_token(queue, "viewer", scope="ops:read"))
        for response in (
            server.call("job_claim", {}, worker),
            server.request("GET", "/v1/tools", token=worker),
            server.request("GET", "/ui/static/live.js", headers=cookie),
        ):
            assert (response.status, response.headers.get("connection")) == (200, None)
        assert [server.request("GET", path).status for path in ("/livez", "/readyz")] == [200, 200]


def test_rate_limit_applies_to_every_route(queue: Queue, worker: str) -> None:
    viewer = issue_token(queue, "worker", scope="ops:read")
    scraper = issue_token(queue, "worker", scope="metrics")
    with RunningServer(queue.engine.url, calls_per_second=ONE_PER_HOUR) as server:
        cookie = sign_in(server, viewer)
        ping = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "ping"}).encode()
        responses: list[Response] = [
            server.request("GET", "/ui", headers=cookie),
            server.request("POST", "/ui/sign-in", f"token={viewer}".encode(), FORM),
            server.request("GET", "/metrics", token=scraper),
            server.request("POST", "/mcp", ping, {"Accept": "application/json"}, worker),
            server.request("POST", CLAIM, b"{", token=worker),
            server.request("POST", "/v1/client/unknown", b"{}", token=worker),
            server.send(announce_body(server, CLAIM, 100_000, worker)),
        ]
    assert [response.status for response in responses] == [429] * 7


def test_full_server_is_not_ready_but_serves_another_principal(queue: Queue, worker: str, conductor: str) -> None:
    with RunningServer(queue.engine.url, concurrency=1) as server, server.connect() as busy, server.connect() as other:
        with pause_writes(queue):
            busy.sendall(server.encode("POST", CLAIM, b"{}", token=worker))
            wait_for_blocked_write(queue)
            other.sendall(server.encode("POST", CLAIM, b"{}", token=conductor))
            wait_until(lambda: server.service.capacity.active == 2, "both calls are running")
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("shampoo_queue.server.health.PROBE_SECONDS", 0.01)
                assert server.request("GET", "/readyz").json["checks"]["capacity"] == "too many concurrent requests"
        assert (read_response(busy).status, read_response(other).status) == (200, 200)


def test_sign_in_ends_the_principals_oldest_session(
    server: RunningServer, queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 2)
    names = ("other", "viewer", "viewer", "viewer")
    cookies = [sign_in(server, issue_token(queue, name, scope="ops:read")) for name in names]
    assert [server.request("GET", "/ui/jobs", headers=cookie).status for cookie in cookies] == [200, 303, 200, 200]
