"""The tool definitions, schemas and client methods match the table in `specification`."""

import inspect
import json
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator  # type: ignore[import-untyped]

from shampoo_queue import AsyncClient, Client, contract
from shampoo_queue.contract import BY_NAME, TOOLS, argument_schema, result_schema, validate_arguments
from shampoo_queue.contract.errors import ERRORS_BY_CODE
from shampoo_queue.contract.tools import EXTENSIONS
from tests.contract.argument_cases import REQUIRED, TABLE
from tests.contract.helpers import MISSING, PROJECT, quorum_with, rejected, single_backend
from tests.contract.specification import LANE_KEYS, SPECIFICATION
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue

HERE = Path(__file__).parent

each_tool = pytest.mark.parametrize("tool", TOOLS, ids=lambda tool: tool.name)


def schema_errors(schema: dict[str, Any], value: Any) -> list[str]:
    return [error.message for error in Draft202012Validator(schema).iter_errors(value)]


def test_tools_match_the_specification() -> None:
    assert len(TOOLS) == 9
    assert [tool.name for tool in TOOLS] == list(SPECIFICATION)
    assert [tool.access for tool in TOOLS] == [specified.access for specified in SPECIFICATION.values()]
    conductors = {tool.name for tool in TOOLS if tool.conductor_only}
    assert conductors == {"job_create", "lane_create", "lane_merge", "lane_set_state"}
    assert {tool.name for tool in TOOLS if not tool.writes} == {"lane_list"}


@each_tool
def test_arguments_match_the_specification(tool: contract.Tool) -> None:
    specified = SPECIFICATION[tool.name]
    assert set(tool.required) == specified.required
    assert set(tool.optional) == specified.optional


@each_tool
def test_result_keys_match_the_specification(tool: contract.Tool) -> None:
    assert set(tool.result_keys) == SPECIFICATION[tool.name].result_keys


def test_lane_keys_match_the_specification() -> None:
    assert set(contract.LaneEntry.model_fields) == LANE_KEYS


@each_tool
def test_error_strings_match_the_specification(tool: contract.Tool) -> None:
    messages = {code: ERRORS_BY_CODE[code].base_message for code in tool.error_codes}
    assert messages.items() >= SPECIFICATION[tool.name].errors.items()


@each_tool
def test_examples_match_the_specification(tool: contract.Tool) -> None:
    specified = SPECIFICATION[tool.name]
    result = specified.example_result
    assert tool.example == specified.example
    if tool.name == "lane_list":
        assert tool.example_result["count"] == result["count"]
        assert tool.example_result["lanes"][0].items() >= result["lanes"][0].items()
    else:
        assert tool.example_result == result


@each_tool
def test_examples_are_valid(tool: contract.Tool) -> None:
    assert validate_arguments(tool, tool.example).provided() == tool.example
    assert schema_errors(argument_schema(tool), dict(tool.example)) == []
    assert schema_errors(result_schema(tool), dict(tool.example_result)) == []
    assert tool.result.model_validate(tool.example_result).model_dump().items() >= tool.example_result.items()


@each_tool
def test_argument_schema_accepts_every_valid_value(tool: contract.Tool) -> None:
    schema = argument_schema(tool)
    for name, text in TABLE[tool.name].items():
        for value in (*text.good(), *([] if name in REQUIRED[tool.name] else [None])):
            assert schema_errors(schema, REQUIRED[tool.name] | {name: value}) == []


@each_tool
def test_argument_schema_rejects_missing_extra_and_mistyped_fields(tool: contract.Tool) -> None:
    schema = argument_schema(tool)
    assert set(schema.get("required", ())) == set(tool.required)
    assert list(schema["properties"]) == list(tool.arguments.model_fields)
    assert schema_errors(schema, {**REQUIRED[tool.name], "more": 1}) != []
    for name in tool.required:
        assert f"{name!r} is a required property" in schema_errors(schema, {})
        assert schema_errors(schema, REQUIRED[tool.name] | {name: None}) != []
    wrong: list[Any] = [[], {}, 1.5, True]
    for name in (*tool.required, *tool.optional):
        for value in wrong:
            assert schema_errors(schema, REQUIRED[tool.name] | {name: value}) != []


@each_tool
def test_result_schema_rejects_missing_extra_and_mistyped_fields(tool: contract.Tool) -> None:
    schema, result = result_schema(tool), dict(tool.example_result)
    assert schema_errors(schema, result | {"more": 1}) != []
    for key, value in result.items():
        assert schema_errors(schema, {name: other for name, other in result.items() if name != key}) != []
        assert schema_errors(schema, result | {key: None}) != []
        assert schema_errors(schema, result | {key: [value]}) != []
    assert schema_errors(schema, {}) != []


def test_schemas_of_empty_claim_and_idempotent_completion() -> None:
    claim, completion = result_schema(BY_NAME["job_claim"]), result_schema(BY_NAME["job_complete"])
    assert schema_errors(claim, {"claimed": False}) == []
    assert schema_errors(claim, {"claimed": True}) != []
    assert schema_errors(claim, {"claimed": False, "job_id": ""}) != []
    assert schema_errors(completion, {"job_id": "", "state": "failed", "idempotent": True}) == []
    assert schema_errors(completion, {"job_id": "", "state": "failed", "idempotent": False}) != []


