"""Random input is accepted or cleanly rejected, and a rejection writes nothing. `make fuzz` searches for longer."""

import json
import logging
import random
import re
import socket
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from shampoo_queue import ToolError
from shampoo_queue.cli.root import COMMANDS
from tests.contract.helpers import MISSING, unchanged
from tests.server.helpers import CLAIM, CREATE, issue_token
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.interfaces import MCP_2025, MCP_2026, encode_mcp_call
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.system.model.arguments import ARGUMENTS, normalize_arguments
from tests.system.security.parsers import PARSERS

FRAGMENTS = [
    *rb'\r\n|\0|\xff\xfe| |:|{|}|"|\ud800|%00|../|?|['.split(b"|"),
    *(b"\r\n", b"\r\n\r\n", b"\0", b"\xff\xfe", b"9" * 25, b"Content-Length: 5\r\n", b"Host: x\r\n"),
    *(b"Transfer-Encoding: chunked\r\n", b"Expect: 100-continue\r\n", b"Upgrade: h2c\r\n"),
]
CLI_WORDS = [
    *("job_claim", "job_create", "list", "show", "add", "revoke", "c", "k", "p", "{}"),
    *("--as", "--kind", "--args", "--json", "--limit", "--project", "--after", "--", "-", "--x"),
    *("", "-1", "9" * 30, "history:1", "max_jobs=1e9", "keep_jobs=", "[", "é\u202e", "\x1b[2J", "\udcff\udcfe"),
]
PAGES = ("/v1/tools", "/tools?q=job", "/ui/jobs?status=queued&cursor=3", "/metrics", "/readyz", "/ui/static/live.js")
TEXTS = st.text(st.characters(codec=None), max_size=8)
VALUES = st.one_of(
    st.sampled_from(("completed", "failed", "merged", "skipped", "submit", "approve", "done", "p", MISSING, "", "*")),
    TEXTS,
    st.builds(lambda text, times: text * times, TEXTS, st.sampled_from((10, 100, 3_000))),
    st.none() | st.booleans() | st.integers() | st.integers(1, 3_600) | st.floats(),
    st.lists(TEXTS, max_size=2),
    st.dictionaries(TEXTS, TEXTS, max_size=2),
)


def mutate(rng: random.Random, raw: bytes) -> bytes:
    """Make one to four random edits. Any Content-Length is usually corrected, so that the body still gets parsed."""
    for _ in range(rng.randint(1, 4)):
        start, stop = sorted((rng.randint(0, len(raw)), rng.randint(0, len(raw))))
        tails = (
            rng.choice(FRAGMENTS) + raw[start:],
            rng.choice(FRAGMENTS) + raw[start + 4 :],
            rng.randbytes(1) + raw[start + 1 :],
            raw[min(stop, start + 8) :],
            raw[start : min(stop, start + 40)] * 2 + raw[start:],
        )
        raw = raw[:start] + rng.choice(tails)
    head, separator, body = raw.partition(b"\r\n\r\n")
    if rng.random() < 0.9:
        head = re.sub(rb"Content-Length: \d+", b"Content-Length: %d" % len(body), head, count=1)
    return head + separator + body


@pytest.mark.parametrize("name", PARSERS)
def test_parser_raises_only_its_documented_errors(name: str) -> None:
    parser, rng = PARSERS[name], random.Random(name)
    assert parser.accepts(parser.seed) or name == "jwt"  # that seed has no valid signature
    for _ in range(500):
        parser.accepts(mutate(rng, parser.seed))


@st.composite
def tool_calls(draw: st.DrawFn) -> tuple[str, dict[str, Any]]:
    """A tool with arbitrary values. Occasionally required arguments are missing or an unknown one is present."""
    tool = draw(st.sampled_from(sorted(ARGUMENTS)))
    names = draw(st.sets(st.sampled_from(list(ARGUMENTS[tool])), max_size=3))
    if draw(st.integers(0, 9)):
        names |= {name for name in ARGUMENTS[tool] if name.endswith("!")}
    if not draw(st.integers(0, 9)):
        names.add(draw(st.sampled_from(("kind", "lane_id", "fence", "", "\ud800"))))
    return tool, {name.removesuffix("!"): draw(VALUES) for name in sorted(names)}


