"""The extension tools: schemas, results and errors."""

from __future__ import annotations

import typing
from typing import Any

import jsonschema  # type: ignore[import-untyped]
import pytest

from shampoo_queue import contract
from shampoo_queue.contract import EXTENSIONS, argument_schema, result_schema, states
from shampoo_queue.contract.errors import (
    InvalidArgument,
    LeaseExpired,
    UnknownTool,
)
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.explain import JOB_REASONS
from shampoo_queue.operations.queries import STATUSES
from shampoo_queue.operations.tools import call_tool
from shampoo_queue.storage.codec import format_timestamp
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import add_principals, create_sample_jobs


def call(queue: Queue, client_id: str, tool: str, arguments: Any = None, **options: Any) -> Any:
    arguments = {} if arguments is None else arguments
    return queue.shampoo.execute(call_tool(Caller(client_id), tool, arguments, extensions=True, **options))


def test_extensions_are_separate_from_the_nine_tools() -> None:
    names = [tool.name for tool in EXTENSIONS]
    assert names == ["job_renew", "job_get", "job_list", "job_history", "queue_status", "job_explain"]
    assert not set(names) & {tool.name for tool in contract.TOOLS}
    assert [tool.name for tool in EXTENSIONS if tool.writes] == ["job_renew"]
    for tool in EXTENSIONS:
        assert tool.access in ("Read · Basic", "Write · Advanced") and not tool.events


def test_schema_lists_every_explain_reason() -> None:
    assert set(typing.get_args(states.ExplainReason)) == set(JOB_REASONS)


@pytest.mark.parametrize("tool", EXTENSIONS, ids=lambda tool: tool.name)
def test_examples_match_the_schemas(tool: contract.Tool) -> None:
    for schema, example in (
        (argument_schema(tool), tool.example),
        (result_schema(tool), tool.example_result),
    ):
        jsonschema.Draft202012Validator.check_schema(schema)
        assert schema["type"] == "object" and schema["additionalProperties"] is False
        jsonschema.validate(dict(example), schema)
    assert "title" not in str(argument_schema(tool)) and "default" not in argument_schema(tool)
    contract.validate_arguments(tool, tool.example)
    tool.result.model_validate(tool.example_result)


def test_results_match_the_schemas(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    jobs = call(queue, "star", "job_list", {"limit": 100})["jobs"]
    assert {job["status"] for job in jobs} == set(STATUSES) - {"damaged"}
    claimed = next(job for job in jobs if job["status"] == "claimed")
    calls = [("job_list", {"limit": 3}), ("job_list", {"status": "expired", "project": ""}), ("queue_status", {})]
    calls += [(tool, {"job_id": job["job_id"]}) for job in jobs for tool in ("job_get", "job_history", "job_explain")]
    renewed = call(
        queue, claimed["owner"], "job_renew", {"job_id": claimed["job_id"], "lease_seconds": 60}, fence=claimed["fence"]
    )
    results = [(tool, call(queue, "star", tool, arguments)) for tool, arguments in calls] + [("job_renew", renewed)]
    schemas = {tool.name: result_schema(tool) for tool in EXTENSIONS}
    for name, result in results:
        jsonschema.Draft202012Validator(schemas[name]).validate(dict(result))
        contract.BY_NAME[name].result.model_validate(result)
    assert renewed == {"job_id": claimed["job_id"], "lease_until": format_timestamp(clock.now + 60_000)}


def test_job_renew_needs_the_current_fence(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    queue.create(clients["boss"], project="a")
    claim = clients["a"].job_claim(lease_seconds=10)
    request = {"job_id": claim.job_id}
    with pytest.raises(InvalidArgument, match="fence"):
        call(queue, "a", "job_renew", request)
    for wrong in (True, "7", 10**18):
        with pytest.raises(InvalidArgument):
            call(queue, "a", "job_renew", request, fence=wrong)
    result = call(queue, "a", "job_renew", request, fence=claim.fence, request_id="r")
    assert result["lease_until"] == format_timestamp(clock.now + 300_000) and result.meta.request_id == "r"
    with pytest.raises(LeaseExpired):
        call(queue, "a", "job_renew", request, fence=1)


@pytest.mark.parametrize(
    ("tool", "arguments"),
    [
        ("job_get", {}),
        ("job_get", {"job_id": 3}),
        ("job_get", {"job_id": None}),
        ("job_get", {"job_id": "x", "more": 1}),
        ("job_get", []),
        ("job_list", {"limit": True}),
        ("job_list", {"limit": "3"}),
        ("job_list", {"status": "open"}),
        ("job_list", {"kind": ""}),
        ("job_list", {"cursor": "x"}),
        ("job_list", {"owner": "\ud800"}),
        ("job_list", {"project": "x" * 200}),
        ("job_history", {"job_id": "x", "cursor": 3}),
        ("queue_status", {"kind": "k"}),
        ("job_explain", {"job_id": "\ud800"}),
        ("job_renew", {"job_id": "x", "lease_seconds": 0}),
        ("job_renew", {"job_id": "x", "lease_seconds": 3_601}),
    ],
    ids=str,
)
def test_invalid_arguments_are_rejected_without_being_echoed(queue: Queue, tool: str, arguments: Any) -> None:
    queue.principal("a", "a")
    with pytest.raises(InvalidArgument) as error:
        call(queue, "a", tool, arguments, fence=1)
    assert "xxx" not in error.value.message


def test_null_optional_arguments_count_as_omitted(queue: Queue) -> None:
    queue.create(add_principals(queue)["boss"], 2, project="a")
    nulls = dict.fromkeys(argument_schema(contract.BY_NAME["job_list"])["properties"])
    assert call(queue, "a", "job_list", nulls)["jobs"] == call(queue, "a", "job_list")["jobs"] != []


def test_extensions_are_unknown_unless_enabled() -> None:
    with pytest.raises(UnknownTool):
        next(call_tool(Caller("a"), "job_list", {}))
