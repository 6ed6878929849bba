"""Call tools through the Python clients, the CLI, HTTP or MCP, and compare the results.

Arguments are JSON text and are sent verbatim, so a test can use notations that `json.dumps` never produces.
"""

import asyncio
import base64
import json
import re
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote

import httpx2

from shampoo_queue import AsyncShampoo
from shampoo_queue.contract.errors import ERRORS_BY_CODE, REQUEST_ERRORS, CallError
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue

MCP_2025 = "2025-06-18"  # starts with a handshake
MCP_2026 = "2026-07-28"  # stateless
UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")

_GENERATED_REQUEST_ID = re.compile(r"~[\w-]{12}\.\d+\.\d+")
_OPTION_HEADERS = {"request_id": "Idempotency-Key", "fence": "Shampoo-Fence", "holder": "Shampoo-Holder"}
_MCP_WITH_FAKE_CLOCK = """
import os, pathlib, sys
from shampoo_queue.cli.root import run
from shampoo_queue.transport import scripts
scripts.folder_overrides[os.environ.pop("SHAMPOO_PROFILE")] = pathlib.Path(sys.argv[1])
sys.exit(run(["mcp"]))
"""


@dataclass(frozen=True)
class Outcome:
    """Everything a caller observes of one call. ``code`` is "ok" or an error code."""

    code: str
    message: str = ""
    result: Any = None
    fence: int | None = None
    replayed: bool = False


@dataclass
class Interface(ABC):
    """One way to call the tools of a profile. Tokens are issued on first use."""

    queue: Queue
    server_url: str
    cleanup: ExitStack
    tokens: dict[str, str] = field(default_factory=dict)
    uses_tokens = False

    def token(self, client_id: str) -> str:
        """Return a principal's token."""
        if client_id not in self.tokens:
            self.tokens[client_id] = self.queue.shampoo.registry.issue_token(client_id).token
        return self.tokens[client_id]

    def call(self, client_id: str, tool: str, arguments: str = "{}", **options: Any) -> Outcome:
        """Call a tool. ``options`` are ``request_id``, ``fence`` and ``holder``; None omits one."""
        options = {name: value for name, value in options.items() if value is not None}
        return self._call(client_id, tool, arguments, {"holder": "h", **options})

    @abstractmethod
    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome: ...


class Python(Interface):
    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        return capture_outcome(
            lambda: self.queue.shampoo.client(client_id).call(tool, json.loads(arguments), **options)
        )


@dataclass
class AsyncPython(Interface):
    def __post_init__(self) -> None:
        self._runner = self.cleanup.enter_context(asyncio.Runner())
        self._shampoo = AsyncShampoo.connect(self.queue.engine.url, profile=self.queue.profile)
        self.cleanup.callback(lambda: self._runner.run(self._shampoo.close()))

    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        client = self._shampoo.client(client_id)
        return capture_outcome(lambda: self._runner.run(client.call(tool, json.loads(arguments), **options)))


class CommandLine(Interface):
    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        argv = ["call", tool, "--as", client_id, "--args", "-", "--meta", *flags]
        result = Cli(self.queue).run(*argv, input=arguments.encode())
        if result.status == 0:
            meta = result.json["meta"]
            return Outcome("ok", "", result.json["result"], meta["fence"], meta["replayed"])
        assert result.out == b""
        code, _, message = result.err.removesuffix("\n").partition(": ")
        return Outcome(code, message)


@dataclass
class Http(Interface):
    uses_tokens = True

    def __post_init__(self) -> None:
        client = httpx2.Client(base_url=self.server_url, trust_env=False, timeout=60)
        self.http = self.cleanup.enter_context(client)

    def post(self, path: str, body: bytes, token: str, headers: dict[str, str]) -> httpx2.Response:
        """Send JSON, and keep the response as ``last_response``."""
        defaults = {
            "Accept": "application/json, text/event-stream",
            "Authorization": f"Bearer {token}",
            "Content-Type": "application/json",
        }
        self.last_response = self.http.post(path, content=body, headers=defaults | headers)
        return self.last_response

    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        headers = {_OPTION_HEADERS[name]: str(value) for name, value in options.items()}
        response = self.post(f"/v1/tools/{quote(tool, safe='')}", arguments.encode(), self.token(client_id), headers)
        if response.status_code == 200:
            fence = response.headers.get("shampoo-fence")
            replayed = response.headers.get("idempotency-replayed") == "true"
            return Outcome("ok", "", response.json(), None if fence is None else int(fence), replayed)
        outcome = _parse_error(response.json(), response.status_code)
        for name, header in _OPTION_HEADERS.items():  # HTTP errors name the header instead of the option
            outcome = replace(outcome, message=outcome.message.replace(header, name))
        return outcome


class McpHttp(Http):
    version = MCP_2026

    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        headers = {"MCP-Protocol-Version": self.version}
        if self.version == MCP_2026:
            headers |= {
                "Mcp-Method": "tools/call",
                "Mcp-Name": f"=?base64?{base64.b64encode(tool.encode()).decode()}?=",
            }
        message = encode_mcp_call(self.version, tool, arguments, **options)
        response = self.post("/mcp", message, self.token(client_id), headers)
        return _parse_error(response.json(), 401) if response.status_code == 401 else _parse_mcp(response.json())


