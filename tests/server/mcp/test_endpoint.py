"""``POST /mcp`` with input that the SDK alone would accept, alter or echo."""

import json
import logging
from typing import Any
from unittest.mock import Mock

import pytest

from shampoo_queue.server.http import MAX_BODY_BYTES
from shampoo_queue.server.service import ToolService
from tests.server.helpers import (
    pause_writes,
    revoke,
    wait_for_blocked_write,
)
from tests.support.http_server import Response, RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until

PING = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
ACCEPT = {"Accept": "application/json, text/event-stream"}


def post(server: RunningServer, message: Any, token: str, headers: dict[str, str] | None = None) -> Response:
    body = message if isinstance(message, bytes) else json.dumps(message).encode()
    return server.request("POST", "/mcp", body, ACCEPT | (headers or {}), token)


def build_call(arguments: Any, name: str = "job_create", **options: Any) -> dict[str, Any]:
    meta = {f"shampoo/{option}": value for option, value in options.items()}
    return PING | {"method": "tools/call", "params": {"name": name, "arguments": arguments, "_meta": meta}}


def get_error_code(response: Response) -> Any:
    assert response.json["result"]["isError"]
    return json.loads(response.json["result"]["content"][0]["text"])["error"]["code"]


@pytest.mark.parametrize("version", ["2025-06-18", "2026-07-28"])
def test_arguments_and_options_are_validated_by_the_contract(
    server: RunningServer, queue: Queue, conductor: str, version: str
) -> None:
    arguments: list[Any] = ["k", [], 7, None, {"kind": 7}, {"kind": "\udc00"}, {"kind": "k", "\ud800": 1}]
    options: list[dict[str, Any]] = [{"request_id": "secret id"}, {"request_id": "\ud800"}, {"request_id": 7}]
    options += [{"holder": "\ud800"}, {"holder": 7}, {"fence": "7"}, {"fence": True}, {"fence": 1.5}]
    headers = {"MCP-Protocol-Version": version, "Mcp-Method": "tools/call", "Mcp-Name": "job_create"}
    for message in [*map(build_call, arguments), *(build_call({"kind": "k"}, **option) for option in options)]:
        if version == "2026-07-28":
            message["params"]["_meta"] |= {
                "io.modelcontextprotocol/protocolVersion": version,
                "io.modelcontextprotocol/clientCapabilities": {},
            }
        response = post(server, message, conductor, headers)
        assert get_error_code(response) == "invalid_argument"
        assert b"secret" not in response.body
    assert "job.created" not in queue.events()


def test_malformed_message_is_rejected_but_not_echoed(server: RunningServer, worker: str) -> None:
    invalid_fields: dict[str, list[Any]] = {
        "jsonrpc": ["secret"],
        "id": [1.5, True, None, ["secret"], "\ud800"],
        "method": [["secret"], "\ud800secret", "secret" * 30],
        "params": ["secret", ["secret"]],
    }
    invalid = [PING | {field: value} for field, values in invalid_fields.items() for value in values]
    for code, messages in ((-32600, invalid), (-32700, [b"", b"[]", b'{"id":1,"id":"secret"}', b'{"secret'])):
        for message in messages:
            response = post(server, message, worker)
            assert (response.status, response.json["id"], response.json["error"]["code"]) == (400, None, code)
            assert b"secret" not in response.body


def test_invalid_token_always_gets_401(server: RunningServer, queue: Queue, conductor: str) -> None:
    messages: list[Any] = [PING | {"method": name} for name in ("initialize", "tools/list", "tools/call")]
    messages += [{"jsonrpc": "2.0", "method": "notifications/initialized"}, b"not json"]
    messages += [build_call({"kind": "k"}), build_call({}), build_call({}, "job_steal")]
    for token in (revoke(queue, conductor), "shp_nothing"):
        for message in messages:
            response = post(server, message, token)
            assert (response.error, response.headers["www-authenticate"]) == ((401, "unauthenticated"), "Bearer")
        assert post(server, PING, token, {"Content-Type": "text/plain"}).status == 401


def test_transport_errors_use_the_http_error_format(server: RunningServer, worker: str) -> None:
    assert post(server, b"x" * (MAX_BODY_BYTES + 1), worker).error == (413, "too_large")
    assert post(server, PING, worker, {"Content-Type": "text/plain"}).error == (415, "unsupported_media_type")
    assert post(server, PING, worker, {"Origin": "http://evil.example"}).error == (403, "denied")


def test_trailing_slash_is_served_without_a_redirect(server: RunningServer, worker: str) -> None:
    assert server.request("POST", "/mcp/", json.dumps(PING).encode(), ACCEPT, worker).json["result"] == {}


def test_call_completes_after_the_client_disconnects(server: RunningServer, queue: Queue, conductor: str) -> None:
    request = server.encode("POST", "/mcp", json.dumps(build_call({"kind": "k"})).encode(), ACCEPT, conductor)
    with pause_writes(queue), server.connect() as complete, server.connect() as truncated:
        truncated.sendall(request[:-1])
        complete.sendall(request)
        wait_for_blocked_write(queue)
    wait_until(lambda: server.service.open_requests == 0, "both requests have ended")
    assert queue.events().count("job.created") == 1


def test_payloads_and_exception_messages_stay_private(
    server: RunningServer, conductor: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    message = build_call({"kind": "k", "payload": "private-payload"})
    assert not post(server, message, conductor).json["result"]["isError"]
    monkeypatch.setattr(ToolService, "call", Mock(side_effect=RuntimeError("private-payload")))
    response = post(server, message, conductor)
    assert get_error_code(response) == "internal"
    assert "private-payload" not in response.body.decode() + caplog.text
    assert conductor not in caplog.text
