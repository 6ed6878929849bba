"""The protocol between a client and a server of different versions."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import httpx2
import pytest

from shampoo_queue import Client, Shampoo, __version__
from shampoo_queue.contract import AttemptError, errors
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations.calls.remote import OPERATIONS, RemoteRequest
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.worker import Worker
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

SNAPSHOT = Path(__file__).with_name("wire_format.txt")


@pytest.fixture
def remote(server: RunningServer, conductor: str) -> Iterator[Shampoo]:
    with Shampoo.connect(server.url, token=conductor, project="p") as shampoo:
        yield shampoo


@pytest.fixture
def client(remote: Shampoo) -> Client:
    return remote.client(holder="h")


@pytest.fixture
def traffic(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Any, Any]]:
    """The JSON of each request and its response."""
    bodies = []
    send = httpx2.Client.send

    def record(http: httpx2.Client, request: httpx2.Request, stream: bool) -> httpx2.Response:
        response = send(http, request)
        bodies.append((json.loads(request.content), response.json()))
        return response

    monkeypatch.setattr(httpx2.Client, "send", record)
    return bodies


def add_fields(value: Any) -> Any:
    """Return a JSON document with one more field in each of its records."""
    if isinstance(value, list):
        return [add_fields(item) for item in value]
    if isinstance(value, dict) and not value.keys() <= set(get_args(JobStatus)):  # counts by status are no record
        return {"added": {"a": 1}} | {name: add_fields(item) for name, item in value.items()}
    return value


@pytest.fixture
def newer_server(monkeypatch: pytest.MonkeyPatch) -> None:
    """Add fields to every reply."""
    send = httpx2.Client.send

    def grow(http: httpx2.Client, request: httpx2.Request, stream: bool) -> httpx2.Response:
        response = send(http, request)
        return httpx2.Response(response.status_code, json=add_fields(response.json()))

    monkeypatch.setattr(httpx2.Client, "send", grow)


def test_wire_format_changes_only_on_purpose() -> None:
    """If this fails, read "Changing the wire format" in CONTRIBUTING.md."""
    # In a new process, which has only the operations that a server imports.
    command = [sys.executable, "-m", "tests.server.wire_format"]
    described = subprocess.run(command, cwd=SNAPSHOT.parents[2], capture_output=True, text=True)
    assert described.stdout == SNAPSHOT.read_text(), described.stderr
    assert all(re.fullmatch(r"[a-z]+\.[a-z_]+\.v[0-9]+", name) for name in OPERATIONS)


def test_envelopes_have_named_fields_and_omit_defaults(client: Client, traffic: list[tuple[Any, Any]]) -> None:
    job_id = client.enqueue(kind="k").job_id
    claim = client.job_claim(lease_seconds=60)
    outcome = JobOutcome(claim, "completed", "ref")
    client.finish_many([outcome, outcome._replace(outcome="failed")])

    request, response = traffic[-1]
    assert request.keys() == {"principal", "holder", "trace", "request_id", "arguments"}
    meta = {"fence": claim.fence, "lease_seconds": 60, "project": "p", "group": None}
    sent_claim = {"claimed": True, "job_id": job_id, "meta": meta}
    assert request["arguments"]["outcomes"][0] == {"claim": sent_claim, "outcome": "completed", "result_ref": "ref"}
    result, error = response["items"]
    assert result.pop("meta")["request_id"] == request["request_id"]
    assert result == {"type": "completion", "fields": {"job_id": job_id, "state": "completed"}}
    assert error == {
        "error": {"code": "job_already_terminal", "message": "job already terminal"},
        "request_id": request["request_id"],
        "outcome_unknown": False,
        "written": False,
        "result": {"value": None},
    }


@pytest.mark.costly
@pytest.mark.usefixtures("newer_server")
def test_unknown_reply_fields_are_ignored(remote: Shampoo, client: Client, queue: Queue) -> None:
    quorum_id = client.quorum_open("p").quorum_id
    lane_id = client.lane_create(quorum_id=quorum_id).lane_id
    job_id = client.enqueue(kind="k", lane_id=lane_id).job_id
    client.release(client.job_claim(), error=AttemptError("Oops", "failed"))
    _results, (claim,) = client.finish_and_claim([], 1)
    client.progress(claim, 0.5)

    direct = queue.shampoo.client("boss")
    assert client.job(job_id) == direct.job(job_id)
    assert client.lane(lane_id) == direct.lane(lane_id)
    assert client.lane_list().lanes == direct.lane_list().lanes
    assert client.call("job_get", {"job_id": job_id})["state"] == "claimed"
    client.defer(claim)
    with pytest.raises(errors.JobNotClaimed):
        client.complete(claim)

    worker = Worker()
    worker.handles("k")(lambda job: 5)
    worker.run(remote, burst=True, signals=False)
    assert client.result(job_id) == 5


@pytest.mark.parametrize(
    "operation, arguments, error_type, problem",
    [
        ("token.identify.v1", {}, errors.Unavailable, "unknown operation 'token.identify.v1'"),
        ("job.get.v99", {}, errors.Unavailable, "unknown operation 'job.get.v99'"),
        ("job.get.v1", {"job_id": "j", "added": 1}, errors.InvalidArgument, "unknown argument 'added'"),
        (
            "job.claim.v1",
            {"demand": {"count": 1, "kinds": ["k"], "lease_seconds": [60], "added": 1}},
            errors.InvalidArgument,
            "unknown argument 'demand.added'",
        ),
    ],
)
def test_unknown_request_names_both_versions(
    client: Client,
    monkeypatch: pytest.MonkeyPatch,
    operation: str,
    arguments: dict[str, Any],
    error_type: type[errors.ToolError],
    problem: str,
) -> None:
    monkeypatch.setattr("shampoo_queue.server.remote_api.__version__", "0.9")
    with pytest.raises(error_type) as caught:
        client.execute(RemoteRequest(client.caller, operation, **arguments).send())
    assert f"{problem}; the client is version '{__version__}' and this server is '0.9'" in caught.value.message
    assert not caught.value.outcome_unknown


def test_builds_of_one_version_are_told_apart(client: Client) -> None:
    with pytest.raises(errors.InvalidArgument, match=f"different builds of version {__version__}: upgrade"):
        client.execute(RemoteRequest(client.caller, "job.get.v1", job_id="j", removed=1).send())


def test_unknown_part_of_a_request_is_not_dropped(server: RunningServer, conductor: str) -> None:
    request = {"request_id": "~abcdefghijkl.0.1", "arguments": {"job_id": "j"}, "added": 1}
    response = server.request("POST", "/v1/client/job.get.v1", json.dumps(request).encode(), token=conductor)
    assert response.status == 422
    assert b"unknown argument 'added'" in response.body