class McpHttp2025(McpHttp):
    version = MCP_2025


@dataclass
class McpStdio(Interface):
    """Runs one ``shampoo mcp`` process per principal. The profile must use the fake clock."""

    version = MCP_2026
    uses_tokens = True

    def __post_init__(self) -> None:
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def _call(self, client_id: str, tool: str, arguments: str, options: dict[str, Any]) -> Outcome:
        if client_id not in self._processes:
            self._start(client_id)
        return _parse_mcp(self._exchange(client_id, encode_mcp_call(self.version, tool, arguments, **options)))

    def _start(self, client_id: str) -> None:
        argv = [sys.executable, "-c", _MCP_WITH_FAKE_CLOCK, str(self.queue.lua_folder)]
        env = Cli(self.queue).environment({"SHAMPOO_TOKEN": self.token(client_id)})
        process = subprocess.Popen(argv, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._processes[client_id] = self.cleanup.enter_context(process)
        if self.version == MCP_2025:
            params = {"protocolVersion": MCP_2025, "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
            request = json.dumps({"jsonrpc": "2.0", "id": 0, "method": "initialize", "params": params})
            assert self._exchange(client_id, request.encode())["result"]["protocolVersion"] == MCP_2025
            assert process.stdin
            process.stdin.write(b'{"jsonrpc":"2.0","method":"notifications/initialized"}\n')

    def _exchange(self, client_id: str, request: bytes) -> Any:
        process = self._processes[client_id]
        assert process.stdin and process.stdout
        process.stdin.write(request + b"\n")
        process.stdin.flush()
        return json.loads(process.stdout.readline())


class McpStdio2025(McpStdio):
    version = MCP_2025


INTERFACES: dict[str, type[Interface]] = {
    "python": Python,
    "asyncio": AsyncPython,
    "cli": CommandLine,
    "http": Http,
    "mcp-http": McpHttp,
    "mcp-http-2025": McpHttp2025,
    "mcp-stdio": McpStdio,
    "mcp-stdio-2025": McpStdio2025,
}
OpenInterface = Callable[[str], Interface]


@contextmanager
def spawn_server(queue: Queue, *options: str) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """Run ``shampoo serve`` in a subprocess. Yields the process and its URL."""
    argv = [*PROGRAM, "serve", "--json", "--port", "0", *options]
    with subprocess.Popen(argv, env=Cli(queue).environment(), stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            yield process, json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()


def encode_mcp_call(version: str, tool: str, arguments: str = "{}", **options: Any) -> bytes:
    """Build a JSON-RPC ``tools/call`` request."""
    meta = {f"shampoo/{name}": value for name, value in options.items()}
    if version == MCP_2026:
        meta |= {"io.modelcontextprotocol/protocolVersion": version, "io.modelcontextprotocol/clientCapabilities": {}}
    params = f'{{"name":{json.dumps(tool)},"arguments":{arguments},"_meta":{json.dumps(meta)}}}'
    return f'{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}'.encode()


def normalize(value: Any, label_of: Callable[[str], str]) -> str:
    """Serialize a value for comparison across profiles: label its UUIDs and mask generated request IDs."""
    text = _GENERATED_REQUEST_ID.sub("generated", json.dumps(value, sort_keys=True))
    return UUID.sub(lambda match: label_of(match[0]), text)


def iter_stored(queue: Queue, *ignored: str) -> Iterator[tuple[str, Any]]:
    """Yield each hash field, member, event or string of a profile, with its unprefixed key."""
    for full_key, (kind, content) in queue.contents().items():
        key = full_key.partition("}:")[2]
        if key in ignored or key.partition(":")[0] in ignored:
            continue
        entries = content.items() if kind == "hash" else [content] if kind == "string" else content
        yield from ((key, entry) for entry in entries)


def capture_outcome(call: Callable[[], Any]) -> Outcome:
    """Make a call with the Python client, and return its result or error."""
    try:
        result = call()
    except CallError as error:
        return Outcome(error.code, error.message)
    return Outcome("ok", "", dict(result), result.meta.fence, result.meta.replayed)


def _parse_error(body: Any, status: int | None = None) -> Outcome:
    code, message = body["error"]["code"], body["error"]["message"]
    assert body == {"error": {"code": code, "message": message}}
    error_type = (ERRORS_BY_CODE | REQUEST_ERRORS)[code]
    assert status in (None, error_type.http_status)
    assert message.startswith(error_type.base_message)
    return Outcome(code, message)


def _parse_mcp(response: Any) -> Outcome:
    if "error" in response:
        assert response["error"]["code"] == -32602, response
        return Outcome("unknown_tool", response["error"]["message"])
    result = response["result"]
    (block,) = result["content"]
    content, meta = json.loads(block["text"]), result.get("_meta", {})
    if result.get("isError"):
        assert "structuredContent" not in result
        return _parse_error(content)
    assert content == result["structuredContent"]
    return Outcome("ok", "", content, meta.get("shampoo/fence"), meta.get("shampoo/replayed", False))
