"""Reading and listing jobs, claims and lanes."""

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import pytest

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.results import JobInfo
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.operations.queries.history import job_history, lane_history, list_events
from shampoo_queue.operations.queries.lanes import list_lanes
from shampoo_queue.operations.queries.paging import Page
from shampoo_queue.operations.queries.records import STATUSES, list_claims, list_jobs, preview_job
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.storage.protocol import Operation
from tests.operations.helpers import MISSING_ID, PROJECT_A, WILDCARD, all_jobs, read_pages
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    PROJECTS,
    add_principals,
    create_sample_jobs,
    expected_status,
    stored_jobs,
)


def ids(jobs: Iterable[JobInfo]) -> list[str]:
    return [job.job_id for job in jobs]


# Jobs


def test_promotion_changes_no_query_result(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    clock.advance(3_600)

    def read_everything() -> list[Any]:
        listings = [list_jobs(WILDCARD, status=status) for status in (None, *STATUSES)]
        operations: list[Operation[Any]] = [*listings, list_claims(WILDCARD), count_jobs(WILDCARD)]
        return list(map(queue.shampoo.execute, operations))

    before = read_everything()
    assert queue.shampoo.ops.expire() == 30
    assert read_everything() == before


@pytest.mark.parametrize(("size", "payload", "truncated"), [(0, "", True), (3, "ä", True), (10**9, "äää", False)])
def test_payload_is_truncated_between_characters(queue: Queue, size: int, payload: str, truncated: bool) -> None:
    (job_id,) = queue.create(add_principals(queue)["boss"], project="a", payload="äää")
    detail = queue.shampoo.execute(preview_job(PROJECT_A, job_id, payload_bytes=size))
    assert (detail.payload, detail.payload_bytes, detail.truncated) == (payload, 6, truncated)


@pytest.mark.parametrize(("field", "value"), [("attempts", "-"), ("fence", "1.5"), ("state", "odd")])
def test_corrupt_job_has_status_damaged(unaudited: Queue, field: str, value: str) -> None:
    clients, shampoo = add_principals(unaudited), unaudited.shampoo
    (job_id,) = unaudited.create(clients["boss"], project="a")
    clients["a"].release(clients["a"].job_claim())
    unaudited.command("HSET", unaudited.key("job", job_id), field, value)
    assert not clients["a"].job_claim()
    assert ids(shampoo.ops.jobs(status="damaged").entries) == [job_id]
    assert shampoo.ops.explain(job_id).reason == "damaged"
    assert shampoo.execute(count_jobs(WILDCARD)).damaged == 1
    assert shampoo.execute(count_jobs(PROJECT_A)).damaged is None


@pytest.mark.costly
def test_job_filters_match_the_stored_jobs(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    stored = {job_id: job | {"status": expected_status(job, clock.now)} for job_id, job in stored_jobs(queue).items()}
    assert {job["status"] for job in stored.values()} == set(STATUSES) - {"damaged"}
    by_change = sorted(stored, key=lambda job_id: -int(stored[job_id]["last_event"]))
    creations = read_pages(lambda **page: queue.shampoo.execute(list_events(WILDCARD, **page)), event="job.created")
    by_creation = [event["entity_id"] for event in creations]
    cases: list[dict[str, Any]] = [
        {},
        *({"status": status} for status in STATUSES),
        {"kind": "k"},
        {"kind": "none"},
        {"project": "a"},
        {"project": ""},
        {"project": "a", "kind": "l", "status": "expired"},
        {"owner": "all"},
        {"owner": "one-b", "status": "exhausted"},
        {"lane_id": "not an ID"},
    ]
    for filters in cases:
        jobs = read_pages(queue.shampoo.ops.jobs, limit=7, **filters)
        newest_first = by_change if filters.get("status") == "failed" else by_creation
        expected = [job_id for job_id in newest_first if filters.items() <= stored[job_id].items()]
        assert sorted(ids(jobs)) == sorted(expected), filters
        if filters.get("status") in (None, "queued", "completed", "failed"):
            assert ids(jobs) == expected, filters
        else:
            order = [(job.lease_until or job.due_at or job.changed_at, job.job_id) for job in jobs]
            assert order == sorted(order, reverse=filters["status"] not in ("delayed", "retrying")), filters
        assert all(job.status == stored[job.job_id]["status"] for job in jobs)


def test_jobs_of_a_lane_are_listed_in_creation_order(queue: Queue) -> None:
    clients = add_principals(queue)
    conductor, registry = clients["boss"], queue.shampoo.registry
    lane_id, hidden_lane = (conductor.lane_create(quorum_id=registry.quorum_open(project)).lane_id for project in "ab")
    created = []
    for kind in ["email", "render"] * 3 + ["email"]:
        created += queue.create(conductor, kind=kind, lane_id=lane_id)
        queue.create(conductor, kind="email", lane_id=hidden_lane)
    claim = clients["a"].job_claim(kind="email")
    for size in (1, 3, 7, 100):
        assert ids(all_jobs(queue, PROJECT_A, limit=size, lane_id=lane_id)) == created[::-1]
        assert ids(all_jobs(queue, PROJECT_A, limit=size, lane_id=lane_id, kind="render")) == created[5::-2]
    assert ids(all_jobs(queue, PROJECT_A, lane_id=lane_id, status="claimed")) == [claim.job_id]
    assert all_jobs(queue, PROJECT_A, lane_id=hidden_lane) == []


@pytest.mark.parametrize("held", ["first", "middle", "last"])
def test_a_lease_on_any_listed_job_opens_its_lane(queue: Queue, held: str) -> None:
    clients = add_principals(queue)
    lane_id = clients["boss"].lane_create(quorum_id=queue.shampoo.registry.quorum_open("a")).lane_id
    for kind in ("first", "middle", "last"):
        queue.create(clients["boss"], kind=kind, lane_id=lane_id)
        clients["a" if kind == held else "all"].job_claim(kind=kind)
    lanes = {job.kind: job.lane for job in queue.shampoo.execute(list_jobs(PROJECT_A)).entries}
    assert lanes[held] is not None
    assert all(job.lane is None for job in queue.shampoo.execute(list_jobs(PROJECT_A, owner="all")).entries)


@pytest.mark.costly
def test_search_returns_a_short_page_at_its_deadline(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.queries.paging.PAGE_SECONDS", 0)
    conductor = add_principals(queue)["boss"]
    rare = queue.create(conductor, kind="rare", project="a")
    conductor.job_claim(kind="rare")
    conductor.job_complete(job_id=rare[0], outcome="completed")
    conductor.create_many([{"kind": "k", "project": "a"}] * 600)
    page = queue.shampoo.ops.jobs(status="completed")
    assert not page.entries and page.cursor
    assert ids(read_pages(queue.shampoo.ops.jobs, status="completed")) == rare
    assert len(queue.shampoo.history(limit=500)) == 500  # Has no cursor, so it must not stop early.


def test_paging_has_no_gaps_or_duplicates_while_jobs_change(queue: Queue) -> None:
    rng, clients = random.Random(0), add_principals(queue)
    unchanged = queue.create(clients["boss"], 30, kind="l", project="a")
    changing = queue.create(clients["boss"], 30, project="a")

    def read_and_change(cursor: str | None) -> Page[JobInfo]:
        page = queue.shampoo.ops.jobs(limit=rng.randint(1, 10), cursor=cursor)
        for claim in clients["a"].claim_many(rng.randint(1, 6), kind="k"):
            clients["a"].release(claim)
        queue.create(clients["boss"], kind="new", project="a")
        return page

    listed = ids(read_pages(read_and_change))
    assert len(listed) == len(set(listed))
    assert set(unchanged) <= set(listed) <= {*unchanged, *changing}


@pytest.mark.costly
@pytest.mark.parametrize(("status", "kinds"), [("failed", 300), ("exhausted", 1), ("exhausted", 300), ("delayed", 2)])
def test_cursor_survives_removing_the_listed_jobs(unaudited: Queue, status: JobStatus, kinds: int) -> None:
    """The jobs of a batch have equal scores, and 300 kinds need two pages of queues."""
    clients, ops = add_principals(unaudited), unaudited.shampoo.ops
    options = {"project": "a", "max_attempts": 1, "delay_seconds": 900 if status == "delayed" else 0}
    clients["boss"].create_many({"kind": f"k{n % kinds}", **options} for n in range(300))
    claims = clients["a"].claim_many(300)
    clients["a"].finish_many([JobOutcome(claim, "failed" if status == "failed" else "released") for claim in claims])
    expected = ids(all_jobs(unaudited, PROJECT_A, status=status))
    assert len(set(expected)) == 300
    remove = partial(ops.cancel_many, reason="r") if status == "delayed" else ops.retry_many

    def read_and_remove(cursor: str | None) -> Page[JobInfo]:
        page = ops.jobs(status=status, limit=45, cursor=cursor)
        assert not remove(ids(page.entries[-3:])).rejected
        return page

    assert ids(read_pages(read_and_remove)) == expected


def test_last_page_has_no_cursor_and_limit_is_clamped(queue: Queue) -> None:
    add_principals(queue)["boss"].create_many([{"kind": "k", "project": "a"}] * 101)
    first = queue.shampoo.ops.jobs(limit=10**9)
    last = queue.shampoo.ops.jobs(limit=0, cursor=first.cursor)
    assert (len(first.entries), len(last.entries), last.cursor) == (100, 1, "")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("status", "open"),
        ("status", ""),
        ("kind", 3),
        ("kind", ""),
        ("kind", "x" * 129),
        ("lane_id", ""),
        ("owner", "\ud800"),
        ("project", True),
        ("limit", "3"),
        ("limit", True),
    ],
)
def test_invalid_filter_is_rejected(name: str, value: Any) -> None:
    with pytest.raises(InvalidArgument, match=name):
        next(list_jobs(WILDCARD, **{name: value}))


def test_malformed_cursor_is_rejected_before_any_request() -> None:
    cursors = (
        "-1",
        "+1",
        " 1",
        "1\n",
        "٣",
        "²",
        "1_0",
        "1-0",
        "1e3",
        "(1",
        "+",
        "$",
        "\0",
        "\ud800",
        "9" * 19,
        0,
        b"1",
    )
    readers: list[Callable[..., Operation[Any]]] = [
        partial(list_jobs, WILDCARD),
        partial(list_jobs, WILDCARD, status="failed"),
        partial(list_lanes, Operator("operator")),
        partial(list_events, WILDCARD),
        partial(job_history, WILDCARD, MISSING_ID),
        partial(lane_history, WILDCARD, MISSING_ID),
    ]
    for read in readers:
        for cursor in cursors:
            with pytest.raises(InvalidArgument, match="invalid cursor"):
                next(read(cursor=cursor))


@pytest.mark.parametrize(("cursor", "expected"), [("", 1), ("0", 0), ("000", 0), ("9" * 18, 1)])
def test_cursor_outside_the_history_is_not_an_error(queue: Queue, cursor: str, expected: int) -> None:
    conductor, ops, run = add_principals(queue)["boss"], queue.shampoo.ops, queue.shampoo.execute
    lane_id = conductor.lane_create(quorum_id=queue.shampoo.registry.quorum_open("a")).lane_id
    (job_id,) = queue.create(conductor, lane_id=lane_id)
    assert len(ops.jobs(cursor=cursor).entries) == expected
    assert len(ops.jobs(cursor=cursor, lane_id=lane_id).entries) == expected
    assert len(ops.lanes(cursor=cursor).entries) == expected
    assert len(run(list_events(PROJECT_A, cursor=cursor)).entries) == expected
    assert len(run(job_history(PROJECT_A, job_id, cursor=cursor)).entries) == (0 if cursor else 1)


# Claims


@pytest.mark.costly
def test_claims_are_ordered_by_lease_expiry(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    stored = stored_jobs(queue)
    leases = sorted(
        (int(job.get("lease_until") or job["ready_at"]), job_id)
        for job_id, job in stored.items()
        if job["state"] == "claimed"
    )
    expired = [job_id for until, job_id in leases if until <= clock.now]
    live = [job_id for until, job_id in leases if until > clock.now]

    def listed(**filters: Any) -> tuple[list[str], bool]:
        result = queue.shampoo.execute(list_claims(WILDCARD, **filters))
        return ids(result.claims), result.more

    assert listed() == (expired + live, False)
    assert listed(limit=3) == (expired[:3], True)
    assert listed(kind="l") == ([job_id for job_id in expired + live if stored[job_id]["kind"] == "l"], False)


def test_own_claims_are_found_behind_hidden_claims_and_queued_jobs(unaudited: Queue) -> None:
    clients, run = add_principals(unaudited), unaudited.shampoo.execute
    clients["boss"].create_many([{"kind": "k", "project": "b"}] * 300)
    assert len(clients["star"].claim_many(300, lease_seconds=600)) == 300
    clients["boss"].create_many([{"kind": "k", "project": "a"}] * 300)
    claim = clients["a"].job_claim(lease_seconds=3_600)
    result = run(list_claims(PROJECT_A))
    assert (ids(result.claims), result.more) == ([claim.job_id], False)
    assert ids(run(list_claims(WILDCARD, limit=None, owner="a")).claims) == [claim.job_id]


# Lanes


@pytest.mark.costly
def test_lanes_are_filtered_and_paged_newest_first(queue: Queue) -> None:
    conductor = add_principals(queue)["boss"]
    quorums = {project: queue.shampoo.registry.quorum_open(project) for project in PROJECTS}
    lanes = {}
    for n in range(130):
        project, state = PROJECTS[n % 3], ("open", "in_progress", "cancelled")[n // 3 % 3]
        assignee = "star" if n % 50 else "all"
        lane_id = conductor.lane_create(quorum_id=quorums[project], assignee_client_id=assignee).lane_id
        if state != "open":
            conductor.call("lane_set_state", {"lane_id": lane_id, "state": state})
        lanes[lane_id] = {"project": project, "state": state, "quorum_id": quorums[project], "assignee": assignee}
    cases: list[dict[str, str]] = [
        {},
        {"project": ""},
        {"state": "cancelled", "quorum_id": quorums["a"]},
        {"assignee": "all"},
    ]
    for filters in cases:
        expected = [lane_id for lane_id in reversed(lanes) if filters.items() <= lanes[lane_id].items()]
        for size in (7, 100):
            assert [lane["lane_id"] for lane in read_pages(queue.shampoo.ops.lanes, limit=size, **filters)] == expected
    with pytest.raises(InvalidArgument):
        queue.shampoo.ops.lanes(state="unknown")  # type: ignore[arg-type]


def test_empty_filters_are_rejected_instead_of_ignored(queue: Queue) -> None:
    ops = queue.shampoo.ops
    for query in (
        lambda: ops.jobs(kind=""),
        lambda: ops.jobs(lane_id=""),
        lambda: ops.jobs(owner=""),
        lambda: ops.jobs(status=""),  # type: ignore[arg-type]
        lambda: ops.lanes(assignee=""),
        lambda: ops.lanes(quorum_id=""),
        lambda: ops.explain_claim("w", ""),
        lambda: ops.explain_claim("w", None, ""),
    ):
        with pytest.raises(InvalidArgument):
            query()
