"""``lane_set_state``: a conductor changes a lane's execution state."""

import pytest

from shampoo_queue.contract.states import LaneState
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
from tests.support.records import read_lane

STATES: tuple[LaneState, ...] = ("open", "in_progress", "done", "failed", "cancelled")
LEGAL = {
    ("open", "in_progress"),
    ("open", "cancelled"),
    ("in_progress", "done"),
    ("in_progress", "failed"),
    ("in_progress", "cancelled"),
}


def test_transition_keeps_review_and_merge_state(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, review="approved")
    conductor.lane_merge(lane_id=lane_id, outcome="skipped", result_commit="abc")
    before = read_lane(queue.shampoo, lane_id)
    clock.advance(1)
    result = conductor.call("lane_set_state", {"lane_id": lane_id, "state": "in_progress"})
    assert result == {"lane_id": lane_id, "state": "in_progress"}
    changed = {"state": "in_progress", "changed_at": "2027-01-15T08:00:01.000Z"}
    assert queue.shampoo.ops.lane(lane_id) == before | changed
    assert last_event(queue, lane_id) == {
        "event": "lane.state_changed",
        "entity_id": lane_id,
        "project": PROJECT,
        "actor": "c",
        "holder": "h",
        "from": "open",
        "to": "in_progress",
    }


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    quorum_id = quorum_with(queue, *callers.keys() - {"unknown"})
    results = {}
    for role, caller in callers.items():
        lane_id = create_lane(queue, callers["conductor"], quorum_id=quorum_id, assignee_client_id="participant")
        results[role] = result_code(caller.lane_set_state, lane_id=lane_id, state="in_progress")
    assert results == expected_by_role("denied", bare_conductor="done", conductor="done", star_conductor="done")


@pytest.mark.costly
def test_only_legal_transitions_are_accepted(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    for before in STATES:
        for to in STATES:
            lane_id = create_lane(queue, conductor, state=before, quorum_id=quorum_id)
            if (before, to) in LEGAL:
                assert conductor.lane_set_state(lane_id=lane_id, state=to).state == to
            else:
                rejected(queue, "illegal_lane_transition", conductor.lane_set_state, lane_id=lane_id, state=to)


def test_worker_is_denied_before_lookup(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT, "*")
    lane_id = create_lane(queue, conductor, quorum_id=quorum_with(queue, "w"), assignee_client_id="w")
    named = [(lane_id, "in_progress"), (lane_id, "done"), (lane_id, ""), (MISSING, "open"), ("", "no such")]
    calls = [{"lane_id": name, "state": state} for name, state in named]
    rejected_identically(queue, "denied", worker, "lane_set_state", calls)


def test_unknown_lane_and_unknown_state_are_indistinguishable(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor)
    states = ("", "Open", "open ", "in-progress", "queued", "pending", "-", "x" * 10_240, "\n", "nul\0")
    calls = [{"lane_id": name, "state": "in_progress"} for name in unknown_ids(lane_id)]
    calls += [{"lane_id": name, "state": state} for state in states for name in (lane_id, MISSING)]
    rejected_identically(queue, "unknown_lane", conductor, "lane_set_state", calls)


def test_retry_does_not_overwrite_a_later_state(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"lane_id": create_lane(queue, conductor), "state": "in_progress"}
    assert_idempotent(queue, conductor, "lane_set_state", call, call | {"state": "done"}, call | {"lane_id": MISSING})
    conductor.lane_set_state(lane_id=call["lane_id"], state="done")
    again = conductor.call("lane_set_state", call, request_id="again")
    assert (again, again.meta.replayed) == (call, True)
    assert read_lane(queue.shampoo, call["lane_id"])["state"] == "done"


def test_rejected_call_can_be_retried(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor)
    call = {"lane_id": lane_id, "state": "done"}
    again = reject_then_retry(queue, "illegal_lane_transition", conductor, "lane_set_state", call)
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    assert again() == call
