"""``lane_list``: list the lanes visible to the caller without revealing any others."""

from typing import Any

import pytest

from shampoo_queue import Client
from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    create_lane,
    expected_by_role,
    quorum_with,
    rejected,
    result_code,
    single_backend,
    unknown_ids,
)
from tests.support.queue import Clock, Queue

FIELDS = (
    "lane_id",
    "quorum_id",
    "project",
    "state",
    "review_state",
    "merge_state",
    "assignee",
    "task_id",
    "result_commit",
    "created_at",
    "changed_at",
)


def list_ids(queue: Queue, client: Client, **filters: Any) -> list[str]:
    """Return the IDs of the listed lanes, asserting that nothing was written."""
    before = queue.contents()
    result = client.call("lane_list", filters)
    assert set(result) == {"lanes", "count"}
    assert result["count"] == len(result["lanes"])
    assert queue.contents() == before
    return [entry["lane_id"] for entry in result["lanes"]]


def test_entry_has_the_documented_fields(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id, task_id = quorum_with(queue), queue.shampoo.registry.add_task("t")
    lane_id = create_lane(queue, conductor, quorum_id=quorum_id, assignee_client_id="c", task_id=task_id, branch="b")
    bare = create_lane(queue, conductor, quorum_id=quorum_id)
    clock.advance(1.5)
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    conductor.lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_merge(lane_id=lane_id, outcome="skipped", result_commit="abc")
    first, second = "2027-01-15T08:00:00.000Z", "2027-01-15T08:00:01.500Z"
    full = (lane_id, quorum_id, PROJECT, "in_progress", "pending", "skipped", "c", "t", "abc", first, second)
    empty = (bare, quorum_id, PROJECT, "open", "", "", "", "", "", first, first)
    entries = [dict(zip(FIELDS, fields, strict=True)) for fields in (empty, full)]
    assert conductor.call("lane_list") == {"lanes": entries, "count": 2}
    assert conductor.lane_list().lanes[1].result_commit == "abc"


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    create_lane(queue, callers["conductor"], quorum_id=quorum_with(queue, "participant", "outsider", "disabled"))
    assert {role: result_code(caller.lane_list) for role, caller in callers.items()} == expected_by_role("done")
    live = {role: caller for role, caller in callers.items() if role not in ("unknown", "disabled")}
    seeing = {role for role, caller in live.items() if caller.lane_list().count}
    assert seeing == {"participant", "star", "bare conductor", "conductor", "star conductor"}


def test_authentication_precedes_filtering(queue: Queue) -> None:
    callers = add_roles(queue)
    for role in ("unknown", "disabled"):
        for filters in ({}, {"quorum_id": quorum_with(queue)}, {"quorum_id": MISSING}, {"limit": 1}, {"state": "?"}):
            rejected(queue, "unauthenticated", callers[role].call, "lane_list", filters)


def test_hidden_lanes_do_not_affect_the_result(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "q", conductor=True)
    worker = queue.principal("w", PROJECT)
    mine, apart, foreign = quorum_with(queue, "w"), quorum_with(queue), quorum_with(queue, "w", project="q")
    nothing = conductor.call("lane_list")
    seen = []
    for _ in range(3):
        create_lane(queue, conductor, quorum_id=apart)
        seen.append(create_lane(queue, conductor, quorum_id=mine))
        create_lane(queue, conductor, quorum_id=foreign)
    assert list_ids(queue, worker) == seen[::-1]
    assert list_ids(queue, worker, limit=2) == seen[:0:-1]
    assert len(list_ids(queue, conductor)) == 9
    for filters in ({"quorum_id": apart}, {"quorum_id": foreign}, {"project": "q"}, {"quorum_id": MISSING}):
        assert worker.call("lane_list", filters) == nothing


@pytest.mark.parametrize("grant", [PROJECT, "*", None], ids=str)
def test_visibility_follows_participation_and_grants(queue: Queue, grant: str | None) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w")
    quorum_id, registry = quorum_with(queue), queue.shampoo.registry
    lane_id = create_lane(queue, conductor, quorum_id=quorum_id)
    sees = [lane_id] if grant else []
    assert list_ids(queue, worker) == []
    if grant:
        registry.grant("w", grant)
    assert list_ids(queue, worker) == (sees if grant == "*" else [])
    registry.quorum_set_participant(quorum_id, "w")
    assert list_ids(queue, worker) == list_ids(queue, worker, quorum_id=quorum_id) == sees
    registry.quorum_close(quorum_id)
    assert list_ids(queue, worker) == sees
    if grant:
        registry.revoke("w", grant)
    assert list_ids(queue, worker) == list_ids(queue, worker, quorum_id=quorum_id) == []


@pytest.mark.costly
def test_lanes_are_filtered_and_listed_newest_first(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", "a", "b", conductor=True), queue.principal("w", "a", "b")
    quorums = [quorum_with(queue, "w", project=project) for project in ("a", "b", "a")]
    states = ("done", "open", "cancelled", "in_progress", "failed", "open", "open", "done")
    created = [create_lane(queue, conductor, state=s, quorum_id=quorums[n % 3]) for n, s in enumerate(states)]
    for client in (conductor, worker):
        assert list_ids(queue, client) == created[::-1]
        assert list_ids(queue, client, limit=3) == created[:-4:-1]
        assert list_ids(queue, client, state="open") == [created[6], created[5], created[1]]
        assert (
            list_ids(queue, client, project="a") == [lane_id for n, lane_id in enumerate(created) if n % 3 != 1][::-1]
        )
        assert list_ids(queue, client, quorum_id=quorums[1]) == [created[7], created[4], created[1]]
        assert list_ids(queue, client, quorum_id=quorums[1], state="open", project="b", limit=1) == [created[1]]
        assert list_ids(queue, client, quorum_id=quorums[1], project="a") == []


@pytest.mark.costly
@single_backend
def test_order_holds_across_many_quorums_and_states(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    quorums = [quorum_with(queue, "w") for _ in range(6)]
    states = ("open", "in_progress", "done", "failed", "cancelled")
    places = [(n * n * 7 % 31 % 6, n * 11 % 23 % 5) for n in range(40)]
    created = [
        create_lane(queue, conductor, state=states[state], quorum_id=quorums[quorum]) for quorum, state in places
    ]
    for client in (conductor, worker):
        for limit in (5, 39, 100):
            assert list_ids(queue, client, limit=limit) == created[::-1][:limit]
        failed = [lane_id for lane_id, (_, state) in zip(created, places, strict=True) if states[state] == "failed"]
        assert list_ids(queue, client, state="failed") == failed[::-1]


def test_state_change_keeps_the_order(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = create_lane(queue, conductor), create_lane(queue, conductor)
    clock.advance(1)
    conductor.lane_set_state(lane_id=first, state="in_progress")
    assert list_ids(queue, conductor) == [second, first]
    assert list_ids(queue, conductor, state="open") == [second]
    assert list_ids(queue, conductor, state="in_progress") == [first]


def test_empty_project_selects_untagged_lanes(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, "", conductor=True), queue.principal("w", PROJECT, "")
    tagged = create_lane(queue, conductor, quorum_id=quorum_with(queue, "w"))
    untagged = create_lane(queue, conductor, quorum_id=quorum_with(queue, "w", project=""))
    for client in (conductor, worker):
        assert list_ids(queue, client, project="") == [untagged]
        assert list_ids(queue, client, project=PROJECT) == [tagged]
        assert list_ids(queue, client, project=None) == [untagged, tagged]


def test_unknown_filter_value_matches_nothing(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    create_lane(queue, conductor, quorum_id=quorum_id)
    filters: list[dict[str, Any]] = [{"quorum_id": name} for name in unknown_ids(quorum_id)]
    filters += [{"project": name} for name in ("P", "p ", "*", "", "p*", "\U0001f600", PROJECT * 129, "x" * 10_240)]
    filters += [{"state": name} for name in ("", "Open", "open ", "*", "pending", "x" * 10_240, "nul\0", "open\n")]
    for result in (conductor.call("lane_list", options) for options in filters):
        assert result == {"lanes": [], "count": 0}
    assert conductor.lane_list(quorum_id=quorum_id, project=PROJECT, state="open").count == 1


@single_backend
def test_limit_is_clamped(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    created = [create_lane(queue, conductor, quorum_id=quorum_id) for _ in range(103)][::-1]
    for limit, shown in ((None, 50), (1, 1), (0, 1), (-(10**30), 1), (99, 99), (100, 100), (101, 100), (10**30, 100)):
        assert [entry.lane_id for entry in conductor.lane_list(limit=limit).lanes] == created[:shown]


def test_request_id_is_ignored(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor)
    before = queue.contents()
    assert conductor.call("lane_list", request_id="r")["count"] == 1
    assert queue.contents() == before
    conductor.call("lane_set_state", {"lane_id": lane_id, "state": "cancelled"}, request_id="r")
    again = conductor.call("lane_list", {"state": "cancelled"}, request_id="r", fence=3, holder="other")
    assert (again["count"], again.meta.replayed) == (1, False)
