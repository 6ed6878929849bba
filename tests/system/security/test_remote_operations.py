"""A token holder who writes requests to ``/v1/client`` by hand gains nothing and breaks nothing."""

import inspect
import json
import re
from collections.abc import Iterator
from itertools import count, permutations
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue.contract import BY_NAME, argument_schema
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.calls.remote import OPERATIONS
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.reports.stats import read_info
from shampoo_queue.util.shortening import shorten_traceback
from tests.contract.helpers import MISSING
from tests.server.helpers import issue_token, revoke
from tests.support.audit import TEMPORARY_FAMILIES
from tests.support.http_server import Response, RunningServer
from tests.support.interfaces import iter_stored
from tests.support.queue import Queue
from tests.support.retention import prune_jobs

READS = {
    "value.load.v1",
    "log.watch.v1",
    "batches.get.v1",
    "batches.list.v1",
    "batches.results.v1",
    "batches.watch.v1",
    "job.get.v1",
    "lane.get.v1",
    "job.watch.v1",
    "queue.has_due_jobs.v1",
    "queue.unserved.v1",
    "grant.list.v1",
    "grant.find.v1",
    "schedule.list.v1",
}
HOSTILE_VALUES: list[Any] = [None, True, -1, 10**30, 1e300, "", "\ud800", "a\t\n\0 ;,", "x" * 5000, [[]], {"\ud800": 1}]

# Arguments that may be too long without an error. docs/reference/http.md says what becomes of them.
SHORTENED = re.compile(
    r"""
    ((job | batch | lane | quorum)_id | after\[] | after_any\[])$   # matches no record
    | ^lane_(list | set_state)\.(project | state)$                 # matches no project or state
    | (reason | message | error\.type | error\.detail)$             # is truncated
    | waiter$                                                       # is hashed
    | (v1 | claim | claims\[] | reports\[]\[])\.<key>$              # is ignored
    | ^(worker\.heartbeat | queue\.has_due_jobs).*\[]$              # names no kind or project
    """,
    re.VERBOSE,
)

_numbers = count(1)


