"""The extension tools: schemas, results and errors."""

import copy
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import jsonschema  # type: ignore[import-untyped]
import pytest

from shampoo_queue import contract
from shampoo_queue.contract import EXTENSIONS, Progress, argument_schema, errors, result_schema
from shampoo_queue.contract.errors import (
    InvalidArgument,
    JobNotFound,
    LeaseExpired,
)
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.queries.records import STATUSES
from shampoo_queue.operations.tools import call_tool
from shampoo_queue.storage.codec import format_timestamp
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import add_principals, create_sample_jobs


def call(queue: Queue, client_id: str, tool: str, arguments: Any = None, **options: Any) -> Any:
    arguments = {} if arguments is None else arguments
    return queue.shampoo.execute(call_tool(Caller(client_id), tool, arguments, **options))


def closed_schema(tool: contract.Tool) -> dict[str, Any]:
    """Return a result schema that also rejects undocumented fields."""
    schema = copy.deepcopy(result_schema(tool))
    for record in (schema, *schema.get("$defs", {}).values()):
        record["additionalProperties"] = False
    return schema


@pytest.mark.parametrize("tool", EXTENSIONS, ids=lambda tool: tool.name)
def test_examples_match_the_schemas(tool: contract.Tool) -> None:
    for schema, example in (
        (argument_schema(tool), tool.example),
        (closed_schema(tool), tool.example_result),
    ):
        jsonschema.Draft202012Validator.check_schema(schema)
        assert schema["type"] == "object" and schema["additionalProperties"] is False
        jsonschema.validate(dict(example), schema)
    assert "additionalProperties" not in result_schema(tool)  # a later version may add fields
    assert "title" not in str(argument_schema(tool)) and "default" not in argument_schema(tool)
    contract.validate_arguments(tool, tool.example)
    tool.result.model_validate(tool.example_result)


@pytest.mark.costly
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
    schemas = {tool.name: closed_schema(tool) for tool in EXTENSIONS}
    for name, result in results:
        jsonschema.Draft202012Validator(schemas[name]).validate(dict(result))
        contract.BY_NAME[name].result.model_validate(result)
    assert renewed == {"job_id": claimed["job_id"], "lease_until": format_timestamp(clock.now + 60_000)}


def test_job_renew_keeps_the_length_of_the_lease(queue: Queue, clock: Clock) -> None:
    job = {"job_id": queue.principal("boss", "a", conductor=True).job_create(kind="k", project="a").job_id}
    agent = queue.principal("agent", "a")

    def renew_later(**arguments: int) -> float:
        clock.advance(5)
        lease_until = agent.call("job_renew", job | arguments)["lease_until"]
        return round(datetime.fromisoformat(lease_until).timestamp() - clock.now / 1000)

    first = agent.job_claim(lease_seconds=3_600)
    assert [renew_later(), renew_later(), renew_later(lease_seconds=10), renew_later()] == [3_600, 3_600, 10, 10]
    agent.release(first)
    agent.job_claim(lease_seconds=30)
    assert renew_later() == 30


def test_message_alone_keeps_the_fraction_of_the_same_attempt(queue: Queue) -> None:
    job_id = queue.principal("boss", "a", conductor=True).job_create(kind="k", project="a").job_id
    agent = queue.principal("agent", "a")
    claim = agent.job_claim()
    agent.progress(claim, 0.5, "half")
    agent.call("job_renew", {"job_id": job_id, "message": "testing"})
    assert agent.job(job_id).progress == Progress(0.5, "testing")
    agent.release(claim)
    assert agent.job_claim()
    agent.call("job_renew", {"job_id": job_id, "message": "again"})
    assert agent.job(job_id).progress == Progress(0.0, "again")


