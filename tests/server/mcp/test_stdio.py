"""`shampoo mcp`: framing, signals and exit statuses."""

import asyncio
import io
import json
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import AsyncMock

import pytest

from shampoo_queue import contract
from shampoo_queue.contract import errors
from shampoo_queue.server.http import MAX_BODY_BYTES
from shampoo_queue.server.mcp.stdio import StdioTransport
from tests.server.helpers import (
    pause_writes,
    revoke,
    wait_for_blocked_write,
)
from tests.support.cli import PROGRAM, Cli
from tests.support.http_server import TIMEOUT_SECONDS, RunningServer
from tests.support.queue import Queue


def encode(method: str, request_id: int | None = None, **params: Any) -> bytes:
    message = {"jsonrpc": "2.0", "method": method, "params": params}
    return json.dumps(message if request_id is None else message | {"id": request_id}).encode() + b"\n"


HANDSHAKE = encode(
    "initialize", 0, protocolVersion="2025-06-18", capabilities={}, clientInfo={"name": "t", "version": "1"}
) + encode("notifications/initialized")


def encode_create(request_id: int, payload: str = "") -> bytes:
    return encode("tools/call", request_id, name="job_create", arguments={"kind": "k", "payload": payload})


def exchange(call_tool: Any, requests: bytes) -> list[Any]:
    """Run the transport in process and return the responses after the handshake."""
    output = io.BytesIO()
    asyncio.run(StdioTransport(call_tool, io.BytesIO(HANDSHAKE + requests), output).serve(contract.TOOLS))
    return [response for response in map(json.loads, output.getvalue().splitlines()) if response["id"] != 0]


@contextmanager
def start(queue: Queue, *options: str, program: list[str] = PROGRAM) -> Iterator[Any]:
    queue.principal("boss", "", conductor=True)
    command, pipe = [*program, "mcp", "--as", "boss", *options], subprocess.PIPE
    with subprocess.Popen(command, 0, stdin=pipe, stdout=pipe, stderr=pipe, env=Cli(queue).environment()) as process:
        try:
            yield process
        finally:
            process.kill()


def test_malformed_lines_do_not_end_the_session() -> None:
    call_tool, payload = AsyncMock(side_effect=errors.Denied), "\ud800" + "\0" * 1024 * 1024
    lines = b'\n  \nnot json\n\xff\n{"id":1.5}\n' + b"x" * (MAX_BODY_BYTES + 10) + b"\n"
    *rejected, last = exchange(call_tool, lines + encode_create(1, payload))
    assert [response["error"]["code"] for response in rejected] == [-32700, -32700, -32600, -32700]
    assert last["id"] == 1
    call_tool.assert_awaited_once_with("job_create", {"kind": "k", "payload": payload})


@pytest.mark.costly
def test_message_beyond_the_limit_is_skipped_whole() -> None:
    at_limit = encode("ping", 1).rjust(MAX_BODY_BYTES)
    responses = exchange(AsyncMock(), b" " * 2 * MAX_BODY_BYTES + encode("ping", 2) + at_limit)
    assert [response["id"] for response in responses] == [None, 1]
    assert responses[0]["error"]["message"] == "a message is larger than the limit of 8,388,608 bytes"


def test_endless_line_ends_the_session() -> None:
    with open("/dev/zero", "rb") as zeros, pytest.raises(errors.ConfigurationError, match="larger than the limit"):
        asyncio.run(StdioTransport(AsyncMock(), zeros, io.BytesIO()).serve(contract.TOOLS))


def test_cancelled_call_does_not_delay_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.server.mcp.stdio.DRAIN_SECONDS", 3_600)
    requests = encode_create(1) + encode("notifications/cancelled", requestId=1) + encode("ping", 2)
    assert [response["id"] for response in exchange(lambda *_: asyncio.Future(), requests)] == [2]


WITH_STRAY_PRINT = """
from shampoo_queue.cli import main
from shampoo_queue.server import service
original = service.call_tool
service.call_tool = lambda *args, **kwargs: print("stray", flush=True) or original(*args, **kwargs)
raise SystemExit(main())
"""


