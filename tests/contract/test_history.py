"""Every change records an event, and replaying the events yields the current state."""

from typing import Any

import pytest

from shampoo_queue import Event
from shampoo_queue.admin.checks.replay import replay
from shampoo_queue.contract import FIELDS_BY_EVENT, TOOLS
from shampoo_queue.operations.manage.controls import PauseTarget
from tests.contract.helpers import MISSING, PROJECT, create_lane, quorum_with, rejected, single_backend
from tests.support.queue import Clock, Queue
from tests.support.records import read_job, read_lane

FIELDS = ("event", "entity_id", "project", "actor", "holder", "at", "from", "to", "attempts", "fence", "request_id")


def run_every_operation(queue: Queue, clock: Clock) -> dict[str, str]:
    """Cause each type of event at least once, and return the IDs of the entities created."""
    registry, ops = queue.shampoo.registry, queue.shampoo.ops
    registry.add_principal("c", conductor=True, grants=["", PROJECT])
    registry.add_principal("w", grants=[PROJECT])
    conductor, worker = queue.shampoo.client("c", holder="c/1"), queue.shampoo.client("w", holder="w/1")
    registry.grant("w", "q")
    registry.revoke("w", "q")
    registry.set_conductor("w")
    registry.set_conductor("w", False)
    registry.disable_principal("w")
    registry.enable_principal("w")
    quorum = registry.quorum_open(PROJECT, ["w"])
    registry.quorum_set_participant(quorum, "w", participant=False)
    registry.quorum_set_participant(quorum, "w")
    task = registry.add_task("t")
    lane_id = conductor.lane_create(quorum_id=quorum, task_id=task, assignee_client_id="w").lane_id
    registry.close_task(task)
    registry.quorum_close(quorum)
    first = conductor.job_create(kind="k", lane_id=lane_id, payload="x").job_id
    untagged = conductor.job_create(kind="u").job_id
    worker.job_claim(lease_seconds=10)
    clock.advance(10)
    conductor.job_claim(kind="k")
    conductor.job_release(job_id=first)
    worker.job_claim()
    worker.job_complete(job_id=first, outcome="failed", result_ref="r")
    ops.retry(first)
    worker.defer(worker.job_claim())
    worker.job_claim()
    worker.job_complete(job_id=first, outcome="completed")
    ops.cancel(untagged, "enough")
    ops.limit_kind("k", 4)
    ops.limit_kind("k", None)
    ops.rate_limit_kind("k", "9/s")
    ops.pause("kind", "k")
    ops.resume("kind", "k")
    targets: tuple[tuple[PauseTarget, str], ...] = (("principal", "w"), ("holder", "w/1"), ("project", PROJECT))
    for what, name in targets:
        ops.pause(what, name)
        ops.resume(what, name)
    ops.change_setting("max_jobs", 9, project=PROJECT)
    ops.change_setting("keep_jobs", None)
    ops.pause_profile("moving")
    ops.resume_profile()
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    worker.lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_merge(lane_id=lane_id, outcome="skipped")
    token = registry.issue_token("w")
    newer = registry.rotate_token(token.token_id)
    registry.revoke_token(newer.token_id)
    tokens = {"token": token.token_id, "newer token": newer.token_id}
    return {"quorum": quorum, "lane": lane_id, "job": first, "untagged": untagged} | tokens


def summarize(event: Event) -> tuple[Any, ...]:
    """Return an event without the fields that other tests check."""
    omitted = ("id", "at", "request_id", "event", "entity_id", "actor", "holder")
    rest = {name: value for name, value in event.items() if name not in omitted}
    return event.event, event.entity_id, event.actor, rest


