"""``lane_review``: a lane is submitted, and a conductor gives the verdict."""

import pytest

from shampoo_queue.contract.states import ReviewDecision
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

REVIEWS = ("", "pending", "approved", "changes_requested")
LEGAL = {
    ("", "submit"): "pending",
    ("changes_requested", "submit"): "pending",
    ("pending", "approve"): "approved",
    ("pending", "request-changes"): "changes_requested",
}
VERDICTS: tuple[ReviewDecision, ...] = ("approve", "request-changes")


def test_review_cycle(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    lane_id = create_lane(
        queue, conductor, quorum_id=quorum_with(queue, "w"), assignee_client_id="w", state="in_progress"
    )
    before = read_lane(queue.shampoo, lane_id)
    state = ""
    for client, decision in (
        (worker, "submit"),
        (conductor, "request-changes"),
        (worker, "submit"),
        (conductor, "approve"),
    ):
        clock.advance(1)
        result = client.call("lane_review", {"lane_id": lane_id, "decision": decision})
        to = LEGAL[state, decision]
        assert result == {"lane_id": lane_id, "review_state": to}
        assert last_event(queue, lane_id) == {
            "event": "lane.reviewed",
            "entity_id": lane_id,
            "project": PROJECT,
            "actor": client.principal,
            "holder": "h",
            "from": state,
            "to": to,
        }
        state = to
    changed = {"review_state": "approved", "changed_at": "2027-01-15T08:00:04.000Z"}
    assert queue.shampoo.ops.lane(lane_id) == before | changed


@pytest.mark.parametrize("assignee", ["participant", "outsider", "star", "worker"])
def test_submit_access_by_role(queue: Queue, assignee: str) -> None:
    callers = add_roles(queue)
    quorum_id = quorum_with(queue, "participant", "outsider")
    results = {}
    for role, caller in callers.items():
        lane_id = create_lane(queue, callers["conductor"], quorum_id=quorum_id, assignee_client_id=assignee)
        results[role] = result_code(caller.lane_review, lane_id=lane_id, decision="submit")
    conductors = {"bare_conductor": "done", "conductor": "done", "star_conductor": "done"}
    hidden = expected_by_role("unknown_lane", participant="denied", star="denied", **conductors)
    visible = {assignee: "done"} if assignee in ("participant", "star") else {}
    assert results == hidden | visible


def test_verdict_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    quorum_id = quorum_with(queue, "participant")
    for decision in VERDICTS:
        results = {}
        for role, caller in callers.items():
            lane_id = create_lane(
                queue, callers["conductor"], quorum_id=quorum_id, assignee_client_id="participant", review="pending"
            )
            results[role] = result_code(caller.lane_review, lane_id=lane_id, decision=decision)
        assert results == expected_by_role("denied", bare_conductor="done", conductor="done", star_conductor="done")


def test_only_legal_transitions_are_accepted(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    for review in REVIEWS:
        for decision in ("submit", *VERDICTS):
            lane_id = create_lane(queue, conductor, review=review, quorum_id=quorum_id)
            call = {"lane_id": lane_id, "decision": decision}
            if (review, decision) in LEGAL:
                assert conductor.call("lane_review", call)["review_state"] == LEGAL[review, decision]
            else:
                code = "review_closed" if decision == "submit" else "nothing_under_review"
                rejected(queue, code, conductor.call, "lane_review", call)


def test_review_is_independent_of_lane_state(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for state in ("open", "in_progress", "done", "failed", "cancelled"):
        lane_id = create_lane(queue, conductor, state=state, review="approved")
        assert read_lane(queue.shampoo, lane_id)["state"] == state


def test_verdict_is_denied_before_lookup(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    worker = queue.principal("w", PROJECT, "*")
    quorum_id = quorum_with(queue, "w")
    names = [create_lane(queue, conductor, quorum_id=quorum_id, review=review) for review in ("", "pending")]
    names += [create_lane(queue, conductor), *unknown_ids(names[0])]
    for decision in VERDICTS:
        calls = [{"lane_id": name, "decision": decision} for name in names]
        rejected_identically(queue, "denied", worker, "lane_review", calls)


def test_missing_and_hidden_lanes_are_indistinguishable(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "q", conductor=True)
    worker = queue.principal("w", PROJECT)
    apart, foreign = quorum_with(queue), quorum_with(queue, "w", project="q")
    names = [
        create_lane(queue, conductor, quorum_id=quorum_id, review=review, assignee_client_id="w")
        for quorum_id in (apart, foreign)
        for review in ("", "approved")
    ]
    calls = [{"lane_id": name, "decision": "submit"} for name in (*names, *unknown_ids(names[0]))]
    rejected_identically(queue, "unknown_lane", worker, "lane_review", calls)


def test_malformed_id_is_unknown(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "*", conductor=True)
    lane_id = create_lane(queue, conductor, review="pending")
    calls = [{"lane_id": n, "decision": d} for n in unknown_ids(lane_id) for d in ("submit", *VERDICTS)]
    rejected_identically(queue, "unknown_lane", conductor, "lane_review", calls)


def test_assignee_is_checked_before_review_state(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    quorum_id = quorum_with(queue, "w")
    names = [create_lane(queue, conductor, quorum_id=quorum_id, review=r, assignee_client_id="c") for r in REVIEWS]
    names.append(create_lane(queue, conductor, quorum_id=quorum_id))
    rejected_identically(queue, "denied", worker, "lane_review", [{"lane_id": n, "decision": "submit"} for n in names])


def test_assignee_cannot_resubmit_a_pending_or_approved_lane(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    quorum_id = quorum_with(queue, "w")
    for review in ("pending", "approved"):
        lane_id = create_lane(queue, conductor, quorum_id=quorum_id, review=review, assignee_client_id="w")
        rejected(queue, "review_closed", worker.lane_review, lane_id=lane_id, decision="submit")


def test_access_follows_participation_and_grants(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    quorum_id, registry = quorum_with(queue, "w"), queue.shampoo.registry
    call = {"lane_id": create_lane(queue, conductor, quorum_id=quorum_id, assignee_client_id="w"), "decision": "submit"}
    registry.quorum_set_participant(quorum_id, "w", participant=False)
    rejected(queue, "unknown_lane", worker.call, "lane_review", call)
    registry.quorum_set_participant(quorum_id, "w")
    registry.revoke("w", PROJECT)
    rejected(queue, "unknown_lane", worker.call, "lane_review", call)
    registry.grant("w", PROJECT)
    registry.disable_principal("w")
    rejected(queue, "unauthenticated", worker.call, "lane_review", call)
    registry.enable_principal("w")
    assert worker.call("lane_review", call)["review_state"] == "pending"


def test_retry_does_not_overwrite_a_later_decision(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"lane_id": create_lane(queue, conductor), "decision": "submit"}
    assert_idempotent(
        queue, conductor, "lane_review", call, call | {"decision": "approve"}, call | {"lane_id": MISSING}
    )
    conductor.lane_review(lane_id=call["lane_id"], decision="request-changes")
    again = conductor.call("lane_review", call, request_id="again")
    assert (again["review_state"], again.meta.replayed) == ("pending", True)
    assert read_lane(queue.shampoo, call["lane_id"])["review_state"] == "changes_requested"


def test_rejected_call_can_be_retried(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"lane_id": create_lane(queue, conductor), "decision": "approve"}
    again = reject_then_retry(queue, "nothing_under_review", conductor, "lane_review", call)
    conductor.lane_review(lane_id=call["lane_id"], decision="submit")
    assert again()["review_state"] == "approved"
