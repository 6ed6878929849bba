"""The tools as the official MCP client sees them."""

import asyncio
from typing import Any

import jsonschema  # type: ignore[import-untyped]
import pytest
from mcp.client import Client
from mcp.client.stdio import StdioServerParameters, stdio_client
from mcp.shared.exceptions import MCPError

from shampoo_queue import contract
from shampoo_queue.server.mcp.tools import create_server
from tests.server.helpers import (
    revoke,
)
from tests.server.mcp.helpers import connect, parse
from tests.support.cli import PROGRAM, Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

pytestmark = pytest.mark.anyio


async def call(client: Client, tool: str, arguments: dict[str, Any], **options: Any) -> tuple[Any, dict[str, Any]]:
    """Return a call's result or error document, and its ``_meta``."""
    meta: Any = {f"shampoo/{name}": value for name, value in options.items()}
    result = await client.call_tool(tool, arguments, meta=meta)
    return parse(result), result.meta or {}


async def test_tool_list_has_strict_schemas_and_hints(server: RunningServer, worker: str) -> None:
    async with connect(server, worker) as client:
        tools = (await client.list_tools()).tools
    for tool, spec in zip(tools, contract.TOOLS, strict=True):
        assert tool.name == spec.name
        assert tool.input_schema["additionalProperties"] is False
        assert set(tool.input_schema["properties"]) == {*spec.required, *spec.optional}
        for schema in (tool.input_schema, tool.output_schema or {}):
            assert schema["type"] == "object"
            jsonschema.Draft202012Validator.check_schema(schema)
        assert tool.annotations and tool.description
        assert tool.annotations.read_only_hint == (tool.name == "lane_list")
        assert tool.annotations.destructive_hint == (tool.name in {"job_complete", "lane_merge", "lane_set_state"})
        assert tool.annotations.idempotent_hint == (tool.name in {"job_complete", "lane_list"})
        assert tool.annotations.open_world_hint is False
        for text in (spec.summary, spec.boundaries, spec.lifecycle, *spec.error_codes):
            assert text in tool.description


@pytest.mark.costly
async def test_output_schemas_admit_results_and_errors(queue: Queue, worker: str) -> None:
    with RunningServer(queue.engine.url, extensions=True) as server:
        async with connect(server, worker) as client:
            schemas = {tool.name: tool.output_schema or {} for tool in (await client.list_tools()).tools}
            errors = {name: (await call(client, name, {"unknown": 1}))[0] for name in schemas}
    for name, tool in contract.BY_NAME.items():
        assert errors[name]["error"]["code"] == "invalid_argument"
        validator = jsonschema.Draft202012Validator(schemas[name])
        validator.validate(errors[name])
        validator.validate(dict(tool.example_result))
        assert not any(map(validator.is_valid, [{}, {"error": {}}]))
        if name != "job_claim":  # it has two forms, and so has never had fields at the root
            assert set(tool.example_result) <= set(schemas[name].get("properties", ()))


@pytest.mark.costly
async def test_catalogue_examples_match_their_output_schemas(
    server: RunningServer, queue: Queue, conductor: str
) -> None:
    queue.shampoo.registry.grant("boss", "shared-ops")
    queue.principal("worker-1", "shared-ops")
    quorum_id = queue.shampoo.registry.quorum_open("shared-ops")

    async def run_example(name: str, **overrides: Any) -> Any:
        tool = contract.BY_NAME[name]
        result, _ = await call(client, name, {**tool.example, **overrides})
        jsonschema.validate(result, contract.result_schema(tool))
        assert set(result) == set(tool.example_result)
        return result

    async with connect(server, conductor) as client:
        job_id = (await run_example("job_create"))["job_id"]
        for name in ("job_release", "job_complete"):
            await run_example("job_claim")
            await run_example(name, job_id=job_id)
        lane_id = (await run_example("lane_create", quorum_id=quorum_id))["lane_id"]
        await run_example("lane_list", quorum_id=quorum_id)
        await run_example("lane_set_state", lane_id=lane_id)
        await run_example("lane_set_state", lane_id=lane_id, state="done")
        await run_example("lane_review", lane_id=lane_id, decision="submit")
        await run_example("lane_review", lane_id=lane_id)
        await run_example("lane_merge", lane_id=lane_id)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("transport", "mode"),
    [
        ("http", "auto"),
        ("http", "legacy"),
        ("bridge", "legacy"),
        pytest.param("stdio", "auto", marks=pytest.mark.integration),
    ],
)
async def test_session_preserves_options_and_payloads(
    server: RunningServer, queue: Queue, conductor: str, transport: str, mode: str
) -> None:
    options = ["--url", server.url] if transport == "bridge" else ["--url", queue.engine.url]
    environment = Cli(queue).environment({"SHAMPOO_TOKEN": conductor, "SHAMPOO_PROFILE": "ignored"})
    process = StdioServerParameters(command=PROGRAM[0], args=[*PROGRAM[1:], "mcp", *options], env=environment)
    session = connect(server, conductor, mode) if transport == "http" else Client(stdio_client(process), mode=mode)
    async with session as client:
        job, meta = await call(client, "job_create", {"kind": "k"}, request_id="r", holder="agent 4")
        assert "shampoo/replayed" not in meta
        assert queue.shampoo.history(job["job_id"])[0]["holder"] == "agent 4"
        retry, meta = await call(client, "job_create", {"kind": "k"}, request_id="r", holder="agent 4")
        assert (retry, meta["shampoo/replayed"]) == (job, True)
        reused, meta = await call(client, "job_claim", {}, request_id="r")
        assert (reused["error"]["code"], meta["shampoo/request_id"]) == ("request_id_reused", "r")

        _, meta = await call(client, "job_claim", {})
        assert meta["shampoo/attempt"] == 1
        completion = {"job_id": job["job_id"], "outcome": "completed"}
        stale, _ = await call(client, "job_complete", completion, fence=meta["shampoo/fence"] - 1)
        assert stale == {"error": {"code": "lease_expired", "message": "lease expired"}}
        completed, _ = await call(client, "job_complete", completion, fence=meta["shampoo/fence"])
        assert completed["state"] == "completed"

        # Without a fence, a call acts on the principal's current claim, even if this session made an earlier one.
        job, _ = await call(client, "job_create", {"kind": "k"})
        await call(client, "job_claim", {})
        other = queue.shampoo.client(queue.shampoo.ops.job(job["job_id"]).owner or "")
        other.job_release(job_id=job["job_id"])
        assert other.job_claim()
        completed, _ = await call(client, "job_complete", {"job_id": job["job_id"], "outcome": "completed"})
        assert completed["state"] == "completed"

        payloads = ["null", '{"a":1}', "[1,2]", "\0\x7f\n\r\t", "😀 שלום \u2028", " padded ", "\\ud800"]
        jobs = [{"kind": str(index), "payload": payload} for index, payload in enumerate(payloads)]
        await asyncio.gather(*(call(client, "job_create", job) for job in jobs))
        claims = await asyncio.gather(*(call(client, "job_claim", {"kind": job["kind"]}) for job in jobs))
        assert [claim["payload"] for claim, _ in claims] == payloads
        assert parse(await client.call_tool("job_claim")) == {"claimed": False}

        if transport != "http":  # HTTP responds with 401 instead; see test_endpoint.py
            revoke(queue, conductor)
            assert parse(await client.call_tool("job_claim"))["error"]["code"] == "unauthenticated"