def test_every_operation_records_its_event(queue: Queue, clock: Clock) -> None:
    start = clock.now
    ids = run_every_operation(queue, clock)
    job, untagged, lane_id, quorum = ids["job"], ids["untagged"], ids["lane"], ids["quorum"]
    p: dict[str, Any] = {"project": PROJECT}
    first, second = {"attempts": 1, "fence": start}, {"attempts": 2, "fence": start + 10_000}
    third, again = {"attempts": 3, "fence": start + 10_001}, {"attempts": 1, "fence": start + 10_002}
    last = {"attempts": 1, "fence": start + 10_003}
    cancelled = {"attempts": 0, "reason": "enough", "cancelled": True}
    claim, end = {"from": "queued", "to": "claimed"}, {"from": "claimed"}
    events = queue.shampoo.history(limit=1000)
    assert [summarize(event) for event in events] == [
        ("principal.added", "c", "operator", {"to": "conductor"}),
        ("principal.granted", "c", "operator", {"project": ""}),
        ("principal.granted", "c", "operator", p),
        ("principal.added", "w", "operator", {"to": "live"}),
        ("principal.granted", "w", "operator", p),
        ("principal.granted", "w", "operator", {"project": "q"}),
        ("principal.revoked", "w", "operator", {"project": "q"}),
        ("principal.conductor_set", "w", "operator", {"from": "0", "to": "1"}),
        ("principal.conductor_set", "w", "operator", {"from": "1", "to": "0"}),
        ("principal.disabled", "w", "operator", {"from": "live", "to": "disabled"}),
        ("principal.enabled", "w", "operator", {"from": "disabled", "to": "live"}),
        ("quorum.opened", quorum, "operator", p | {"to": "open"}),
        ("quorum.participant_added", quorum, "operator", p | {"reason": "w"}),
        ("quorum.participant_removed", quorum, "operator", p | {"reason": "w"}),
        ("quorum.participant_added", quorum, "operator", p | {"reason": "w"}),
        ("task.added", "t", "operator", {"to": "live"}),
        ("lane.created", lane_id, "c", p | {"to": "open"}),
        ("task.closed", "t", "operator", {"from": "live", "to": "closed"}),
        ("quorum.closed", quorum, "operator", p | {"from": "open", "to": "closed"}),
        ("job.created", job, "c", p | {"to": "queued"}),
        ("job.created", untagged, "c", {"project": "", "to": "queued"}),
        ("job.claimed", job, "w", p | claim | first),
        ("job.reclaimed", job, "c", p | {"reason": "w"}),
        ("job.claimed", job, "c", p | {"from": "claimed", "to": "claimed"} | second),
        ("job.released", job, "c", p | end | {"to": "queued"} | second),
        ("job.claimed", job, "w", p | claim | third),
        ("job.failed", job, "w", p | end | {"to": "failed"} | third),
        ("job.requeued", job, "operator", p | {"from": "failed", "to": "queued"} | third | {"attempts": 0}),
        ("job.claimed", job, "w", p | claim | again),
        ("job.deferred", job, "w", p | end | {"to": "queued"} | again | {"attempts": 0}),
        ("job.claimed", job, "w", p | claim | last),
        ("job.completed", job, "w", p | end | {"to": "completed"} | last),
        ("job.failed", untagged, "operator", {"project": "", "from": "queued", "to": "failed"} | cancelled),
        ("kind.limited", "k", "operator", {"from": "", "to": "4"}),
        ("kind.limited", "k", "operator", {"from": "4", "to": ""}),
        ("kind.rate_limited", "k", "operator", {"from": "", "to": "9/s"}),
        ("kind.paused", "k", "operator", {}),
        ("kind.resumed", "k", "operator", {}),
        ("principal.drained", "w", "operator", {}),
        ("principal.resumed", "w", "operator", {}),
        ("holder.drained", "w/1", "operator", {}),
        ("holder.resumed", "w/1", "operator", {}),
        ("project.drained", PROJECT, "operator", p),
        ("project.resumed", PROJECT, "operator", p),
        ("project.limited", PROJECT, "operator", p | {"from": "", "to": "9", "reason": "max_jobs"}),
        ("profile.set", queue.profile, "operator", {"from": "", "to": "none", "reason": "keep_jobs"}),
        ("profile.paused", queue.profile, "operator", {"reason": "moving"}),
        ("profile.resumed", queue.profile, "operator", {}),
        ("lane.state_changed", lane_id, "c", p | {"from": "open", "to": "in_progress"}),
        ("lane.reviewed", lane_id, "w", p | {"from": "", "to": "pending"}),
        ("lane.merged", lane_id, "c", p | {"from": "", "to": "skipped"}),
        ("token.issued", ids["token"], "operator", {"to": "live", "reason": "w"}),
        ("token.replaced", ids["token"], "operator", {"from": "live", "to": "live", "reason": "w"}),
        ("token.issued", ids["newer token"], "operator", {"to": "live", "reason": "w"}),
        ("token.revoked", ids["newer token"], "operator", {"from": "live", "to": "revoked", "reason": "w"}),
    ]  # fmt: skip
    # Covered by the doctor, schedule, triage and pause tests.
    elsewhere = {"profile.repaired", "profile.scheduled", "profile.unscheduled"}
    elsewhere |= {"profile.schedule_paused", "profile.schedule_resumed"}
    elsewhere |= {"job.expedited", "profile.group_resumed", "holder.expired"}
    elsewhere |= {"job.saved", "job.message_sent", "job.values_dropped"}  # see test_values.py of the engine
    assert (
        {event.event for event in events}
        == set(FIELDS_BY_EVENT) - elsewhere
        >= {name for tool in TOOLS for name in tool.events}
    )


