"""Host and origin checks, request limits, internal errors, logging and tracing."""

import json
import logging
import re
from unittest.mock import Mock

import pytest
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from shampoo_queue.contract import tokens
from tests.server.helpers import (
    CLAIM,
    pause_writes,
    wait_for_blocked_write,
)
from tests.support.http_server import RunningServer, read_response
from tests.support.queue import Queue
from tests.support.servers import wait_until


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:8080", "127.0.0.1:1", "[::1]:443", "shampoo.example:8443"])
def test_allowed_host_is_served(server: RunningServer, host: str) -> None:
    assert server.request("GET", "/v1/tools", headers={"Host": host}).status == 200


def test_unknown_host_is_rejected_except_for_probes(server: RunningServer) -> None:
    foreign = ["evil.example", "localhost.evil.example", "127.0.0.1.evil.example", "127.0.0.2", "[::2]"]
    malformed = ["", "localhost:", "localhost:x", "localhost@evil.example", "localhost, evil.example", "é"]
    for host in foreign + malformed:
        assert server.request("GET", "/v1/tools", headers={"Host": host}).error == (400, "bad_request")
    assert server.request("GET", "/v1/tools", headers=[("Host", "localhost"), ("Host", "evil.example")]).status == 400
    assert server.send(b"GET /v1/tools HTTP/1.0\r\n\r\n").status == 400
    for path in ("/livez", "/readyz"):
        assert server.request("GET", path, headers={"Host": "pod.cluster.local"}).status == 200


@pytest.mark.parametrize("origin", ["https://evil.example", "https://board.example.evil", "null", "http://127.0.0.1"])
def test_unknown_origin_is_rejected(server: RunningServer, worker: str, origin: str) -> None:
    response = server.call("job_claim", {}, worker, Origin=origin)
    assert response.error == (403, "denied")
    assert "access-control-allow-origin" not in response.headers


def test_same_origin_is_served(server: RunningServer, worker: str) -> None:
    assert server.call("job_claim", {}, worker, Origin=server.url).status == 200
    for site, status in (("same-origin", 200), ("same-site", 403), ("cross-site", 403), ("none", 403)):
        assert server.call("job_claim", {}, worker, Origin="null", Sec_Fetch_Site=site).status == status
    assert server.call("job_claim", {}, worker, Origin="https://evil", Sec_Fetch_Site="same-origin").status == 403


def test_allowed_origin_can_read_results_and_errors(server: RunningServer, worker: str) -> None:
    origin = "https://board.example"
    preflight = {
        "Origin": origin,
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Headers": "authorization, content-type, shampoo-fence",
    }
    assert server.request("OPTIONS", CLAIM, headers=preflight).status == 200
    for token, status in ((worker, 200), (None, 401)):
        response = server.call("job_claim", {}, token, Origin=origin)
        assert (response.status, response.headers["access-control-allow-origin"]) == (status, origin)
        assert "Shampoo-Fence" in response.headers["access-control-expose-headers"]


@pytest.mark.parametrize("header", ["mcp-protocol-version", "mcp-method", "mcp-name", "mcp-session-id", "traceparent"])
def test_allowed_origin_can_send_the_headers_of_mcp(server: RunningServer, header: str) -> None:
    preflight = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": header}
    assert server.request("OPTIONS", "/mcp", headers=preflight | {"Origin": "https://board.example"}).status == 200
    assert server.request("OPTIONS", "/mcp", headers=preflight | {"Origin": "https://other.example"}).status >= 400


def test_header_size_and_count_are_limited(server: RunningServer) -> None:
    for headers in ({f"X-{n}": "x" for n in range(101)}, {"X-Large": "x" * 33_000}):
        assert server.request("GET", "/livez", headers=headers).error == (400, "bad_request")
    with server.connect() as connection, pytest.raises(ConnectionError):
        connection.sendall(b"GET / HTTP/1.1\r\nX-Endless: " + b"x" * 40_000_000)