def test_real_results_match_their_schemas(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    called = set()

    def call(tool: str, **arguments: Any) -> dict[str, Any]:
        result = conductor.call(tool, arguments)
        assert schema_errors(result_schema(BY_NAME[tool]), dict(result)) == []
        assert json.loads(json.dumps(result)) == result
        called.add(tool)
        return result

    call("job_claim")
    call("lane_list")
    lane_id = call("lane_create", quorum_id=quorum_with(queue))["lane_id"]
    job_id = call("job_create", kind="k", lane_id=lane_id)["job_id"]
    call("job_claim")
    call("job_release", job_id=job_id)
    call("job_claim", lease_seconds=1)
    for _ in range(2):
        call("job_complete", job_id=job_id, outcome="completed")
    call("lane_set_state", lane_id=lane_id, state="in_progress")
    call("lane_set_state", lane_id=lane_id, state="done")
    for decision in ("submit", "request-changes", "submit", "approve"):
        call("lane_review", lane_id=lane_id, decision=decision)
    call("lane_merge", lane_id=lane_id, outcome="merged", result_commit="abc")
    assert call("lane_list")["lanes"][0]["review_state"] == "approved"
    assert called == set(SPECIFICATION)


@each_tool
def test_client_signatures_match_the_arguments(tool: contract.Tool) -> None:
    assert (HERE / f"test_{tool.name}.py").is_file()
    for client in (Client, AsyncClient):
        signature = inspect.signature(getattr(client, tool.name))
        call_options = {"self", *({"request_id"} if tool.writes else ())}
        call_options |= {"fence"} if tool.name in ("job_complete", "job_release") else set()
        call_options |= {"delay_seconds"} if tool.name == "job_create" else set()
        named = [parameter for parameter in signature.parameters.values() if parameter.name not in call_options]
        assert call_options <= signature.parameters.keys()
        assert {parameter.name for parameter in named} == set(tool.arguments.model_fields)
        assert all(parameter.kind is parameter.KEYWORD_ONLY for parameter in named)
        assert {parameter.name for parameter in named if parameter.default is parameter.empty} == set(tool.required)
        assert inspect.iscoroutinefunction(getattr(client, tool.name)) == (client is AsyncClient)


def test_clients_have_no_undocumented_tool() -> None:
    prefixes = ("job_", "lane_")
    for client in (Client, AsyncClient):
        assert {name for name in vars(client) if name.startswith(prefixes)} == {*SPECIFICATION, "job_log", "lane_note"}


@single_backend
def test_library_features_are_not_reachable_as_tools(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for name in ("job_wait", "job_expire", "kind_limit", "claim_many", "job_renewal"):
        rejected(queue, "unknown_tool", conductor.call, name, {})
    for tool, more in (
        ("job_create", {"kind": "k", "project": PROJECT, "delay_seconds": 1}),
        ("job_release", {"job_id": MISSING, "delay_seconds": 1}),
        ("job_release", {"job_id": MISSING, "reason": "why"}),
        ("job_complete", {"job_id": MISSING, "outcome": "failed", "reason": "why"}),
    ):
        rejected(queue, "invalid_argument", conductor.call, tool, more)


def test_limits_match_the_contract() -> None:
    assert {name: limit.value for name, limit in contract.LIMITS.items()}.items() >= {
        "kind": 64,
        "project": 128,
        "link": 128,
        "git_location": 512,
        "request_id": 128,
        "result_ref": 2_048,
        "payload": 1_048_576,
        "lease_min": 1,
        "lease_default": 300,
        "lease_max": 3_600,
        "list_default": 50,
        "list_max": 100,
        "attempts": 5,
        "grants": 100_000,
        "participants": 1_000,
        "history_page": 1_000,
        "replay_library": 60_000,
        "replay_caller": 600_000,
        "reason": 512,
        "delay": 31_536_000,
        "limited_kinds": 50,
        "claim_kinds": 1_000,
        "expiries": 2,
        "wait_poll": 8_000,
        "priority": 100,
        "group": 300,
        "group_limit": 100_000,
        "chunk_jobs": 100,
        "chunk_bytes": 1_048_576,
    }.items()


def test_every_argument_is_described() -> None:
    for tool in contract.BY_NAME.values():
        for name, schema in argument_schema(tool).get("properties", {}).items():
            assert schema.get("description"), (tool.name, name)


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_cancel_and_retry_list_only_the_keys_that_they_return(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    batch_id = client.batch_create("cannot complete", project="p").batch_id
    job_id = client.enqueue(kind="k", batch_id=batch_id).job_id
    client.batch_cancel(batch_id)
    client.retry(job_id)
    client.enqueue(kind="k", project="p", after=[job_id])
    for name in ("job_cancel", "job_retry"):
        (tool,) = (tool for tool in EXTENSIONS if tool.name == name)
        call = ("call", name, "--as", "c", "--job-id", job_id)
        assert tuple(Cli(queue).done(*call)) == tool.result_keys
        assert Cli(queue).run(*call).status == 1