@pytest.mark.costly
def test_piped_requests_all_get_responses_and_prints_go_to_stderr(queue: Queue) -> None:
    requests = HANDSHAKE + encode("tools/list", 1) + b"".join(map(encode_create, range(2, 22)))
    with start(queue, "--with-extensions", program=[sys.executable, "-c", WITH_STRAY_PRINT]) as process:
        out, err = process.communicate(requests, TIMEOUT_SECONDS)
    assert (process.returncode, err) == (0, b"stray\n" * 20)
    responses = {response["id"]: response for response in map(json.loads, out.splitlines())}
    assert set(responses) == set(range(22))
    assert len(responses[1]["result"]["tools"]) == len(contract.ALL_TOOLS)
    assert queue.events().count("job.created") == 20
    assert queue.shampoo.history()[-1]["holder"].endswith(f"/{process.pid}")


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
@pytest.mark.integration
def test_signal_exits_during_a_call(queue: Queue, number: int) -> None:
    with start(queue) as process:
        process.stdin.write(HANDSHAKE)
        process.stdout.readline()
        with pause_writes(queue):
            process.stdin.write(encode_create(1))
            wait_for_blocked_write(queue)
            process.send_signal(number)
            assert process.wait(TIMEOUT_SECONDS) == 128 + number
        assert process.communicate() == (b"", b"")


@pytest.mark.integration
def test_closed_stdout_exits_quietly(queue: Queue) -> None:
    with start(queue, "--holder", "agent 4") as process:
        process.stdin.write(HANDSHAKE)
        process.stdout.readline()
        process.stdout.close()
        process.stdin.write(encode_create(1))
        assert (process.wait(TIMEOUT_SECONDS), process.stderr.read()) == (0, b"")
    assert queue.shampoo.history()[-1]["holder"] == "agent 4"


def test_startup_errors_do_not_reveal_the_token(server: RunningServer, queue: Queue, worker: str) -> None:
    revoked = revoke(queue, worker)
    for options, token, status in (
        ([], None, 0),
        (["--url", "redis://127.0.0.1:1"], None, 2),
        (["--as", "nobody"], None, 1),
        (["--as", "worker", "--url", "redis://127.0.0.1:1"], None, 3),
        (["--as", "worker"], revoked, 2),
        ([], revoked, 1),
        (["--url", server.url], None, 2),
        (["--url", server.url], revoked, 1),
        (["--url", server.url], "two words", 2),
        (["--url", server.url, "--with-extensions"], revoked, 1),
    ):
        result = Cli(queue).run("mcp", *options, env={"SHAMPOO_TOKEN": token})
        assert (result.status, result.out) == (status, b""), options
        assert revoked not in result.err


def test_rejected_principal_is_named_with_the_server_and_a_remedy_that_works(queue: Queue) -> None:
    cli = Cli(queue)
    result = cli.run("mcp", "--as", "worker-1", env={"SHAMPOO_PROJECT": "shop"})
    assert result.error == "1 unauthenticated"
    assert f"'worker-1' is unknown or disabled in profile {queue.shampoo.profile} on {queue.shampoo.url};" in result.err
    assert "--url" in result.err
    assert cli.run(*shlex.split(result.err.partition("run: shampoo ")[2])).status == 0
    assert list(queue.shampoo.client("worker-1").grants()) == ["shop"]


def test_rejected_token_names_the_server_and_the_remedy(server: RunningServer, queue: Queue, worker: str) -> None:
    revoked = revoke(queue, worker)
    for url in (queue.engine.url, server.url):
        result = Cli(queue).run("mcp", "--url", url, env={"SHAMPOO_TOKEN": revoked})
        assert f"{url} does not accept the token" in result.err
        assert "shampoo token issue" in result.err


def test_help_does_not_import_the_server_dependencies() -> None:
    script = "import sys; from shampoo_queue.cli.root import run; run(['--help']); sys.exit(' '.join(sys.modules))"
    modules = set(
        subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False).stderr.split()
    )
    assert "click" in modules
    assert not modules & {"mcp", "mcp_types", "starlette", "httpx2"}
