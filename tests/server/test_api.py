"""Tool calls over HTTP: results, headers, bodies, and the precedence of errors."""

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract import ALL_TOOLS
from shampoo_queue.contract.errors import JobNotRetryable
from tests.server.helpers import (
    CLAIM,
    issue_token,
    revoke,
)
from tests.support.http_server import RunningServer, read_response, read_responses
from tests.support.queue import Queue

CHUNKED = {"Transfer-Encoding": "chunked"}


@pytest.mark.parametrize("engine", ["embedded", "redis7"], indirect=True)
def test_create_claim_and_complete_with_a_fence(
    server: RunningServer, queue: Queue, conductor: str, worker: str
) -> None:
    created = server.call("job_create", {"kind": "k", "payload": "é\0\n"}, conductor, Shampoo_Holder="größe/7")
    job_id = created.json["job_id"]
    assert (created.status, created.json) == (200, {"job_id": job_id, "state": "queued"})
    assert queue.shampoo.history(job_id)[0]["holder"] == "größe/7"
    claim = server.call("job_claim", {}, worker)
    assert claim.json["payload"] == "é\0\n"
    fence, arguments = int(claim.headers["shampoo-fence"]), {"job_id": job_id, "outcome": "completed"}
    assert server.call("job_complete", arguments, worker, Shampoo_Fence=str(fence - 1)).error == (409, "lease_expired")
    assert server.call("job_complete", arguments, worker, Shampoo_Fence=str(fence)).json["state"] == "completed"
    empty = server.call("job_claim", {}, worker)
    assert empty.json == {"claimed": False}
    assert "shampoo-fence" not in empty.headers


def test_claim_has_the_number_of_its_run(server: RunningServer, conductor: str) -> None:
    job_id = server.call("job_enqueue", {"kind": "k", "max_attempts": 7}, conductor).json["job_id"]
    outcome = {"job_id": job_id, "outcome": "released", "error": {"type": "TypeError", "message": "no image"}}
    for run in range(1, 8):
        claim = server.call("job_claim", {}, conductor)
        assert (claim.json["attempts"], claim.headers["shampoo-attempt"]) == (1, str(run))
        assert server.call("job_finish", outcome, conductor).json["state"] == ("queued" if run < 7 else "failed")


def test_idempotency_key_replays_the_first_result(server: RunningServer, queue: Queue, conductor: str) -> None:
    for tool in ("job_create", "job_claim"):
        first = server.call(tool, {"kind": "k"}, conductor, Idempotency_Key=tool)
        retry = server.call(tool, {"kind": "k"}, conductor, Idempotency_Key=f"  {tool}\t ")
        assert retry.json == first.json
        assert retry.headers.get("shampoo-fence") == first.headers.get("shampoo-fence")
        assert "idempotency-replayed" not in first.headers
        assert retry.headers["idempotency-replayed"] == "true"
        assert server.call(tool, {"kind": "x"}, conductor, Idempotency_Key=tool).error == (409, "request_id_reused")
    assert queue.events().count("job.created") == 1


def test_results_and_errors_are_uncached_json(server: RunningServer, worker: str) -> None:
    for response in (server.call("job_claim", {}, worker), server.request("GET", "/nowhere")):
        assert response.headers["content-type"] == "application/json"
        assert response.headers["cache-control"] == "no-store"
        assert response.headers["x-content-type-options"] == "nosniff"
        assert response.headers["x-request-id"]
        assert "server" not in response.headers


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("Idempotency-Key", ["", "a b", "é", "x" * 129]),
        ("Shampoo-Fence", ["", "1.0", "+1", "1e3", "true", "1" * 19, "٣"]),
        ("Shampoo-Holder", ["x" * 129]),
    ],
)
def test_invalid_header_is_named_but_not_echoed(
    server: RunningServer, worker: str, name: str, values: list[str]
) -> None:
    for value in values:
        response = server.request("POST", CLAIM, b"{}", {name: value}, worker)
        assert response.error == (422, "invalid_argument")
        assert name.encode() in response.body
        assert not value or value.encode() not in response.body


