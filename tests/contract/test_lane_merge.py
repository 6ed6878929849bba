"""``lane_merge``: the conductor records how merging a lane ended."""

from itertools import product
from typing import Any

import pytest

from shampoo_queue.contract.states import MergeOutcome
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

STATES = ("open", "in_progress", "done", "failed", "cancelled")
REVIEWS = ("", "pending", "approved", "changes_requested")
OUTCOMES: tuple[MergeOutcome, ...] = ("merged", "conflicted", "skipped")


def is_allowed(outcome: str, state: str, review: str, commit: str) -> bool:
    if outcome == "merged":
        return (state, review) == ("done", "approved") and commit != ""
    return state in ("in_progress", "done") if outcome == "conflicted" else state != "done"


def test_merge_changes_only_the_merge_fields(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, state="done", review="approved")
    before = read_lane(queue.shampoo, lane_id)
    clock.advance(1)
    result = conductor.call("lane_merge", {"lane_id": lane_id, "outcome": "merged", "result_commit": "abc123"})
    assert result == {"lane_id": lane_id, "merge_state": "merged"}
    changed = {"merge_state": "merged", "result_commit": "abc123", "changed_at": "2027-01-15T08:00:01.000Z"}
    assert queue.shampoo.ops.lane(lane_id) == before | changed
    assert last_event(queue, lane_id) == {
        "event": "lane.merged",
        "entity_id": lane_id,
        "project": PROJECT,
        "actor": "c",
        "holder": "h",
        "from": "",
        "to": "merged",
    }


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    quorum_id = quorum_with(queue, *callers.keys() - {"unknown"})
    results = {}
    for role, caller in callers.items():
        lane_id = create_lane(queue, callers["conductor"], quorum_id=quorum_id, assignee_client_id="participant")
        results[role] = result_code(caller.lane_merge, lane_id=lane_id, outcome="skipped")
    assert results == expected_by_role("denied", bare_conductor="done", conductor="done", star_conductor="done")


@pytest.mark.costly
def test_each_outcome_has_its_preconditions(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    forbidden: list[dict[str, Any]] = []
    for state, review in product(STATES, REVIEWS):
        untouched = create_lane(queue, conductor, state=state, review=review, quorum_id=quorum_id)
        for name, commit in product(OUTCOMES, ("", "abc")):
            if is_allowed(name, state, review, commit):
                fresh = create_lane(queue, conductor, state=state, review=review, quorum_id=quorum_id)
                assert conductor.lane_merge(lane_id=fresh, outcome=name, result_commit=commit).merge_state == name
            else:
                forbidden.append({"lane_id": untouched, "outcome": name, "result_commit": commit})
    before = queue.contents()
    for call in forbidden:
        assert result_code(conductor.call, "lane_merge", call) == "lane_not_mergeable", call
    assert queue.contents() == before


@pytest.mark.parametrize("options", [{}, {"result_commit": ""}, {"result_commit": None}], ids=str)
def test_merged_needs_a_commit(queue: Queue, options: dict[str, str]) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, state="done", review="approved")
    call = {"lane_id": lane_id, "outcome": "merged", **options}
    rejected(queue, "lane_not_mergeable", conductor.call, "lane_merge", call)


def test_merged_is_final(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, state="done", review="approved")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    calls = [{"lane_id": lane_id, "outcome": name, "result_commit": c} for name, c in product(OUTCOMES, ("abc", "def"))]
    rejected_identically(queue, "lane_not_mergeable", conductor, "lane_merge", calls)


def test_conflicted_and_skipped_can_be_superseded(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, state="in_progress", review="approved")
    state, commits = "", []
    for name, commit in (
        ("skipped", None),
        ("conflicted", "one"),
        ("conflicted", ""),
        ("skipped", "two"),
        ("skipped", None),
    ):
        conductor.call("lane_merge", {"lane_id": lane_id, "outcome": name, "result_commit": commit})
        assert (last_event(queue, lane_id)["from"], last_event(queue, lane_id)["to"]) == (state, name)
        state = name
        commits.append(read_lane(queue.shampoo, lane_id).get("result_commit", ""))
    assert commits == ["", "one", "one", "two", "two"]
    conductor.lane_set_state(lane_id=lane_id, state="done")
    rejected(queue, "lane_not_mergeable", conductor.lane_merge, lane_id=lane_id, outcome="merged")
    assert conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit="three").merge_state == "merged"
    assert read_lane(queue.shampoo, lane_id)["result_commit"] == "three"


def test_worker_is_denied_before_lookup(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT, "*")
    lane_id = create_lane(queue, conductor, quorum_id=quorum_with(queue, "w"), assignee_client_id="w")
    calls = [{"lane_id": name, "outcome": o} for name in (lane_id, *unknown_ids(lane_id)) for o in OUTCOMES]
    rejected_identically(queue, "denied", worker, "lane_merge", calls)


def test_missing_or_malformed_id_is_unknown(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "*", conductor=True)
    calls = [{"lane_id": name, "outcome": o} for name in unknown_ids(create_lane(queue, conductor)) for o in OUTCOMES]
    rejected_identically(queue, "unknown_lane", conductor, "lane_merge", calls)


def test_retry_does_not_overwrite_a_later_outcome(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"lane_id": create_lane(queue, conductor, state="in_progress"), "outcome": "skipped", "result_commit": "a"}
    others = (call | {"outcome": "conflicted"}, call | {"result_commit": "b"}, call | {"lane_id": MISSING})
    assert_idempotent(
        queue, conductor, "lane_merge", call, *others, {k: v for k, v in call.items() if k != "result_commit"}
    )
    conductor.lane_merge(lane_id=call["lane_id"], outcome="conflicted")
    again = conductor.call("lane_merge", call, request_id="again")
    assert (again["merge_state"], again.meta.replayed) == ("skipped", True)
    assert read_lane(queue.shampoo, call["lane_id"])["merge_state"] == "conflicted"


def test_rejected_call_can_be_retried(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"lane_id": create_lane(queue, conductor), "outcome": "conflicted"}
    again = reject_then_retry(queue, "lane_not_mergeable", conductor, "lane_merge", call)
    conductor.lane_set_state(lane_id=call["lane_id"], state="in_progress")
    assert again()["merge_state"] == "conflicted"
