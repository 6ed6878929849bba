"""Third-party MCP clients and the conformance suite work with the server."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.contract import ALL_TOOLS, TOOLS
from tests.support.cli import PROGRAM
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.system.interop import clients

HERE = Path(__file__).parent
BASELINE = HERE / "expected-failures.yml"
SCENARIOS = [
    ("server-initialize", "2025-11-25", 2),
    ("ping", "2025-11-25", 2),
    ("tools-list", "2025-11-25", 3),
    ("dns-rebinding-protection", "2025-11-25", 2),
    ("tools-list", "2026-07-28", 4),
    ("dns-rebinding-protection", "2026-07-28", 2),
    ("http-header-validation", "2026-07-28", 14),
    ("input-required-result-unsupported-methods", "2026-07-28", 2),
    ("server-stateless", "2026-07-28", 21),
]


@pytest.fixture
def token(queue: Queue) -> str:
    queue.principal("boss", "", conductor=True)
    return queue.shampoo.registry.issue_token("boss").token


@pytest.fixture
def server(queue: Queue, token: str, extensions: bool) -> Iterator[RunningServer]:
    """A server that also admits clients that cannot send an Authorization header."""
    with RunningServer(queue.engine.url, default_token=token, extensions=extensions) as server:
        yield server


@pytest.fixture
def extensions() -> bool:
    return False


@pytest.mark.parametrize("extensions", [True])
@pytest.mark.parametrize("scenario, version, checks", SCENARIOS)
@pytest.mark.slow
def test_conformance_suite(server: RunningServer, tmp_path: Path, scenario: str, version: str, checks: int) -> None:
    suite = clients.package("@modelcontextprotocol/conformance") / "dist/index.js"
    argv = ["server", "--url", f"{server.url}/mcp", "--scenario", scenario, "--spec-version", version]
    # A baselined check that passes fails the run, so only the scenario that has them gets the list.
    expected = ["--expected-failures", str(BASELINE)] if scenario == "server-stateless" else []
    result = clients.run(clients.node(), suite, *argv, *expected, home=tmp_path)
    assert result.returncode == 0, result.stdout + result.stderr
    failures = 4 if expected else 0
    assert f"Passed: {checks}/{checks + failures}, {failures} failed, 0 warnings" in result.stdout


def run_inspector(*argv: str, home: Path) -> subprocess.CompletedProcess[str]:
    """Run the MCP Inspector in CLI mode."""
    program = clients.package("@modelcontextprotocol/inspector") / "clients/launcher/build/index.js"
    path = f"{clients.node().parent}:{os.environ['PATH']}"
    fixed = ("--stored-auth-only", "--format", "json", "-q")
    return clients.run(clients.node(), program, "--cli", *argv, *fixed, home=home, PATH=path)


@pytest.mark.parametrize("transport, protocol, extensions", [("http", "modern", True), ("stdio", "legacy", False)])
@pytest.mark.slow
def test_inspector_accepts_the_schemas_and_calls_tools(
    queue: Queue, server: RunningServer, token: str, tmp_path: Path, transport: str, protocol: str, extensions: bool
) -> None:
    target = {
        "http": [f"{server.url}/mcp", "--transport", "http", "--header", f"Authorization: Bearer {token}"],
        "stdio": [*PROGRAM, "mcp", "--url", queue.engine.url, "--transport", "stdio", "-e", f"SHAMPOO_TOKEN={token}"],
    }[transport]

    def request(*argv: str) -> tuple[int, Any]:
        result = run_inspector(*target, "--protocol-era", protocol, *argv, home=tmp_path)
        return result.returncode, json.loads(result.stdout)["result"]

    status, listed = request("--method", "tools/list", "--strict")
    assert status == 0
    assert {tool["name"] for tool in listed["tools"]} == {tool.name for tool in (ALL_TOOLS if extensions else TOOLS)}
    queue.shampoo.client("boss").job_create(kind="k", payload="null")
    claim = ["--method", "tools/call", "--tool-name", "job_claim", "--tool-args-json"]
    status, claimed = request(*claim, '{"kind":"k"}')
    assert status == 0
    assert claimed["structuredContent"]["payload"] == "null"
    status, rejected = request(*claim, '{"lease_seconds":0}')
    assert status == 5
    assert json.loads(rejected["content"][0]["text"])["error"]["code"] == "invalid_argument"


@pytest.mark.slow
def test_inspector_reports_a_missing_token(queue: Queue, tmp_path: Path) -> None:
    with RunningServer(queue.engine.url) as server:
        result = run_inspector(f"{server.url}/mcp", "--transport", "http", "--method", "tools/list", home=tmp_path)
    assert result.returncode == 3


def last_line(result: subprocess.CompletedProcess[str]) -> str:
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip().splitlines()[-1]


@pytest.mark.slow
def test_typescript_sdk_v1_over_http(server: RunningServer, token: str, tmp_path: Path) -> None:
    result = clients.run(clients.node(), HERE / "sdk_v1.cjs", f"{server.url}/mcp", token, home=tmp_path)
    assert last_line(result) == "completed"


@pytest.mark.parametrize("remote", [False, True], ids=["redis", "bridge"])
@pytest.mark.slow
def test_typescript_sdk_v1_over_stdio(
    queue: Queue, server: RunningServer, token: str, tmp_path: Path, remote: bool
) -> None:
    target = ["--url", server.url] if remote else ["--url", queue.engine.url]
    argv = ["-", *PROGRAM, "mcp", *target]
    result = clients.run(clients.node(), HERE / "sdk_v1.cjs", *argv, home=tmp_path, SHAMPOO_TOKEN=token)
    assert last_line(result) == "completed"


@pytest.mark.parametrize("mode, version", [("auto", "2026-07-28"), ("legacy", "2025-11-25")])
@pytest.mark.integration
def test_typescript_sdk_v2(server: RunningServer, token: str, tmp_path: Path, mode: str, version: str) -> None:
    result = clients.run(clients.node(), HERE / "sdk_v2.cjs", f"{server.url}/mcp", token, mode, home=tmp_path)
    assert last_line(result) == f"completed with protocol {version}"


@pytest.mark.slow
def test_python_sdk_v1(server: RunningServer, token: str, tmp_path: Path) -> None:
    python = clients.program("python-sdk", "python")
    result = clients.run(python, HERE / "python_sdk.py", f"{server.url}/mcp", token, home=tmp_path)
    assert last_line(result) == "completed with protocol 2025-11-25"


@pytest.mark.slow
def test_pydantic_ai_agent(queue: Queue, server: RunningServer, token: str, tmp_path: Path) -> None:
    job_id = queue.shampoo.client("boss").job_create(kind="agent", payload="hello").job_id
    python = clients.program("pydantic-ai", "python")
    result = clients.run(python, HERE / "agent.py", f"{server.url}/mcp", token, home=tmp_path)
    assert last_line(result) == "called job_claim, job_create, lane_list; hello completed"
    assert queue.events(job_id) == ["job.created", "job.claimed", "job.completed"]


@pytest.mark.slow
def test_mcp_remote_proxy(server: RunningServer, token: str, tmp_path: Path) -> None:
    bridge = clients.package("mcp-remote") / "dist/proxy.js"
    target = [
        f"{server.url}/mcp",
        "--allow-http",
        "--header",
        f"Authorization:Bearer {token}",
        "--transport",
        "http-only",
    ]
    argv = ["-", str(clients.node()), str(bridge), *target]
    result = clients.run(clients.node(), HERE / "sdk_v1.cjs", *argv, home=tmp_path)
    assert last_line(result) == "completed"
