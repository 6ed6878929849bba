"""Which jobs a claim for several kinds gets."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from tests.operations.helpers import worker_claim
from tests.support.queue import Clock, Queue
from tests.system.model.harness import parse_time

PROJECTS = [f"p{n}" for n in range(40)]


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", *PROJECTS, conductor=True)


@pytest.mark.parametrize("count", [1, 6])
def test_priority_applies_across_kinds(client: Client, count: int) -> None:
    jobs = [("a", -1), ("b", 0), ("c", 2), ("a", 1), ("b", 9), ("a", 5), ("other", 50)]
    client.create_many({"kind": kind, "priority": priority, "payload": str(priority)} for kind, priority in jobs)
    claims = [claim for _ in range(6 // count) for claim in worker_claim(client, "abc", count).claims]
    assert [claim.payload for claim in claims] == ["9", "5", "2", "1", "0", "-1"]


@pytest.mark.parametrize("count", [1, 2, 3, 6])
def test_kinds_of_equal_priority_take_turns(client: Client, count: int) -> None:
    client.create_many({"kind": kind} for kind in "a" * 20 + "b" * 10 + "c" * 10)
    for _ in range(3):
        kinds = "".join(worker_claim(client, "abc", count).kinds for _ in range(6 // count))
        assert Counter(kinds) == {"a": 2, "b": 2, "c": 2}


@pytest.mark.parametrize("count", [1, 4])
@pytest.mark.parametrize(
    ("project_count", "grants", "listed"),
    [(2, PROJECTS[:2], False), (4, PROJECTS, False), (20, PROJECTS[:20], False), (40, ["*"], False), (20, ["*"], True)],
    ids=["few grants", "many grants", "some of many projects", "star", "listed"],
)
def test_projects_take_turns_kind_by_kind(
    queue: Queue, client: Client, *, project_count: int, grants: list[str], listed: bool, count: int
) -> None:
    served = PROJECTS[:project_count]
    with_work = PROJECTS if project_count == 20 else served
    client.create_many({"kind": kind, "project": served[0], "priority": 9} for kind in "ab" * 40)
    client.create_many({"kind": "a", "project": project} for project in with_work[1:] * 20)
    worker, projects = queue.principal("w", *grants), tuple(served) if listed else None
    replies = [worker_claim(worker, "abcd", count, projects=projects) for _ in range(4 * (project_count + 1) // count)]
    jobs = Counter(project for reply in replies for project in reply.projects)
    assert jobs == dict.fromkeys(served, 4) | {served[0]: 8}, "the project with two kinds has two turns in each round"


@pytest.mark.parametrize("kinds", ["a", "ab", [""]], ids=["one kind", "several", "any"])
def test_listed_projects_narrow_the_grants_but_do_not_widen_them(queue: Queue, client: Client, kinds: Any) -> None:
    client.create_many({"kind": "a", "project": project} for project in PROJECTS[:3])
    worker = queue.principal("w", "p0", "p1")
    assert worker_claim(worker, kinds, 9, projects=("p2",)).projects == []
    assert worker_claim(worker, kinds, 9, projects=("p1", "p2")).projects == ["p1"]


@pytest.mark.parametrize("other_free", [(0, 1, 1), (0, 1, 0), (1, 1, 0)], ids=str)
@pytest.mark.parametrize("project_count", [2, 3, 4])
def test_claims_with_other_free_kinds_starve_no_project(
    client: Client, project_count: int, other_free: tuple[int, ...]
) -> None:
    projects = PROJECTS[:project_count]
    client.create_many({"kind": kind, "project": project} for project in projects for kind in "abc" * 20)
    served = set()
    for _ in range(3 * project_count):
        for free in ((1, 0, 1), other_free):
            (claim,) = worker_claim(client, "abc", free=free).claims
            served.add((claim.meta.project, claim.kind))
    assert served == {(project, kind) for project in projects for kind in "abc"}


@pytest.mark.parametrize("project_count", [1, 2])
def test_claims_with_other_free_kinds_starve_no_kind(client: Client, project_count: int) -> None:
    projects = PROJECTS[:project_count]
    client.create_many({"kind": kind, "project": project} for project in projects for kind in "abc" * 20)
    served = set()
    for _ in range(4 * project_count):
        for free in ((1, 1, 1), (1, 0, 0)):
            (claim,) = worker_claim(client, "abc", free=free).claims
            served.add((claim.meta.project, claim.kind))
    assert served == {(project, kind) for project in projects for kind in "abc"}


def test_busy_workers_of_one_kind_do_not_delay_a_projects_other_kind(client: Client) -> None:
    client.create_many({"kind": kind, "project": project} for project in ("p0", "p1") for kind in "b" + "a" * 9)
    assert worker_claim(client, "a", projects=("p0",)).projects == ["p0"]
    assert worker_claim(client, "bc").projects == ["p0"]


@pytest.mark.parametrize("grants", [["*"], PROJECTS], ids=["star", "many grants"])
def test_paused_projects_cost_a_claim_no_extra_call(queue: Queue, client: Client, grants: list[str]) -> None:
    kinds = "abcdefghij"
    for project in PROJECTS[:-1]:
        queue.shampoo.ops.pause("project", project)
    client.create_many({"kind": kind, "project": project} for project in PROJECTS for kind in kinds)
    assert worker_claim(queue.principal("w", *grants), kinds).projects == [PROJECTS[-1]]


@pytest.mark.parametrize(("grant", "expected"), [("last", ["last"]), ("*", ["last"]), ("other", [])])
def test_claim_continues_past_the_work_bound(unaudited: Queue, grant: str, expected: list[str]) -> None:
    """Each of 100 groups was filled by a job of kind z. Its markers in other kinds come first, and yield nothing."""
    projects = [f"p{n}" for n in range(100)]
    client = unaudited.principal("c", *projects, "last", conductor=True)
    client.create_many({"kind": kind, "project": project, "group": "g"} for project in projects for kind in "zabcde")
    assert len(client.claim_many(100, kind="z")) == 100
    client.enqueue(kind="a", project="last")
    worker = unaudited.principal("w", *projects, grant)
    replies = [worker_claim(worker, "abcde", 2, waiter="w")]
    assert replies[0].cursor is not None
    assert replies[0].poll_seconds is None, "it stopped at the bound, so it does not wait"
    while replies[-1].cursor is not None:
        assert len(replies) < 10
        replies.append(worker_claim(worker, "abcde", 2, cursor=replies[-1].cursor))
    assert [project for reply in replies for project in reply.projects] == expected


@pytest.mark.parametrize("change", ["no limit", "no rate", "resume", "other kind"])
def test_claim_of_any_kind_finds_a_project_again_that_only_had_blocked_work(
    queue: Queue, client: Client, change: str
) -> None:
    ops = queue.shampoo.ops
    ops.limit_kind("unused", 1)  # so that the profile has limits in any case
    client.create_many({"kind": "a", "project": project} for project in ("p0", "p1"))
    if change == "resume":
        ops.pause("kind", "a")
    elif change == "no rate":
        ops.rate_limit_kind("a", "1/h")
    else:
        ops.limit_kind("a", 1)
    client.job_claim()
    assert not client.job_claim()

    if change == "resume":
        ops.resume("kind", "a")
    elif change == "no rate":
        ops.rate_limit_kind("a", None)
    elif change == "no limit":
        ops.limit_kind("a", None)
    else:
        client.enqueue(kind="b", project="p1")
    assert "p1" in [claim.meta.project for claim in client.claim_many(2)]


def test_claims_of_any_kind_take_turns_at_a_limit_beside_other_work(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.limit_kind("render", 1)
    client.create_many([{"kind": "render", "project": "p0"}] * 9)
    client.create_many({"kind": kind, "project": "p1"} for kind in ["render", *["email"] * 9])
    renders = []
    for _ in range(3):
        for claim in (client.job_claim(), client.job_claim()):
            client.complete(claim)
            if claim.kind == "render":
                renders.append(claim.meta.project)
    assert renders == ["p0", "p1", "p0"]


@pytest.mark.parametrize("project_count", [1, 3])
@pytest.mark.parametrize(
    ("count", "slots", "expected"),
    [
        (20, {"free": (1, 0, 3)}, {"a": 1, "c": 3}),
        (20, {"free": (1, 9, 2), "pooled": 2, "pool_free": 4}, {"a": 1, "b": 3, "c": 2}),
        (2, {"pooled": 2, "pool_free": 0}, {"c": 2}),
    ],
    ids=["kinds", "pool", "total"],
)
def test_claim_fills_the_free_slots_and_no_more(
    client: Client, project_count: int, count: int, slots: dict[str, Any], expected: dict[str, int]
) -> None:
    client.create_many({"kind": kind, "project": project} for project in PROJECTS[:project_count] for kind in "abc" * 9)
    assert Counter(worker_claim(client, "abc", count, **slots).kinds) == expected


def test_each_kind_gets_its_own_lease(queue: Queue, client: Client, clock: Clock) -> None:
    client.create_many({"kind": kind} for kind in "abcabc")
    seconds = {"a": 10, "b": 20, "c": 30}
    claims = worker_claim(client, "abc", 6, lease_seconds=(10, 20, 30)).claims
    assert len(claims) == 6
    for claim in claims:
        assert claim.meta.lease_seconds == seconds[claim.kind]
        assert parse_time(claim.lease_until) == clock.now + seconds[claim.kind] * 1000
    clock.advance(10)
    assert worker_claim(client, "abc", 6).kinds == "aa"


def test_one_claim_takes_up_to_1000_kinds(client: Client) -> None:
    kinds = [f"k{n}" for n in range(1_000)]
    client.create_many([{"kind": "k0"}, {"kind": "k999", "priority": 1}])
    assert [claim.kind for claim in worker_claim(client, kinds, 3, waiter="w").claims] == ["k999", "k0"]
    with pytest.raises(InvalidArgument, match="1,000"):
        worker_claim(client, [*kinds, "one more"])


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("kinds", ["a", "ab"])
def test_batch_stops_at_the_byte_limit(client: Client, kinds: str, group: str | None) -> None:
    job = {"payload": "x" * (limit("batch_bytes") // 4), "group": group, "group_limit": group and 9}
    client.create_many({"kind": kind, **job} for kind in kinds * (6 // len(kinds)))
    first = worker_claim(client, kinds, 9, waiter="w")
    assert (len(first.claims), first.poll_seconds) == (4, None)
    assert first.cursor is not None
    assert len(worker_claim(client, kinds, 9, cursor=first.cursor).claims) == 2