def test_events_have_only_their_declared_fields(queue: Queue, clock: Clock) -> None:
    run_every_operation(queue, clock)
    for number, event in enumerate(queue.shampoo.history(limit=1000), 1):
        assert event.id == number
        fields = {"event", "entity_id", "actor", "at", *FIELDS_BY_EVENT[event.event]}
        assert fields <= event.keys() - {"id"} <= {*FIELDS, "reason", "cancelled"}
        assert all(value != "" for name, value in event.items() if name not in fields)
        operators = event.event.startswith(("principal", "quorum", "task", "kind")) or event.actor == "operator"
        assert operators or event.holder == f"{event.actor}/1"
        assert event.at == ("2027-01-15T08:00:00.000Z" if number < 23 else "2027-01-15T08:00:10.000Z")


@single_backend
def test_absent_event_field_is_none(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    (event,) = queue.shampoo.history(job_id)
    assert (event.to, event.from_, event.fence, event.reason) == ("queued", None, None, None)
    assert (event["to"], "from" in event) == ("queued", False)
    with pytest.raises(AttributeError):
        _ = event.owner  # type: ignore[attr-defined]


def test_event_records_request_id_and_holder(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True, holder="process-7")
    named = conductor.call("job_create", {"kind": "k", "project": PROJECT}, request_id="mine", holder="with\ttab")
    plain = conductor.job_create(kind="k", project=PROJECT)
    for job_id, request_id, holder in (
        (named["job_id"], "mine", "with\ttab"),
        (plain.job_id, plain.request_id, "process-7"),
    ):
        (event,) = queue.shampoo.history(job_id)
        assert (event.request_id, event.holder, event.actor) == (request_id, holder, "c")


def test_history_is_paged_oldest_first(queue: Queue, clock: Clock) -> None:
    run_every_operation(queue, clock)
    whole = queue.shampoo.history(limit=1000)
    assert queue.shampoo.history() == whole
    read: list[Event] = []
    while page := queue.shampoo.history(after=read[-1].id if read else None, limit=4):
        assert len(page) <= 4
        read += page
    assert read == whole
    assert queue.shampoo.history(after=str(whole[2].id), limit=1) == whole[3:4]
    assert queue.shampoo.history(after=0) == whole
    assert queue.shampoo.history(after=10**17) == []


def test_entity_history_matches_the_profile_history(queue: Queue, clock: Clock) -> None:
    ids = run_every_operation(queue, clock)
    whole = queue.shampoo.history(limit=1000)
    for entity_id in (*ids.values(), "c", "w", "t"):
        own = [event for event in whole if event.entity_id == entity_id]
        assert queue.shampoo.history(entity_id) == own
        assert queue.shampoo.history(entity_id, limit=2) == own[:2]
        assert queue.shampoo.history(entity_id, after=own[1].id) == own[2:]
        assert queue.shampoo.history(entity_id, after=own[0].id, limit=1) == own[1:2]
        assert queue.shampoo.history(entity_id, after=own[-1].id) == []


@pytest.mark.costly
@single_backend
def test_page_size_is_capped_except_for_one_entity(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    for _ in range(550):
        registry.grant("w", "a")
        registry.revoke("w", "a")
    for entity_id, count in (("w", 1_101), (None, 1_000)):
        first = queue.shampoo.history(entity_id, limit=5_000)
        assert [event.id for event in first] == list(range(1, count + 1))
        assert [e.id for e in queue.shampoo.history(entity_id, after=1_000)] == list(range(1_001, 1_101))


def test_unknown_entity_has_no_history(queue: Queue) -> None:
    queue.principal("w")
    for name in (MISSING, "nobody", "W", "w*", "*", "\0", "x" * 10_240):
        assert queue.shampoo.history(name) == []


@single_backend
def test_invalid_arguments_are_rejected(queue: Queue) -> None:
    bad: list[Any] = [-1, "-1", "x", "", "1-0", 1.5, True, "１", "1" * 19, [], b"1"]
    for after in bad:
        rejected(queue, "invalid_argument", queue.shampoo.history, after=after)
    for limit in ("1", 1.0, True, None):
        rejected(queue, "invalid_argument", queue.shampoo.history, limit=limit)  # type: ignore[arg-type]
    for entity_id in ("", "\ud800", 7, b"w"):
        rejected(queue, "invalid_argument", queue.shampoo.history, entity_id)  # type: ignore[arg-type]


def test_errors_replays_and_reads_record_no_event(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor, quorum_id=quorum_with(queue))
    (job_id,) = queue.create(conductor, project=PROJECT)
    claim = conductor.job_claim(request_id="r", lease_seconds=10)
    conductor.lane_set_state(lane_id=lane_id, state="cancelled", request_id="s")
    before = queue.shampoo.history(limit=1000)
    conductor.job_claim(request_id="r", lease_seconds=10)
    conductor.job_claim()
    conductor.lane_list()
    conductor.lane_set_state(lane_id=lane_id, state="cancelled", request_id="s")
    rejected(queue, "illegal_lane_transition", conductor.lane_set_state, lane_id=lane_id, state="open")
    clock.advance(10)
    queue.shampoo.ops.expire()
    assert queue.shampoo.history(limit=1000) == before
    conductor.job_complete(job_id=claim.job_id, outcome="completed")
    conductor.job_complete(job_id=claim.job_id, outcome="completed")
    assert queue.events(job_id)[-2:] == ["job.claimed", "job.completed"]


def test_replaying_history_yields_the_current_state(queue: Queue, clock: Clock) -> None:
    ids = run_every_operation(queue, clock)
    job_fields, lane_fields = ("state", "owner", "attempts", "fence"), ("state", "review_state", "merge_state")
    current = {}
    for entity_id, record, names in (
        (ids["job"], dict(read_job(queue.shampoo, ids["job"])), job_fields),
        (ids["untagged"], dict(read_job(queue.shampoo, ids["untagged"])), job_fields),
        (ids["lane"], dict(read_lane(queue.shampoo, ids["lane"])), lane_fields),
    ):
        current[entity_id] = {name: record[name] for name in names}
    current[ids["untagged"]] |= {"owner": "", "fence": 0}  # as in events, which have no None
    events = queue.shampoo.history(limit=1000)
    assert replay(events) == current