@pytest.mark.parametrize("name", ["Idempotency-Key", "Shampoo-Fence", "Shampoo-Holder", "Content-Type"])
def test_duplicate_header_is_rejected(server: RunningServer, worker: str, name: str) -> None:
    response = server.request("POST", CLAIM, b"{}", [(name, "1")] * 2, worker)
    assert response.error == (400, "bad_request")
    assert name.encode() in response.body


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b'["secret"]', 400),
        (b'{"kind":"secret\xff"}', 400),
        (b'{"secret":1,"secret":1}', 400),
        (b'{"kind":"secret\\ud800"}', 422),
        (b'{"kind":{"secret":1}}', 422),
        (b'{"\\udfff":1}', 422),
        (b'{"lease_seconds":300.0}', 422),
        (b'{"lease_seconds":1e999}', 422),
        pytest.param(b'{"lease_seconds":' + b"1" * 900 + b"}", 422, id="huge integer"),
    ],
)
def test_invalid_body_is_rejected_but_not_echoed(server: RunningServer, worker: str, body: bytes, status: int) -> None:
    response = server.request("POST", CLAIM, body, token=worker)
    assert response.error == (status, "bad_request" if status == 400 else "invalid_argument")
    assert b"secret" not in response.body


def test_body_must_be_uncompressed_utf8_json(server: RunningServer, worker: str) -> None:
    for content_type in ("Application/JSON; charset=UTF-8", 'application/json;charset="utf-8"'):
        assert server.call("job_claim", {}, worker, Content_Type=content_type).status == 200
    for content_type in ("application/json; charset=latin-1", "application/jsonp", "text/json", ""):
        assert server.call("job_claim", {}, worker, Content_Type=content_type).error == (415, "unsupported_media_type")
    assert server.request("POST", CLAIM, token=worker).status == 415
    assert server.call("job_claim", {}, worker, Content_Encoding="gzip").status == 415


@pytest.mark.costly
def test_largest_payload_fits_even_when_fully_escaped(server: RunningServer, conductor: str) -> None:
    payload = "\0" * 1024 * 1024
    assert server.call("job_create", {"kind": "k", "payload": payload}, conductor).status == 200
    assert server.call("job_claim", {}, conductor).json["payload"] == payload


@pytest.mark.costly
def test_body_size_is_limited(server: RunningServer, worker: str) -> None:
    largest = b"{}".ljust(8 * 1024 * 1024)
    assert server.request("POST", CLAIM, largest, token=worker).status == 200
    for body in (largest + b" ", largest * 2):
        assert server.request("POST", CLAIM, body, token=worker).error == (413, "too_large")
        chunked = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
        assert server.request("POST", CLAIM, chunked, CHUNKED, worker).error == (413, "too_large")
    announcement = {"Content-Length": str(len(largest) + 1), "Expect": "100-continue"}
    assert server.request("POST", CLAIM, b"", announcement, worker).error == (413, "too_large")


def test_large_upload_is_not_buffered_for_a_revoked_token(server: RunningServer, queue: Queue, worker: str) -> None:
    response = server.request("POST", CLAIM, b" " * 70_000, {"Content-Length": "1000000"}, revoke(queue, worker))
    assert response.error == (401, "unauthenticated")


def test_revoked_token_takes_precedence_over_other_errors(server: RunningServer, queue: Queue, worker: str) -> None:
    assert server.call("job_claim", {}, worker).status == 200
    revoke(queue, worker)
    responses = [
        server.call("job_steal", {}, worker),
        server.call("job_claim", [], worker),
        server.call("job_claim", {"kind": 5}, worker),
        server.call("job_claim", {}, worker, Content_Type="text/plain"),
        server.call("job_claim", {}, worker, Shampoo_Fence="x"),
        server.call("job_claim", {}, worker, Content_Length="9999999", Expect="100-continue"),
        server.call("job_claim", {}, revoke(queue, issue_token(queue, "reader", scope="tools:read"))),
    ]
    assert {response.error for response in responses} == {(401, "unauthenticated")}


def test_wrong_method_gets_405_with_allow(server: RunningServer) -> None:
    for method, path, allow in (("GET", CLAIM, "POST"), ("GET", "/mcp", "POST"), ("OPTIONS", "/v1/tools", "GET, HEAD")):
        response = server.request(method, path)
        assert (response.error, response.headers["allow"]) == ((405, "method_not_allowed"), allow)