def test_concurrency_limit_counts_only_active_requests(queue: Queue, worker: str) -> None:
    with RunningServer(queue.engine.url, concurrency=1) as server, server.connect() as connection:
        assert server.call("job_claim", {}, worker).status == 200
        request = server.encode("POST", CLAIM, b"{}", token=worker)
        connection.sendall(request[:-1])
        wait_until(lambda: server.service.open_requests == 1, "the upload has started")
        assert server.call("lane_list", {}, worker).status == 200
        with pause_writes(queue):
            connection.sendall(request[-1:])
            wait_for_blocked_write(queue)
            response = server.call("lane_list", {}, worker)
            assert (response.error, response.headers["retry-after"]) == ((503, "unavailable"), "2")
            assert server.request("GET", "/livez").status == 200
        assert read_response(connection).status == 200
        assert server.call("job_claim", {}, worker).status == 200


def test_request_id_is_echoed_only_if_safe(server: RunningServer) -> None:
    def echo(request_id: str) -> str:
        return server.request("GET", "/livez", headers={"X-Request-Id": request_id}).headers["x-request-id"]

    assert echo("a-" * 64) == "a-" * 64
    for unsafe in ("a" * 129, "a b", "é", "", tokens.mint()):
        assert re.fullmatch("[0-9a-f]{16}", echo(unsafe))


@pytest.mark.parametrize("target", ["api.parse_object", "service.call_tool"])
def test_internal_error_exposes_only_an_id(
    server: RunningServer, worker: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, target: str
) -> None:
    monkeypatch.setattr(f"shampoo_queue.server.{target}", Mock(side_effect=ValueError("private-payload")))
    response = server.call("job_claim", {}, worker)
    assert response.error == (500, "internal")
    error_id = response.json["error"]["message"].split()[-1]
    assert f"{error_id}: ValueError" in caplog.text
    assert "private-payload" not in response.body.decode() + caplog.text


def test_tokens_reach_neither_responses_nor_the_log(
    server: RunningServer, worker: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    token = tokens.mint()
    responses = [
        server.call("job_claim", {token: 1}, worker),
        server.call("job_release", {"job_id": token}, worker),
        server.call("job_claim", {"kind": token}, token, X_Request_Id=token, Idempotency_Key=token),
        server.call(token, token, worker, Shampoo_Holder=token),
        server.request("GET", f"/v1/tools?access_token={token}", headers={"Host": token}),
        server.request(token, f"/v1/%73hp_{token[4:]}%0aforged"),
    ]
    wait_until(lambda: "forged" in caplog.text, "the last request is logged")
    for secret in (token.split("_")[2], worker.split("_")[2], "access_token", "\nforged"):
        assert secret not in caplog.text + repr(responses)
    assert f"token_id={worker.split('_')[1]}" in caplog.text


def test_traceparent_continues_the_callers_trace(
    server: RunningServer, conductor: str, exporter: InMemorySpanExporter
) -> None:
    trace_id = "0af7651916cd43dd8448eb211c80319c"
    arguments = {"kind": "k", "payload": "private-payload"}
    server.call("job_create", arguments, conductor, traceparent=f"00-{trace_id}-b7ad6b7169203331-01")
    script, call = (json.loads(span.to_json()) for span in exporter.get_finished_spans()[-2:])
    assert (call["name"], call["attributes"]["shampoo.interface"]) == ("shampoo.call job_create", "http")
    assert call["context"]["trace_id"] == f"0x{trace_id}"
    assert script["parent_id"] == call["context"]["span_id"]
    assert not any(secret in repr([script, call]) for secret in ("private-payload", conductor))


def test_tracestate_lines_are_joined(server: RunningServer, conductor: str, exporter: InMemorySpanExporter) -> None:
    lines = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "first=1", "TraceState": "second=2"}
    server.request("POST", CLAIM, b"{}", token=conductor, headers=lines)
    assert exporter.get_finished_spans()[-1].context.trace_state.to_header() == "first=1,second=2"