def build_requests(
    job_id: str = MISSING, fence: Any = 1, lane_id: str = MISSING, project: str = "p", batch_id: str = MISSING
) -> dict[str, Any]:
    """Return valid arguments for every operation."""
    claim = {"claimed": True, "job_id": job_id, "meta": {"fence": fence, "lease_seconds": 60}}
    error = {"type": "E", "message": "m", "detail": "d", "status": 500}
    completed = {
        "claim": claim,
        "outcome": "completed",
        "result_ref": "r",
        "result_json": "1",
        "group_delay_seconds": 0,
    }
    released = {"claim": claim, "outcome": "released", "reason": "r", "delay_seconds": 0, "error": error}
    deferred = {"claim": claim, "outcome": "deferred", "group": "g", "group_limit": 9}
    job = {"kind": "k", "project": project, "payload": "x"}
    options = {"priority": 1, "after": [job_id], "run_at": "2020-01-01T00:00:00Z", "unique_key": "u"}
    schedule = {**job, "cron": "0 0 1 1 *", "timezone": "UTC", "priority": 1}
    grouped_claim = claim | {"meta": {"fence": fence, "project": project, "group": "g"}}
    stopped = {"claim": grouped_claim, "outcome": "stopped"}
    kinds = {"count": 1, "kinds": ["k", "l"], "lease_seconds": [60, 60]}
    slots = {"free": [1, 1], "pooled": 1, "pool_free": 1, "ahead": [1, 1]}
    spec = kinds | slots | {"projects": [project], "suspect_delay": 1, "max_attempts": {"k": 2}}
    call_options = {"request_id": None, "fence": fence, "holder": "h"}
    return {
        "schedule.set.v1": {"name": "s", "arguments": schedule},
        "tool.call.v1": {"name": "job_renew", "arguments": {"job_id": job_id}, **call_options},
        "batch.claim.v1": {"count": 1, "kind": "k", "lease_seconds": 60},
        "job.claim.v1": {"demand": kinds, "waiter": "w"},
        "request.close.v1": {"undo_claim": True},
        "job.create.v1": {
            "arguments": job,
            "options": options,
            "request_id": None,
            "id_seed": "",
            "is_extension": True,
            "fill": "",
        },
        "outbox.send.v1": {"jobs": [{"arguments": job | options, "id_seed": "s", "context": "x.a=b"}]},
        "queue.identify.v1": {},
        "batch.create.v1": {"new_jobs": [job | options]},
        "worker.exchange.v1": {
            "outcomes": [stopped, released],
            "demand": spec,
            "waiter": "w",
            "cursor": "1",
        },
        "value.save.v1": {
            "claim": claim,
            "name": "n",
            "text": "1",
            "step": True,
            "names": "[]",
            "restarts_attempts": False,
        },
        "value.load.v1": {"claim": claim},
        "message.receive.v1": {"claim": claim, "name": "n", "timeout_seconds": 60, "token": "t"},
        "message.send.v1": {"job_id": job_id, "name": "n", "text": "1", "last_event": None},
        "job.finish.v1": {"item": completed},
        "batch.finish_and_claim.v1": {"outcomes": [deferred], "count": 1, "kind": "k", "lease_seconds": 60},
        "batch.finish.v1": {"outcomes": [released]},
        "schedule.fire.v1": {"declared": [schedule], "replace": True},
        "job.get.v1": {"job_id": job_id, "payload": False},
        "lane.get.v1": {"lane_id": lane_id, "notes_after": 0},
        "queue.has_due_jobs.v1": {"kinds": ["k"], "projects": [project]},
        "queue.unserved.v1": {},
        "grant.find.v1": {"projects": [project]},
        "grant.list.v1": {},
        "schedule.list.v1": {},
        "schedule.pause.v1": {"name": "s", "project": project, "paused": True},
        "schedule.run.v1": {"name": "s", "project": project, "id_seed": "seed", "tick_ms": 1_000},
        "schedule.remove.v1": {"name": "s", "project": project},
        "worker.remove.v1": {"worker_id": "w"},
        "batch.renew.v1": {"claims": [claim], "lease_seconds": 60},
        "batch.progress.v1": {"reports": [[claim, {"fraction": 0.5, "message": "m"}]]},
        "job.release.v1": {"item": released},
        "worker.heartbeat.v1": {
            "worker_id": "w",
            "kinds": ["k"],
            "concurrency": 1,
            "running": 0,
            "projects": [project],
        },
        "waiter.remove.v1": {"waiter": "other", "interrupt": True},
        "waiter.wait.v1": {"waiter": "w", "timeout": 0.01},
        "log.append.v1": {"claim": claim, "sequence": 1, "text": "x"},
        "log.watch.v1": {"job_id": job_id, "cursor": "0", "timeout": 0.01},
        "batches.get.v1": {"batch_id": batch_id},
        "batches.results.v1": {"batch_id": batch_id, "cursor": 0, "count": 5, "partial": True},
        "batches.fill.v1": {
            "name": "b",
            "project": project,
            "job_id": job_id,
            "fence": fence,
            "step": "",
            "opener": 0,
        },
        "batches.close_filled.v1": {"batch_id": batch_id, "opening": 0, "action": "close"},
        "batches.await.v1": {"job_id": job_id, "fence": fence, "batch_id": batch_id},
        "batches.watch.v1": {"batch_id": batch_id, "timeout": 0.01},
        "batches.list.v1": {"status": "open", "name": "b", "project": project, "limit": 5, "cursor": "9"},
        "batches.load.v1": {"job": job | {"batch_id": batch_id}, "position": 0, "digest": "", "lines": [["x", "d"]]},
        "batches.cancel.v1": {"batch_id": batch_id, "resume": False},
        "job.watch.v1": {"job_id": job_id, "timeout": 0.01},
    }


