"""``job_create``: the conductor puts one unit of work into the queue."""

import re
from typing import Any

import pytest

from shampoo_queue.contract.options import STORED_OPTIONS
from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    assert_idempotent,
    create_lane,
    expected_by_role,
    last_event,
    quorum_with,
    reject_then_retry,
    rejected,
    rejected_identically,
    result_code,
    unknown_ids,
)
from tests.support.queue import Clock, Queue
from tests.support.records import read_job

PAYLOADS = (
    "{}",
    "[]",
    '{"n": 9007199254740993, "e": 1e400, "a": []}',
    " not trimmed\n",
    "nul \0 and \r\n and \x1f",
    "null",
    "e\u0301 \u00e9 \U0001f600 \u2028 \ufeff",
    "%s {0} $1 \\ud800 \\0",
)


def test_new_job_is_queued_and_claimable(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    result = conductor.call("job_create", {"kind": "delivery", "payload": '{"uri":"x"}', "project": PROJECT})
    job_id = result["job_id"]
    assert result == {"job_id": job_id, "state": "queued"}
    assert re.fullmatch(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}", job_id)
    assert read_job(queue.shampoo, job_id) == {
        **dict.fromkeys(STORED_OPTIONS),  # unset, except for those below
        "job_id": job_id,
        "batch_id": None,
        "kind": "delivery",
        "project": PROJECT,
        "state": "queued",
        "attempts": 0,
        "status": "queued",
        "last_event": 5,
        "priority": 0,
        "max_attempts": 5,
        "after": [],
        "after_any": [],
        "blocked_by": [],
        "cancelled": False,
        "stop_unreported": False,
        "errors": [],
        "attempt_log": [],
        **dict.fromkeys(("fence", "last_error")),
        **dict.fromkeys(("result", "progress", "lane", "payload")),
        **dict.fromkeys(("tick", "stopping_until", "waiting_for", "waiting_since", "waiting_for_batch")),
        **{name: [] for name in ("values", "steps", "messages", "batches", "also_waiting_for")},
        **dict.fromkeys(("lane_id", "owner", "holder", "lease_until", "due_at", "start_by", "result_ref", "reason")),
        "created_at": "2027-01-15T08:00:00.000Z",
        "changed_at": "2027-01-15T08:00:00.000Z",
    }
    assert last_event(queue, job_id) == {
        "event": "job.created",
        "entity_id": job_id,
        "project": PROJECT,
        "actor": "c",
        "holder": "h",
        "to": "queued",
    }
    assert worker.job_claim(kind="delivery").job_id == job_id


def test_payload_round_trips_verbatim(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for payload in PAYLOADS:
        job_id = conductor.job_create(kind="k", project=PROJECT, payload=payload).job_id
        claim = conductor.job_claim()
        assert (claim.job_id, claim.payload) == (job_id, payload)
        assert queue.shampoo.ops.job(job_id, payload=True).payload == payload


def test_absent_payload_is_empty(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for payload in (None, ""):
        job_id = conductor.job_create(kind="k", project=PROJECT, payload=payload).job_id
        assert queue.shampoo.ops.job(job_id, payload=True).payload == ""
        assert conductor.job_claim().payload == ""


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    tagged = {role: result_code(c.job_create, kind="k", project=PROJECT) for role, c in callers.items()}
    assert tagged == expected_by_role("denied", conductor="done")
    untagged = {role: result_code(c.job_create, kind="k") for role, c in callers.items()}
    assert untagged == expected_by_role("denied")


def test_worker_is_denied_before_lookup(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT, "*")
    existing = create_lane(queue, conductor)
    named = [{}, {"project": PROJECT}, {"project": "q"}, {"lane_id": existing}, {"lane_id": MISSING}]
    rejected_identically(queue, "denied", worker, "job_create", [{"kind": "k", **fields} for fields in named])


def test_wildcard_grant_does_not_allow_creation(queue: Queue) -> None:
    conductor = queue.principal("c", "*", conductor=True)
    for project in (PROJECT, "", None):
        rejected(queue, "denied", conductor.job_create, kind="k", project=project)
    queue.shampoo.registry.grant("c", PROJECT)
    conductor.job_create(kind="k", project=PROJECT)


@pytest.mark.parametrize("options", [{}, {"project": ""}, {"project": None}], ids=str)
def test_untagged_job_needs_the_empty_grant(queue: Queue, options: dict[str, str]) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    rejected(queue, "denied", conductor.call, "job_create", {"kind": "k", **options})
    queue.shampoo.registry.grant("c", "")
    job_id = conductor.call("job_create", {"kind": "k", **options})["job_id"]
    assert read_job(queue.shampoo, job_id)["project"] == ""


def test_wildcard_is_not_a_project_name(queue: Queue) -> None:
    callers = add_roles(queue) | {"c": queue.principal("c", "*", "p", conductor=True)}
    for caller in callers.values():
        rejected(queue, "invalid_argument", caller.job_create, kind="k", project="*", lane_id=MISSING)
    everything = queue.principal("e", "**", "a*", conductor=True)
    queue.create(everything, project="**")
    queue.create(everything, project="a*")


def test_unknown_lane_is_not_found(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    existing = create_lane(queue, conductor)
    names = [name for name in unknown_ids(existing) if 0 < len(name) <= 128]
    rejected_identically(
        queue, "lane_not_found", conductor, "job_create", [{"kind": "k", "project": "q", "lane_id": n} for n in names]
    )


def test_checks_lane_then_project_then_grant(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    elsewhere = create_lane(queue, queue.principal("d", "q", conductor=True), quorum_id=quorum_with(queue, project="q"))
    rejected(queue, "lane_not_found", conductor.job_create, kind="k", lane_id=MISSING, project="r")
    rejected(queue, "project_mismatch", conductor.job_create, kind="k", lane_id=elsewhere, project="r")
    rejected(queue, "project_mismatch", conductor.job_create, kind="k", lane_id=elsewhere, project=PROJECT)
    rejected(queue, "denied", conductor.job_create, kind="k", lane_id=elsewhere, project="q")
    rejected(queue, "denied", conductor.job_create, kind="k", lane_id=elsewhere)


def test_job_inherits_the_project_of_its_lane(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    of_lane = create_lane(queue, conductor)
    for project in (None, "", PROJECT):
        job_id = conductor.job_create(kind="k", lane_id=of_lane, project=project, payload="x").job_id
        job = read_job(queue.shampoo, job_id)
        assert (job["project"], job["lane_id"]) == (PROJECT, of_lane)


def test_job_of_an_untagged_lane_is_untagged(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "", conductor=True)
    untagged = create_lane(queue, conductor, quorum_id=quorum_with(queue, project=""))
    job_id = conductor.job_create(kind="k", lane_id=untagged).job_id
    assert last_event(queue, job_id)["project"] == ""
    rejected(queue, "project_mismatch", conductor.job_create, kind="k", lane_id=untagged, project=PROJECT)


def test_job_is_independent_of_lane_state(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    ended = create_lane(queue, conductor, state="cancelled", quorum_id=quorum_id)
    queue.shampoo.registry.quorum_close(quorum_id)
    before = queue.shampoo.ops.lane(ended)
    job_id = conductor.job_create(kind="k", lane_id=ended).job_id
    assert conductor.job_claim().job_id == job_id
    conductor.job_complete(job_id=job_id, outcome="completed")
    assert queue.shampoo.ops.lane(ended) == before


def test_retry_creates_no_second_job(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"kind": "k", "project": PROJECT, "payload": "x"}
    assert_idempotent(
        queue,
        conductor,
        "job_create",
        call,
        call | {"kind": "l"},
        call | {"payload": "y"},
        call | {"project": "q"},
        call | {"lane_id": MISSING},
        {"kind": "k", "project": PROJECT},
    )
    assert queue.events().count("job.created") == 1


def test_empty_and_absent_arguments_count_as_the_same_call(queue: Queue) -> None:
    conductor = queue.principal("c", "", conductor=True)
    variants: list[dict[str, Any]] = [
        {"kind": "k"},
        {"kind": "k", "payload": ""},
        {"kind": "k", "project": "", "payload": None},
        {"lane_id": None, "kind": "k"},
    ]
    results = [conductor.call("job_create", call, request_id="r")["job_id"] for call in variants]
    assert len(set(results)) == 1


def test_rejected_call_can_be_retried(queue: Queue) -> None:
    conductor = queue.principal("c", conductor=True)
    again = reject_then_retry(queue, "denied", conductor, "job_create", {"kind": "k", "project": PROJECT})
    queue.shampoo.registry.grant("c", PROJECT)
    again()


def test_result_is_replayed_after_the_grant_is_revoked(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first = conductor.job_create(kind="k", project=PROJECT, request_id="r")
    queue.shampoo.registry.revoke("c", PROJECT)
    queue.shampoo.registry.set_conductor("c", False)
    assert conductor.job_create(kind="k", project=PROJECT, request_id="r").job_id == first.job_id
    rejected(queue, "denied", conductor.job_create, kind="k", project=PROJECT)
    queue.shampoo.registry.disable_principal("c")
    rejected(queue, "unauthenticated", conductor.job_create, kind="k", project=PROJECT, request_id="r")


def test_denial_says_when_the_job_is_untagged(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    error = rejected(queue, "denied", conductor.job_create, kind="k")
    assert "so it is untagged" in error.message
    assert str(error) == error.message

    quorum_id = queue.shampoo.registry.quorum_open("q")
    lane_id = queue.principal("other", "q", conductor=True).lane_create(quorum_id=quorum_id).lane_id
    others = [
        rejected(queue, "denied", conductor.job_create, kind="k", project="q"),
        rejected(queue, "denied", conductor.job_create, kind="k", lane_id=lane_id),
        rejected(queue, "denied", queue.principal("star", "*", conductor=True).lane_create, quorum_id=quorum_id),
    ]
    assert not [other for other in others if "untagged" in other.message]