@pytest.mark.slow
def test_argument_validation_agrees_with_the_model(queue: Queue) -> None:
    clients = [queue.principal("c", "p", "", conductor=True), queue.principal("w", "p")]

    @settings(max_examples=600, derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck))
    @given(tool_calls())
    def check(call: tuple[str, dict[str, Any]]) -> None:
        for client in clients:
            before, code = queue.contents(), "ok"
            try:
                client.call(*call)
            except ToolError as error:
                code = error.code
                assert unchanged(queue, before)
            assert (code == "invalid_argument") == (normalize_arguments(*call) is None), code
            assert code not in ("internal", "unavailable")

    check()


@pytest.mark.slow
def test_random_command_lines(queue: Queue) -> None:
    queue.principal("c", "p", conductor=True)
    Cli(queue).run("call", "lane_list")  # on the embedded server, the first call sets up the default principal
    rng = random.Random(7)
    terminating = sorted(COMMANDS.keys() - {"top", "work", "pump", "serve", "mcp", "demo"})
    for _ in range(1_000):
        argv = [rng.choice(terminating), *rng.choices(CLI_WORDS, k=rng.randint(0, 6))]
        before = queue.contents()
        result = Cli(queue).run(*argv, input=b"\xff{")
        assert result.status in (0, 1, 2), (argv, result.err)
        assert "internal" not in result.err and "\x1b" not in result.err, (argv, result.err)
        assert result.status == 0 or unchanged(queue, before), argv


@pytest.fixture
def valid_requests(queue: Queue, server: RunningServer) -> list[bytes]:
    """Raw requests for the API, MCP and the dashboard."""
    token = issue_token(queue, "c", conductor=True)
    job = json.dumps({"kind": "k", "project": "p", "payload": "é"})
    common = {"Accept": "application/json, text/event-stream", "Connection": "close", "Cookie": "a=b"}
    legacy = {"MCP-Protocol-Version": MCP_2025}
    stateless = {"MCP-Protocol-Version": MCP_2026, "Mcp-Method": "tools/call", "Mcp-Name": "job_create"}
    posts = [
        (CREATE, job.encode(), {"Idempotency-Key": "create"}),
        (CLAIM, b"{}", {"Idempotency-Key": "claim"}),
        ("/v1/tools/lane_list", b'{"limit": 3}', {}),
        ("/mcp", encode_mcp_call(MCP_2025, "job_claim"), legacy),
        ("/mcp", encode_mcp_call(MCP_2026, "job_create", job), stateless),
        ("/mcp", b'{"jsonrpc":"2.0","id":1,"method":"tools/list"}', legacy),
        ("/ui/sign-in", f"token={token}".encode(), {"Sec-Fetch-Site": "same-origin"}),
    ]
    requests = [server.encode("POST", path, body, common | headers, token) for path, body, headers in posts]
    return requests + [server.encode("GET", path, None, common, token) for path in PAGES]


def send_and_disconnect(server: RunningServer, raw: bytes) -> set[int]:
    """Return the statuses received before the server goes quiet, as it does after an incomplete request."""
    received = b""
    with server.connect() as connection, suppress(OSError):
        connection.sendall(raw)
        connection.settimeout(0.1)
        with suppress(TimeoutError):
            while chunk := connection.recv(65_536):
                received += chunk
        connection.settimeout(None)
        connection.shutdown(socket.SHUT_WR)
        while chunk := connection.recv(65_536):
            received += chunk
    wait_until(lambda: not server.uvicorn.server_state.tasks, "the request has been handled")
    return set(map(int, re.findall(rb"HTTP/1\.1 ([2-5]\d\d) ", received)))


@pytest.mark.slow
def test_malformed_and_truncated_http_requests(
    queue: Queue, server: RunningServer, valid_requests: list[bytes], caplog: pytest.LogCaptureFixture
) -> None:
    rng, seen = random.Random(7), set[int]()
    for request in valid_requests:
        assert server.send(request).status in (200, 303, 403), request
        send_and_disconnect(server, request[:-1])
    for _ in range(600):
        before, request = queue.contents(), mutate(rng, rng.choice(valid_requests))
        statuses = send_and_disconnect(server, request)
        assert all(status < 500 for status in statuses), request
        if statuses and min(statuses) >= 400:
            assert unchanged(queue, before), request
        seen |= statuses
    assert seen >= {200, 400, 401, 404}
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]