def post(server: RunningServer, token: str, operation: str, arguments: Any, **envelope: Any) -> Response:
    body = {"request_id": f"~abcdefghijkl.0.{next(_numbers)}", "arguments": arguments, **envelope}
    return server.request("POST", f"/v1/client/{operation}", json.dumps(body).encode(), token=token)


def mutate(value: Any) -> Iterator[Any]:
    """Yield copies of a document in which one part is hostile or missing."""
    yield from HOSTILE_VALUES
    if isinstance(value, dict):
        yield value | {"\ud800": 1}
        for key, part in value.items():
            yield {name: value[name] for name in value if name != key}
            yield from (value | {key: changed} for changed in mutate(part))
    elif isinstance(value, list):
        for n, part in enumerate(value):
            yield from ([*value[:n], changed, *value[n + 1 :]] for changed in mutate(part))


def oversize(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield copies of a document in which one string, list or key is too long, each with the path of that part."""
    if value is None or isinstance(value, str):
        yield path, (value or "") + "1" * 1_100_000
    elif isinstance(value, list):
        yield path, value * max(501, 50_000 // len(json.dumps(value)))  # within the limit on a body's structure
        for n, part in enumerate(value):
            yield from ((where, [*value[:n], long, *value[n + 1 :]]) for where, long in oversize(part, f"{path}[]"))
    elif isinstance(value, dict):
        yield f"{path}.<key>", value | {"x" * 200_000: 1}
        for key, part in value.items():
            yield from ((where, value | {key: long}) for where, long in oversize(part, f"{path}.{key}"))


def list_oversized_bodies(name: str) -> Iterator[tuple[str, Any]]:
    """Oversize each argument of an operation, or of a tool that ``tool.call.v1`` runs."""
    if name in OPERATIONS:
        arguments = build_requests()[name]
        _caller, *parameters = inspect.signature(OPERATIONS[name].function).parameters
        assert arguments.keys() == set(parameters)
        yield from oversize({"arguments": arguments, "principal": "boss", "holder": "h", "trace": "a=b"})
        return
    tool = BY_NAME[name]
    for argument, schema in argument_schema(tool).get("properties", {}).items():
        sample = [MISSING] if schema.get("type") == "array" else ""
        for path, long in oversize(sample, f".{argument}"):
            yield path, {"arguments": {"name": name, "arguments": {**tool.example, argument: long}}}


@pytest.mark.costly
@pytest.mark.parametrize("name", [*OPERATIONS, *BY_NAME])
def test_oversized_argument_never_reaches_redis(server: RunningServer, queue: Queue, name: str) -> None:
    def count_received_bytes() -> int:
        return int(queue.shampoo.execute(read_info("stats"))["total_net_input_bytes"])

    token = issue_token(queue, "boss", conductor=True)
    operation = name if name in OPERATIONS else "tool.call.v1"
    problems = []
    for path, body in list_oversized_bodies(name):
        before = count_received_bytes()
        response = post(server, token, operation, **body)
        if count_received_bytes() - before > 12_000:
            problems.append(f"{path} reached Redis")
        if response.status >= 500 or b'"internal"' in response.body:
            problems.append(f"{path} got no clear answer")
        is_rejected = re.search(rb'"(invalid_\w+|unauthenticated|unknown_tool)"', response.body)
        if not is_rejected and not SHORTENED.search(name + path):
            problems.append(f"{path} was accepted")
    assert not problems, "\n".join(problems)


@pytest.mark.costly
def test_scripts_do_not_cache_long_text(queue: Queue) -> None:
    def read_lua_bytes() -> int:
        return int(queue.shampoo.execute(read_info("memory"))["used_memory_vm_total"])

    caller = queue.principal("w", "p").caller
    before = read_lua_bytes()
    for number in range(1, 200):
        arguments = ClaimSpec.for_kind(1, "k", 30).encode(cursor=str(number) + "0" * 300_000)
        with pytest.raises(InvalidArgument):
            queue.shampoo.execute(caller.run_script("finish_and_claim", *arguments))
    assert read_lua_bytes() - before < 25_000_000


@pytest.mark.parametrize("timezone", ["__init__/x", "Europe/__init__/x", "__init__.py", "Europe", "a/" * 60 + "a"])
def test_odd_time_zone_is_unknown(server: RunningServer, queue: Queue, timezone: str) -> None:
    request = build_requests()["schedule.set.v1"]
    request["arguments"]["timezone"] = timezone
    assert b"unknown time zone" in post(server, issue_token(queue, "boss"), "schedule.set.v1", request).body


@pytest.mark.parametrize("operation", ["job.release.v1", "batch.finish.v1", "worker.exchange.v1", "tool.call.v1"])
def test_huge_traceback_is_cut_before_its_frames_are_read(server: RunningServer, queue: Queue, operation: str) -> None:
    token = issue_token(queue, "boss", conductor=True)
    client = queue.shampoo.client("boss")
    client.job_create(kind="own", project="p")
    claim = client.job_claim()
    requests = build_requests(claim.job_id, claim.fence)
    error = requests["job.release.v1"]["item"]["error"]  # all the requests share it
    error["detail"] = '  File "shop.py", line 1, in f\n' * 30_000 + "ValueError: last"
    finish = {"job_id": claim.job_id, "outcome": "failed", "error": error}
    requests["tool.call.v1"] = {"name": "job_finish", "arguments": finish}
    with patch("shampoo_queue.operations.calls.arguments.shorten_traceback", wraps=shorten_traceback) as shorten:
        assert post(server, token, operation, requests[operation]).status == 200
    assert max(len(call.args[0]) for call in shorten.call_args_list) <= 65_536
    assert client.job(claim.job_id).errors[0].detail.endswith("ValueError: last")


@pytest.mark.costly
def test_every_operation_checks_the_token_and_its_scope(server: RunningServer, queue: Queue) -> None:
    requests = build_requests()
    assert requests.keys() == OPERATIONS.keys()
    reader, scraper = (issue_token(queue, "boss", scope=scope, conductor=True) for scope in ("tools:read", "metrics"))
    revoked = revoke(queue, issue_token(queue, "boss", conductor=True))
    for name, arguments in requests.items():
        assert post(server, revoked, name, arguments).status == 401, name
        assert post(server, scraper, name, arguments).status == 403, name
        assert (post(server, reader, name, arguments).status == 403) == (name not in READS), name


@pytest.mark.costly
@pytest.mark.parametrize("conductor", [False, True])
@pytest.mark.usefixtures("clock")
def test_hidden_entries_look_missing_and_stay_unchanged(server: RunningServer, queue: Queue, conductor: bool) -> None:
    owner, token = queue.principal("owner", "hidden", conductor=True), issue_token(queue, "eve", conductor=conductor)

    def observe(series: str, job_id: str, fence: int | None, lane_id: str, batch_id: str) -> list[bytes]:
        requests = enumerate(build_requests(job_id, fence, lane_id, "hidden", batch_id).items())
        bodies = [post(server, token, *request, request_id=f"~{series}.{n}.1").body for n, request in requests]
        return [body.replace(series.encode(), b"") for body in bodies]

    missing = observe("a" * 12, MISSING, 1, MISSING, MISSING)
    assert not [body for body in missing if b"invalid_argument" in body]
    lane_id = owner.lane_create(quorum_id=owner.quorum_open("hidden").quorum_id).lane_id
    queue.create(owner, 2, project="hidden")
    batch_id = owner.batch_close(owner.batch_create("b", project="hidden").batch_id).batch_id
    owner.add_schedule("s", "0 0 1 1 *", project="hidden")
    claim = owner.job_claim()
    prune_jobs(queue)  # indexes the new jobs, which a heartbeat's retention step would otherwise do
    stored = sorted(map(repr, iter_stored(queue, "profile", *TEMPORARY_FAMILIES)))
    assert observe("b" * 12, claim.job_id, claim.fence, MISSING if conductor else lane_id, batch_id) == missing
    assert sorted(map(repr, iter_stored(queue, "profile", *TEMPORARY_FAMILIES))) == stored


@pytest.mark.parametrize("group", [None, "g"])
def test_hidden_job_cannot_be_released_or_reported_as_stopped(
    server: RunningServer, queue: Queue, group: str | None
) -> None:
    owner, token = queue.principal("owner", "hidden", conductor=True), issue_token(queue, "eve", conductor=True)
    owner.enqueue(kind="k", project="hidden", group=group)
    claim = owner.job_claim()
    if group:
        owner.cancel(claim.job_id)
    request = build_requests(claim.job_id, claim.fence, project="hidden")["worker.exchange.v1"]
    assert post(server, token, "worker.exchange.v1", request).body.count(b"job_not_found") == 2
    assert "job.released" not in queue.events()
    assert queue.command("EXISTS", queue.key("group_stopping", "hidden", "g")) == bool(group)


def test_request_id_of_another_principal_neither_replays_nor_undoes(server: RunningServer, queue: Queue) -> None:
    boss, eve = issue_token(queue, "boss", conductor=True), issue_token(queue, "eve", conductor=True)
    job_id, request_id = queue.shampoo.client("boss").job_create(kind="k").job_id, "~abcdefghijkl.1.1"
    assert job_id.encode() in post(server, boss, "batch.claim.v1", {"count": 1}, request_id=request_id).body
    assert post(server, eve, "batch.claim.v1", {"count": 1}, request_id=request_id).json == {"items": []}
    assert post(server, eve, "request.close.v1", {"undo_claim": True}, request_id=request_id).status == 200
    assert queue.events(job_id) == ["job.created", "job.claimed"]


def test_request_id_cannot_replay_a_different_batch(server: RunningServer, queue: Queue) -> None:
    token, job = issue_token(queue, "boss", conductor=True), {"kind": "k"}
    requests: list[tuple[str, Any]] = [("batch.create.v1", {"new_jobs": [job] * size}) for size in (2, 3)]
    requests.append(("batch.claim.v1", {"count": 1}))
    for n, (first, second) in enumerate(permutations(requests, 2)):
        post(server, token, *first, request_id=f"~abcdefghijkl.{n}.1")
        assert b"request_id_reused" in post(server, token, *second, request_id=f"~abcdefghijkl.{n}.1").body


@pytest.mark.slow
@pytest.mark.parametrize("operation", build_requests())
def test_hostile_arguments_cause_no_internal_error(
    server: RunningServer, queue: Queue, operation: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.server.remote_api.MAX_WAIT_SECONDS", 0.01)
    token, client = issue_token(queue, "boss", conductor=True), queue.shampoo.client("boss")
    envelope = {"arguments": build_requests(fence=987654321)[operation], "holder": "h", "trace": "a=b"}
    failures = []
    for body in (each for each in mutate(envelope) if isinstance(each, dict) and "arguments" in each):
        client.job_create(kind="own", project="p")
        claim = client.job_claim(kind="own")
        text = json.dumps(body).replace(MISSING, claim.job_id).replace("987654321", str(claim.fence))
        response = post(server, token, operation, **json.loads(text))
        if response.status >= 500 or b'"internal"' in response.body:
            failures.append(text[:400])
        # Whatever was stored must not break the views of others.
        if server.call("job_get", {"job_id": claim.job_id}, token).status != 200:
            failures.append(text[:400])
        if operation == "worker.heartbeat.v1":
            assert all(0 <= (each["concurrency"] or 0) < 2**53 for each in queue.shampoo.ops.workers().workers)
    assert not failures, "\n".join(failures)