async def test_unknown_tool_is_a_protocol_error(server: RunningServer, worker: str) -> None:
    async with connect(server, worker) as client:
        for name in ("job_steal", "job_get", "JOB_CLAIM", "", "x" * 500):
            with pytest.raises(MCPError, match="unknown tool") as caught:
                await client.call_tool(name, {})
            assert caught.value.error.code == -32602
            assert len(caught.value.error.message) < 120
            assert ("--with-extensions" in caught.value.error.message) == (name == "job_get")


@pytest.mark.parametrize("tools", [contract.TOOLS, contract.ALL_TOOLS], ids=["nine", "all"])
def test_instructions_match_the_listed_tools(tools: tuple[contract.Tool, ...]) -> None:
    mentioned = {name for name in contract.BY_NAME if name in str(create_server(tools).instructions)}
    assert mentioned <= {tool.name for tool in tools}
    assert ("job_renew" in mentioned) == (tools == contract.ALL_TOOLS)


@pytest.mark.parametrize("tools", [contract.TOOLS, contract.ALL_TOOLS], ids=["nine", "all"])
def test_instructions_keep_an_agent_to_its_own_jobs(tools: tuple[contract.Tool, ...]) -> None:
    instructions = str(create_server(tools).instructions)
    assert "Always pass a kind" in instructions
    if tools == contract.ALL_TOOLS:
        assert "job_list" in instructions and "never take over" in instructions


@pytest.mark.parametrize("extensions", [False, True])
async def test_texts_survive_a_client_that_cuts_them_off(queue: Queue, conductor: str, extensions: bool) -> None:
    with RunningServer(queue.engine.url, extensions=extensions) as server:
        async with connect(server, conductor) as client:
            texts = {tool.name: str(tool.description) for tool in (await client.list_tools()).tools}
    texts["instructions"] = str(create_server(contract.ALL_TOOLS if extensions else contract.TOOLS).instructions)
    assert max(len(text.encode()) for text in texts.values()) <= 2048
    for name in ("instructions", "job_claim"):
        assert all(word in texts[name] for word in ("job_load", "waiting_for", "refusal")) == extensions


@pytest.mark.costly
async def test_agent_that_follows_the_instructions_resumes_and_sees_a_refusal(queue: Queue, conductor: str) -> None:
    boss = queue.shampoo.client("boss")
    queue.create(boss)
    with RunningServer(queue.engine.url, extensions=True) as server:
        async with connect(server, conductor) as client:

            async def call(tool: str, **arguments: Any) -> Any:
                result = await client.call_tool(tool, arguments)
                assert not result.is_error, result
                return parse(result)

            job = await call("job_get", job_id=(await call("job_claim"))["job_id"])
            claim = {"job_id": job["job_id"], "fence": job["fence"]}
            await call("job_save", **claim, name="question", value="Refund 40?")
            await call("job_defer", **claim, waiting_for="approval")
            assert not (await call("job_claim"))["claimed"]
            boss.send(job["job_id"], "approval", False)
            await call("job_claim")

            (forgotten,) = (await call("job_list", status="claimed"))["jobs"]
            job = await call("job_get", job_id=forgotten["job_id"], payload=True)
            assert (job["values"], job["messages"], job["attempts"]) == (["question"], ["approval"], 1)
            stored = await call("job_load", job_id=job["job_id"], fence=job["fence"])
            assert (stored["values"], stored["messages"]) == ({"question": "Refund 40?"}, {"approval": False})


@pytest.mark.costly
async def test_extension_tools_work_when_enabled(queue: Queue, conductor: str) -> None:
    (job_id,) = queue.create(queue.shampoo.client("boss"))
    with RunningServer(queue.engine.url, extensions=True) as server:
        async with connect(server, conductor) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            _, meta = await call(client, "job_claim", {})
            for name, extra in (("job_renew", {"lease_seconds": 60}), ("job_get", {})):
                result, _ = await call(client, name, {"job_id": job_id, **extra}, fence=meta["shampoo/fence"])
                jsonschema.validate(result, tools[name].output_schema)
