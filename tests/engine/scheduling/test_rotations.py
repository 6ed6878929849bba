"""Which jobs a claim for several kinds gets."""

from collections import Counter
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from tests.operations.helpers import worker_claim
from tests.support.queue import Clock, Queue
from tests.system.model.harness import parse_time

KINDS = ["email", "render", "sync"]
PROJECTS = [f"p{n}" for n in range(40)]


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("conductor", "", *PROJECTS, conductor=True)


@pytest.mark.parametrize("count", [1, 6])
def test_priority_applies_across_kinds(client: Client, count: int) -> None:
    jobs = [("email", -1), ("render", 0), ("sync", 2), ("email", 1), ("render", 9), ("email", 5), ("other", 50)]
    client.create_many({"kind": kind, "priority": priority, "payload": str(priority)} for kind, priority in jobs)
    claims = [claim for _ in range(6 // count) for claim in worker_claim(client, KINDS, count).claims]
    assert [claim.payload for claim in claims] == ["9", "5", "2", "1", "0", "-1"]


@pytest.mark.parametrize("count", [1, 2, 3, 6])
def test_kinds_of_equal_priority_take_turns(client: Client, count: int) -> None:
    client.create_many({"kind": kind} for kind in ["email"] * 20 + ["render"] * 10 + ["sync"] * 10)
    for _ in range(3):
        kinds = [kind for _ in range(6 // count) for kind in worker_claim(client, KINDS, count).kinds]
        assert Counter(kinds) == {"email": 2, "render": 2, "sync": 2}


@pytest.mark.costly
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
    client.create_many({"kind": kind, "project": served[0], "priority": 9} for kind in ["email", "render"] * 40)
    client.create_many({"kind": "email", "project": project} for project in with_work[1:] * 20)
    worker, projects = queue.principal("w", *grants), tuple(served) if listed else None
    replies = [
        worker_claim(worker, ["email", "render", "sync", "upload"], count, projects=projects)
        for _ in range(4 * (project_count + 1) // count)
    ]
    jobs = Counter(project for reply in replies for project in reply.projects)
    assert jobs == dict.fromkeys(served, 4) | {served[0]: 8}, "the project with two kinds has two turns in each round"


@pytest.mark.parametrize("kinds", [["email"], ["email", "render"], [""]], ids=["one kind", "several", "any"])
def test_listed_projects_narrow_the_grants_but_do_not_widen_them(queue: Queue, client: Client, kinds: Any) -> None:
    client.create_many({"kind": "email", "project": project} for project in PROJECTS[:3])
    worker = queue.principal("w", "p0", "p1")
    assert worker_claim(worker, kinds, 9, projects=("p2",)).projects == []
    assert worker_claim(worker, kinds, 9, projects=("p1", "p2")).projects == ["p1"]


@pytest.mark.parametrize("other_full", [["email"], ["email", "sync"], ["sync"]], ids="+".join)
@pytest.mark.parametrize("project_count", [2, 3, 4])
def test_claims_with_other_free_kinds_starve_no_project(
    client: Client, project_count: int, other_full: list[str]
) -> None:
    projects = PROJECTS[:project_count]
    client.create_many({"kind": kind, "project": project} for project in projects for kind in KINDS * 20)
    served = set()
    for _ in range(3 * project_count):
        for full in (["render"], other_full):
            (claim,) = worker_claim(client, KINDS, full=full).claims
            served.add((claim.meta.project, claim.kind))
    assert served == {(project, kind) for project in projects for kind in KINDS}


@pytest.mark.parametrize("project_count", [1, 2])
def test_claims_with_other_free_kinds_starve_no_kind(client: Client, project_count: int) -> None:
    projects = PROJECTS[:project_count]
    client.create_many({"kind": kind, "project": project} for project in projects for kind in KINDS * 20)
    served = set()
    for _ in range(4 * project_count):
        for free in ({"email": 1, "render": 1, "sync": 1}, {"email": 1}):
            (claim,) = worker_claim(client, KINDS, free=free).claims
            served.add((claim.meta.project, claim.kind))
    assert served == {(project, kind) for project in projects for kind in KINDS}


def test_busy_workers_of_one_kind_do_not_delay_a_projects_other_kind(client: Client) -> None:
    client.create_many(
        {"kind": kind, "project": project} for project in ("p0", "p1") for kind in ["render", *["email"] * 9]
    )
    assert worker_claim(client, ["email"], projects=("p0",)).projects == ["p0"]
    assert worker_claim(client, ["render", "sync"]).projects == ["p0"]


@pytest.mark.costly
@pytest.mark.parametrize("grants", [["*"], PROJECTS], ids=["star", "many grants"])
def test_paused_projects_cost_a_claim_no_extra_call(queue: Queue, client: Client, grants: list[str]) -> None:
    kinds = [f"kind{n}" for n in range(10)]
    for project in PROJECTS[:-1]:
        queue.shampoo.ops.pause("project", project)
    client.create_many({"kind": kind, "project": project} for project in PROJECTS for kind in kinds)
    assert worker_claim(queue.principal("w", *grants), kinds).projects == [PROJECTS[-1]]


@pytest.mark.costly
@pytest.mark.parametrize(("grant", "expected"), [("last", ["last"]), ("*", ["last"]), ("other", [])])
def test_claim_continues_past_the_work_bound(unaudited: Queue, grant: str, expected: list[str]) -> None:
    """Each of 100 groups was filled by a job of kind zip. Its markers in other kinds come first, to no avail."""
    projects = [f"p{n}" for n in range(100)]
    client = unaudited.principal("conductor", *projects, "last", conductor=True)
    client.create_many(
        {"kind": kind, "project": project, "group": "g"}
        for project in projects
        for kind in ["zip", "email", "render", "sync", "upload", "verify"]
    )
    assert len(client.claim_many(100, kind="zip")) == 100
    client.enqueue(kind="email", project="last")
    worker = unaudited.principal("w", *projects, grant)
    replies = [worker_claim(worker, ["email", "render", "sync", "upload", "verify"], 2, waiter="w")]
    assert replies[0].cursor is not None
    assert replies[0].poll_seconds is None, "it stopped at the bound, so it does not wait"
    while replies[-1].cursor is not None:
        assert len(replies) < 10
        replies.append(
            worker_claim(worker, ["email", "render", "sync", "upload", "verify"], 2, cursor=replies[-1].cursor)
        )
    assert [project for reply in replies for project in reply.projects] == expected


@pytest.mark.parametrize("change", ["no limit", "no rate", "resume", "other kind"])
def test_claim_of_any_kind_finds_a_project_again_that_only_had_blocked_work(
    queue: Queue, client: Client, change: str
) -> None:
    ops = queue.shampoo.ops
    ops.limit_kind("unused", 1)  # so that the profile has limits in any case
    client.create_many({"kind": "email", "project": project} for project in ("p0", "p1"))
    if change == "resume":
        ops.pause("kind", "email")
    elif change == "no rate":
        ops.rate_limit_kind("email", "1/h")
    else:
        ops.limit_kind("email", 1)
    client.job_claim()
    assert not client.job_claim()

    if change == "resume":
        ops.resume("kind", "email")
    elif change == "no rate":
        ops.rate_limit_kind("email", None)
    elif change == "no limit":
        ops.limit_kind("email", None)
    else:
        client.enqueue(kind="render", project="p1")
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
        (20, {"free": {"email": 1, "sync": 3}}, {"email": 1, "sync": 3}),
        (
            20,
            {"free": {"email": 1, "render": 9, "sync": 2}, "pooled": 2, "pool_free": 4},
            {"email": 1, "render": 3, "sync": 2},
        ),
        (2, {"pooled": 2, "pool_free": 0}, {"sync": 2}),
    ],
    ids=["kinds", "pool", "total"],
)
def test_claim_fills_the_free_slots_and_no_more(
    client: Client, project_count: int, count: int, slots: dict[str, Any], expected: dict[str, int]
) -> None:
    client.create_many({"kind": kind, "project": project} for project in PROJECTS[:project_count] for kind in KINDS * 9)
    assert Counter(worker_claim(client, KINDS, count, **slots).kinds) == expected


def test_each_kind_gets_its_own_lease(queue: Queue, client: Client, clock: Clock) -> None:
    client.create_many({"kind": kind} for kind in KINDS * 2)
    seconds = {"email": 10, "render": 20, "sync": 30}
    claims = worker_claim(client, KINDS, 6, lease_seconds=(10, 20, 30)).claims
    assert len(claims) == 6
    for claim in claims:
        assert claim.meta.lease_seconds == seconds[claim.kind]
        assert parse_time(claim.lease_until) == clock.now + seconds[claim.kind] * 1000
    clock.advance(10)
    assert worker_claim(client, KINDS, 6).kinds == ["email", "email"]


def test_one_claim_takes_up_to_1000_kinds(client: Client) -> None:
    kinds = [f"k{n}" for n in range(1_000)]
    client.create_many([{"kind": "k0"}, {"kind": "k999", "priority": 1}])
    assert [claim.kind for claim in worker_claim(client, kinds, 3, waiter="w").claims] == ["k999", "k0"]
    with pytest.raises(InvalidArgument, match="1,000"):
        worker_claim(client, [*kinds, "one more"])


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("kinds", [["email"], ["email", "render"]])
def test_batch_stops_at_the_byte_limit(client: Client, kinds: list[str], group: str | None) -> None:
    job = {"payload": "x" * (limit("chunk_bytes") // 4), "group": group, "group_limit": group and 9}
    client.create_many({"kind": kind, **job} for kind in kinds * (6 // len(kinds)))
    first = worker_claim(client, kinds, 9, waiter="w")
    assert (len(first.claims), first.poll_seconds) == (4, None)
    assert first.cursor is not None
    assert len(worker_claim(client, kinds, 9, cursor=first.cursor).claims) == 2