@pytest.mark.parametrize("wait_seconds", [None, 0.01])
def test_job_get_returns_the_payload_on_request(queue: Queue, wait_seconds: float | None) -> None:
    boss = queue.principal("boss", "a", conductor=True)
    request = {"job_id": boss.job_create(kind="k", project="a", payload="é\n").job_id, "wait_seconds": wait_seconds}
    assert boss.call("job_get", request)["payload"] is None
    assert boss.call("job_get", request | {"payload": True})["payload"] == "é\n"
    with pytest.raises(JobNotFound):
        queue.principal("foreign", "b").call("job_get", request | {"payload": True})


def test_job_renew_checks_a_given_fence(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    queue.create(clients["boss"], project="a")
    claim = clients["a"].job_claim(lease_seconds=10)
    request = {"job_id": claim.job_id}
    with pytest.raises(InvalidArgument, match="differs"):
        call(queue, "a", "job_renew", request | {"fence": 1}, fence=claim.fence)
    for wrong in (True, "7", 10**18):
        with pytest.raises(InvalidArgument):
            call(queue, "a", "job_renew", request, fence=wrong)
    result = call(queue, "a", "job_renew", request, fence=claim.fence, request_id="r")
    assert result["lease_until"] == format_timestamp(clock.now + 10_000) and result.meta.request_id == "r"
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
        ("job_renew", {"job_id": "x", "progress": float("nan")}),
        ("job_get", {"job_id": "x", "wait_seconds": 31}),
        ("job_enqueue", {"kind": "k", "run_at": "2030-01-01T00:00:00"}),
        ("job_enqueue", {"kind": "k", "after": [None]}),
        ("job_enqueue", {"kind": "k", "priority": 101}),
        ("job_enqueue", {"kind": "k", "payload": ["\ud800"]}),
        ("job_finish", {"job_id": "x", "outcome": "completed", "result": ["\ud800"]}),
        ("job_finish", {"job_id": "x", "outcome": "failed", "result": 0}),
        ("job_finish", {"job_id": "x", "outcome": "failed", "delay_seconds": 5}),
        ("job_finish", {"job_id": "x", "outcome": "failed", "error": {"type": "T", "message": "", "xxx": 1}}),
        ("quorum_open", {"project": "*"}),
        ("quorum_open", {"project": "a", "participants": "xxx"}),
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


@pytest.mark.costly
def test_executor_needs_only_arguments(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    boss, agent = clients["boss"], clients["a"]
    lane_id = boss.lane_create(quorum_id=boss.quorum_open("a").quorum_id, branch="fix").lane_id
    new = {"kind": "k", "lane_id": lane_id, "payload": [1], "unique_key": "u", "run_at": format_timestamp(clock.now)}
    job = {"job_id": boss.call("job_enqueue", new)["job_id"]}
    assert boss.call("job_enqueue", new) == job | {"state": "queued", "duplicate": True}
    assert agent.job_claim().payload == "[1]"
    stale = job | {"fence": agent.call("job_get", job)["fence"]}
    agent.call("job_finish", stale | {"outcome": "released", "error": {"type": "Busy", "message": "later"}})
    agent.job_claim()
    for tool, extra in (("job_renew", {}), ("job_defer", {}), ("job_finish", {"outcome": "failed"})):
        with pytest.raises(LeaseExpired):
            agent.call(tool, stale | extra)
        with pytest.raises(errors.JobNotClaimed):
            clients["all"].call(tool, job | extra)

    agent.call("job_renew", job | {"progress": 0.5, "message": "half"})
    info = agent.call("job_get", job | {"wait_seconds": 0.01})
    assert (info["lane"]["branch"], info["errors"][0]["type"]) == ("fix", "Busy")
    assert info["progress"] == {"fraction": 0.5, "message": "half"}
    jsonschema.validate(info, closed_schema(contract.BY_NAME["job_get"]))
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(boss.call, "job_get", job | {"wait_seconds": 30})
        agent.call("job_finish", job | {"outcome": "completed", "fence": info["fence"], "result": {"ok": True}})
        assert waiting.result()["result"] == '{"ok":true}'


def test_every_write_is_applied_once_per_request_id(queue: Queue, clock: Clock) -> None:
    boss, tested = add_principals(queue)["boss"], set()

    def call_twice(tool: str, **arguments: Any) -> Any:
        first, events = boss.call(tool, arguments, request_id=tool), queue.events()
        clock.advance(1)
        again = boss.call(tool, arguments, request_id=tool, holder="restarted")
        assert again == first and again.meta.replayed and queue.events() == events
        with pytest.raises(errors.RequestIdReused):
            boss.call("job_claim", request_id=tool)
        jsonschema.validate(first, closed_schema(contract.BY_NAME[tool]))
        tested.add(tool)
        return first

    quorum_id = call_twice("quorum_open", project="a", participants=["a", "a"])["quorum_id"]
    call_twice("quorum_set_participant", quorum_id=quorum_id, principal="a", participant=False)
    call_twice("lane_note", lane_id=boss.lane_create(quorum_id=quorum_id).lane_id, text="x")
    call_twice("quorum_close", quorum_id=quorum_id)
    job_id = call_twice("job_enqueue", kind="k", project="a")["job_id"]
    call_twice("job_save", job_id=job_id, fence=boss.job_claim().fence, name="n", value=1)
    call_twice("job_send", job_id=job_id, name="n", value=1)
    call_twice("job_renew", job_id=job_id)
    call_twice("job_defer", job_id=job_id)
    assert boss.job_claim().attempts == 1
    call_twice("job_finish", job_id=job_id, outcome="released", delay_seconds=3_600)
    assert boss.job(job_id).status == "retrying"
    call_twice("job_cancel", job_id=job_id)
    call_twice("job_retry", job_id=job_id)
    call_twice("batch_close", batch_id=call_twice("batch_create", name="b", project="a")["batch_id"])
    assert tested == {tool.name for tool in EXTENSIONS if tool.writes}


def test_only_a_live_lease_opens_a_lane_to_a_non_participant(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    boss, agent = clients["boss"], clients["a"]
    quorum_id = boss.quorum_open("a").quorum_id
    lane_id = boss.lane_create(quorum_id=quorum_id, repo="r").lane_id
    boss.create_many([{"kind": "k", "lane_id": lane_id}] * 100)
    job_id = boss.enqueue(kind="last", lane_id=lane_id).job_id
    agent.job_claim(kind="last", lease_seconds=1)
    lane = agent.call("lane_get", {"lane_id": lane_id})
    jsonschema.validate(lane, closed_schema(contract.BY_NAME["lane_get"]))
    assert (lane["repo"], lane["jobs"]["queued"], lane["jobs"]["claimed"]) == ("r", 100, 1)
    assert clients["all"].job(job_id).lane is None
    assert not any(queue.principal("foreign", "b", conductor=True).lane(lane_id).jobs.values())

    clock.advance(1)
    assert agent.job(job_id).lane is None
    with pytest.raises(errors.UnknownLane):
        agent.lane(lane_id)
    with pytest.raises(LeaseExpired):
        agent.call("job_renew", {"job_id": job_id})
    boss.quorum_set_participant(quorum_id, "a")
    assert agent.lane(lane_id).jobs["expired"] == 1


def test_quorums_and_retries_need_a_conductor_with_an_explicit_grant(queue: Queue) -> None:
    clients = add_principals(queue)
    star, foreign = queue.principal("wide", "*", conductor=True), queue.principal("foreign", "b", conductor=True)
    quorum_id = clients["boss"].quorum_open("a").quorum_id
    (job_id,) = queue.create(clients["boss"], project="a")
    before = queue.contents()
    for client in (clients["a"], star):
        for method, argument in ((client.quorum_open, "a"), (client.quorum_close, quorum_id), (client.retry, job_id)):
            with pytest.raises(errors.Denied):
                method(argument)
    for hidden in (quorum_id, str(uuid.uuid4()), "malformed"):
        with pytest.raises(errors.UnknownQuorum, match=f"^{errors.UnknownQuorum()}$"):
            foreign.quorum_set_participant(hidden, "foreign")
    assert queue.contents() == before
