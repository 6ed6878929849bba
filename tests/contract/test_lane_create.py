"""``lane_create``: the conductor opens one reviewable lane_id of work under an open quorum."""

import re
from typing import Any

import pytest

from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    assert_idempotent,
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
from tests.support.records import read_lane


def test_new_lane_is_open_and_inherits_the_project(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.principal("w")
    quorum_id, task_id = quorum_with(queue), queue.shampoo.registry.add_task("task-1")
    first = conductor.lane_create(quorum_id=quorum_id).lane_id
    links = {"task_id": task_id, "depends_on": first}
    locations = {"repo": "r", "branch": "b", "base_ref": "main", "worktree": "/w"}
    result = conductor.call("lane_create", {"quorum_id": quorum_id, "assignee_client_id": "w", **links, **locations})
    lane_id = result["lane_id"]
    assert result == {"lane_id": lane_id, "state": "open", "project": PROJECT}
    assert re.fullmatch(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}", lane_id)
    assert queue.shampoo.ops.lane(lane_id) == {
        "note_count": 0,
        "notes": [],
        "lane_id": lane_id,
        "quorum_id": quorum_id,
        "project": PROJECT,
        "state": "open",
        "review_state": "",
        "merge_state": "",
        "assignee": "w",
        "created_at": "2027-01-15T08:00:00.000Z",
        "changed_at": "2027-01-15T08:00:00.000Z",
        "result_commit": "",
        **links,
        **locations,
    }
    assert last_event(queue, lane_id) == {
        "event": "lane.created",
        "entity_id": lane_id,
        "project": PROJECT,
        "actor": "c",
        "holder": "h",
        "to": "open",
    }


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    quorum_id = quorum_with(queue, *callers.keys() - {"unknown"})
    results = {role: result_code(caller.lane_create, quorum_id=quorum_id) for role, caller in callers.items()}
    assert results == expected_by_role("denied", bare_conductor="unknown_lane", conductor="done")


def test_worker_is_denied_before_lookup(queue: Queue) -> None:
    worker = queue.principal("w", PROJECT, "*")
    quorum_id = quorum_with(queue, "w")
    calls = [{"quorum_id": name} for name in (quorum_id, quorum_with(queue, project="q"), *unknown_ids(quorum_id))]
    rejected_identically(queue, "denied", worker, "lane_create", calls)


def test_missing_and_hidden_quorums_are_indistinguishable(queue: Queue) -> None:
    conductor = queue.principal("c", "q", conductor=True)
    hidden, closed = quorum_with(queue, "c"), quorum_with(queue)
    queue.shampoo.registry.quorum_close(closed)
    links = {"assignee_client_id": "nobody", "task_id": "none", "depends_on": MISSING}
    names = [hidden, closed, quorum_with(queue, project=""), *unknown_ids(hidden)]
    calls = [{"quorum_id": name, **more} for name in names for more in ({}, links)]
    rejected_identically(queue, "unknown_lane", conductor, "lane_create", calls)


def test_malformed_id_is_unknown(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "*", conductor=True)
    calls = [{"quorum_id": name} for name in unknown_ids(quorum_with(queue))]
    rejected_identically(queue, "unknown_lane", conductor, "lane_create", calls)


def test_explicit_grant_is_checked_before_quorum_state(queue: Queue) -> None:
    conductor = queue.principal("c", "*", conductor=True)
    open_, closed = quorum_with(queue), quorum_with(queue, project="")
    queue.shampoo.registry.quorum_close(closed)
    links = {"assignee_client_id": "nobody", "task_id": "none", "depends_on": MISSING}
    rejected_identically(
        queue, "denied", conductor, "lane_create", [{"quorum_id": q, **links} for q in (open_, closed)]
    )
    queue.shampoo.registry.grant("c", "")
    rejected(queue, "quorum_not_open", conductor.lane_create, quorum_id=closed)


def test_checks_quorum_then_assignee_then_task_then_dependency(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    call: dict[str, Any] = {
        "quorum_id": quorum_id,
        "assignee_client_id": "nobody",
        "task_id": "none",
        "depends_on": MISSING,
    }
    queue.shampoo.registry.quorum_close(quorum_id)
    rejected(queue, "quorum_not_open", conductor.call, "lane_create", call)
    call["quorum_id"] = quorum_with(queue)
    rejected(queue, "unknown_client", conductor.call, "lane_create", call)
    queue.principal("nobody")
    rejected(queue, "task_not_found", conductor.call, "lane_create", call)
    queue.shampoo.registry.add_task("none")
    rejected(queue, "dependency_not_in_quorum", conductor.call, "lane_create", call)
    call["depends_on"] = conductor.lane_create(quorum_id=call["quorum_id"]).lane_id
    assert conductor.call("lane_create", call)["state"] == "open"


def test_assignee_must_be_a_live_principal(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.principal("w", "q")
    quorum_id = quorum_with(queue)
    queue.shampoo.registry.disable_principal("w")
    for name in ("w", "nobody", "W", "w ", "w\0", "*", "\n"):
        rejected(queue, "unknown_client", conductor.lane_create, quorum_id=quorum_id, assignee_client_id=name)
    queue.shampoo.registry.enable_principal("w")
    conductor.lane_create(quorum_id=quorum_id, assignee_client_id="w")


def test_task_must_be_live(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id, task_id = quorum_with(queue), queue.shampoo.registry.add_task("t")
    for name in ("none", "T", "t ", "t\n"):
        rejected(queue, "task_not_found", conductor.lane_create, quorum_id=quorum_id, task_id=name)
    lane_id = conductor.lane_create(quorum_id=quorum_id, task_id=task_id).lane_id
    queue.shampoo.registry.close_task(task_id)
    rejected(queue, "task_not_found", conductor.lane_create, quorum_id=quorum_id, task_id=task_id)
    assert read_lane(queue.shampoo, lane_id)["task_id"] == task_id


def test_missing_and_foreign_dependencies_are_indistinguishable(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "q", conductor=True)
    quorum_id, sister, foreign = quorum_with(queue), quorum_with(queue), quorum_with(queue, project="q")
    own = conductor.lane_create(quorum_id=quorum_id).lane_id
    others = [conductor.lane_create(quorum_id=other).lane_id for other in (sister, foreign)]
    queue.shampoo.registry.revoke("c", "q")
    names = [*others, *(name for name in unknown_ids(own) if 0 < len(name) <= 128), quorum_id]
    calls = [{"quorum_id": quorum_id, "depends_on": name} for name in names]
    rejected_identically(queue, "dependency_not_in_quorum", conductor, "lane_create", calls)


def test_dependency_can_be_a_finished_lane(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    ended = conductor.lane_create(quorum_id=quorum_id).lane_id
    conductor.lane_set_state(lane_id=ended, state="cancelled")
    conductor.lane_create(quorum_id=quorum_id, depends_on=ended)


@pytest.mark.parametrize("name", ["repo", "branch", "base_ref", "worktree"])
def test_empty_git_location_is_the_same_as_absent(queue: Queue, name: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"quorum_id": quorum_with(queue)}
    results = [
        conductor.call("lane_create", call | more, request_id="r")["lane_id"] for more in ({}, {name: ""}, {name: None})
    ]
    assert len(set(results)) == 1
    assert read_lane(queue.shampoo, results[0])[name] == ""


def test_closed_quorum_blocks_only_new_lanes(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    lane_id = conductor.lane_create(quorum_id=quorum_id).lane_id
    queue.shampoo.registry.quorum_close(quorum_id)
    rejected(queue, "quorum_not_open", conductor.lane_create, quorum_id=quorum_id)
    assert conductor.lane_set_state(lane_id=lane_id, state="in_progress").state == "in_progress"


def test_retry_creates_no_second_lane(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"quorum_id": quorum_with(queue), "branch": "b"}
    other = call | {"quorum_id": quorum_with(queue)}
    result = assert_idempotent(
        queue, conductor, "lane_create", call, other, call | {"branch": "c"}, call | {"task_id": "t"}
    )
    queue.shampoo.registry.quorum_close(call["quorum_id"])
    assert conductor.call("lane_create", call, request_id="again") == result
    assert queue.events().count("lane.created") == 1


def test_rejected_call_can_be_retried(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"quorum_id": quorum_with(queue), "task_id": "t"}
    again = reject_then_retry(queue, "task_not_found", conductor, "lane_create", call)
    queue.shampoo.registry.add_task("t")
    assert again()["state"] == "open"