def test_unknown_route_or_tool_gets_404(server: RunningServer, worker: str) -> None:
    for path in ("/v1", "/v1/tools/", f"{CLAIM}/", "/v1/tools/a/b", "//v1/tools"):
        assert server.request("GET", path).error == (404, "not_found")
    response = server.call("%3Cscript%3E%0a%00", [], worker)
    assert response.error == (404, "unknown_tool")
    assert response.json["error"]["message"] == "unknown tool: there is no tool '<script>??'"


@pytest.mark.parametrize("raw", [b"\0\0\r\n\r\n", b"GET / HTTP/1.1\r\nno colon\r\n\r\n", b"\x16\x03\x01\x02\0"])
def test_invalid_http_closes_the_connection(server: RunningServer, raw: bytes) -> None:
    response = server.send(raw)
    assert (response.status, response.headers["connection"]) == (400, "close")


@pytest.mark.parametrize(
    "headers",
    [
        [("Content-Length", "2"), ("Content-Length", "3")],
        [("Content-Length", "2"), ("Transfer-Encoding", "chunked")],
        [("Transfer-Encoding", "gzip, chunked")],
        [("Transfer-Encoding", "identity")],
    ],
)
def test_ambiguous_framing_closes_the_connection(
    server: RunningServer, worker: str, headers: list[tuple[str, str]]
) -> None:
    response = server.request("POST", CLAIM, b"2\r\n{}\r\n0\r\n\r\n", headers, worker)
    assert (response.status, response.headers["connection"]) == (400, "close")


def test_malformed_chunk_logs_no_traceback(
    server: RunningServer, worker: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert server.request("POST", CLAIM, b"zz\r\n", CHUNKED).status == 400
    with server.connect() as connection:
        connection.sendall(server.encode("POST", CLAIM, b"", CHUNKED | {"Content-Type": "text/plain"}, worker))
        assert read_response(connection).status == 415
        connection.sendall(b"zz\r\n")
        assert connection.recv(1) == b""
    assert "Traceback" not in caplog.text and "internal error" not in caplog.text


def test_trailers_are_not_headers(server: RunningServer, worker: str) -> None:
    body = f"2\r\n{{}}\r\n0\r\nAuthorization: Bearer {worker}\r\n\r\n".encode()
    assert server.request("POST", CLAIM, body, CHUNKED).error == (401, "unauthenticated")


def test_pipelined_requests_with_an_upgrade_header_are_served_in_order(server: RunningServer, worker: str) -> None:
    upgrade = {"Connection": "Upgrade", "Upgrade": "h2c"}  # Java's HttpClient sends these by default
    with server.connect() as connection:
        connection.sendall(
            server.encode("POST", CLAIM, b"{}", upgrade, worker)
            + server.encode("POST", CLAIM, b"[", upgrade, worker)
            + server.encode("POST", CLAIM, b"1\r\n{\r\n1\r\n}\r\n0\r\n\r\n", upgrade | CHUNKED, worker)
        )
        assert [response.status for response in read_responses(connection, 3)] == [200, 400, 200]


def test_extension_tools_are_offered_by_default(server: RunningServer, conductor: str) -> None:
    job = {"job_id": server.call("job_create", {"kind": "k"}, conductor).json["job_id"]}
    assert server.call("job_get", job, conductor).status == 200
    tools = server.request("GET", "/v1/tools").json["tools"]
    assert len(tools) == len(ALL_TOOLS)
    assert all(tool["inputSchema"]["type"] == tool["outputSchema"]["type"] == "object" for tool in tools)
    paths = server.request("GET", "/v1/openapi.json").json["paths"]
    assert [path for path in paths if "post" in paths[path]] == [f"/v1/tools/{tool['name']}" for tool in tools]


def test_typed_extension_methods_work_with_a_token(server: RunningServer, conductor: str) -> None:
    with Shampoo.connect(server.url, token=conductor) as remote:
        client = remote.client()
        quorum_id = client.quorum_open("").quorum_id
        lane_id = client.lane_create(quorum_id=quorum_id).lane_id
        job_id = client.enqueue(kind="k", lane_id=lane_id).job_id
        client.cancel(job_id)
        client.retry(job_id)
        with pytest.raises(JobNotRetryable):
            client.retry(job_id)
        assert client.lane(lane_id).jobs["queued"] == 1 and client.job(job_id).lane
        assert client.quorum_set_participant(quorum_id, "boss").changed and client.quorum_close(quorum_id).changed
