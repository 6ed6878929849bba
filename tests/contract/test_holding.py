"""Paused and drained: nothing of it is claimed, everything else goes on, and all of it comes back."""

from __future__ import annotations

import pytest

from shampoo_queue.contract.errors import InvalidArgument, LimitReached, Unavailable, UnknownPrincipal
from tests.contract.helpers import PROJECT, quorum_with
from tests.support.queue import Clock, Queue


def claimed(client: object, kind: str | None = None) -> str | None:
    return client.job_claim(kind=kind).job_id or None  # type: ignore[attr-defined]


def test_a_paused_kind_is_not_claimed_until_it_is_resumed(queue: Queue, clock: Clock) -> None:
    conductor, star = queue.principal("c", PROJECT, conductor=True), queue.principal("s", "*")
    running, waiting = queue.create(conductor, 2, project=PROJECT, kind="held")
    assert claimed(conductor, "held") == running
    assert queue.shampoo.ops.pause_kind("held") is True
    assert queue.shampoo.ops.pause_kind("held") is False
    (later,) = queue.create(conductor, project=PROJECT, kind="held")
    (free,) = queue.create(conductor, project=PROJECT, kind="free")
    assert [claimed(client, "held") for client in (conductor, star)] == [None, None]
    assert [claimed(star), claimed(conductor)] == [free, None]
    assert queue.shampoo.ops.paused_kinds() == ["held"]
    assert queue.shampoo.ops.kind_limits() == {}
    conductor.job_complete(job_id=running, outcome="completed")
    assert queue.shampoo.ops.resume_kind("held") is True
    assert queue.shampoo.ops.resume_kind("held") is False
    assert [claimed(star), claimed(conductor)] == [waiting, later]


def test_a_limit_holds_again_when_its_kind_is_resumed(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 3, project=PROJECT)
    ops = queue.shampoo.ops
    ops.limit_kind("k", 2)
    ops.pause_kind("k")
    ops.limit_kind("k", 1)
    assert claimed(conductor) is None
    ops.resume_kind("k")
    assert ops.kind_limits() == {"k": 1}
    assert claimed(conductor) is not None
    assert claimed(conductor) is None


def test_fifty_kinds_are_held_and_no_more(queue: Queue) -> None:
    ops = queue.shampoo.ops
    for n in range(25):
        ops.limit_kind(f"l{n}", 1)
        ops.pause_kind(f"p{n}")
    with pytest.raises(LimitReached):
        ops.pause_kind("one more")
    assert ops.pause_kind("l0") is True
    assert ops.resume_kind("p0") is True
    assert ops.pause_kind("one more") is True


@pytest.mark.parametrize(
    ("what", "name"), [("principal", "w"), ("holder", "w/1"), ("project", PROJECT)], ids=lambda part: str(part)
)
def test_what_is_drained_claims_nothing_new_and_ends_what_it_has(
    queue: Queue, clock: Clock, what: str, name: str
) -> None:
    conductor = queue.principal("c", PROJECT, "other", conductor=True)
    queue.shampoo.registry.add_principal("w", grants=[PROJECT])
    worker = queue.shampoo.client("w", holder="w/1")
    first, second, third = queue.create(conductor, 3, project=PROJECT)
    assert [claimed(worker), claimed(worker)] == [first, second]
    assert queue.shampoo.ops.drain(what, name) is True
    assert queue.shampoo.ops.drain(what, name) is False
    assert queue.shampoo.ops.drained() == [(what, name)]
    assert claimed(worker) is None
    worker.job_complete(job_id=first, outcome="completed")
    worker.job_release(job_id=second)
    assert claimed(worker) is None
    assert claimed(conductor) == (None if what == "project" else second)
    assert queue.shampoo.ops.resume(what, name) is True
    assert queue.shampoo.ops.resume(what, name) is False
    assert queue.shampoo.ops.drained() == []
    assert claimed(worker) == (second if what == "project" else third)


def test_a_star_looks_past_drained_projects(queue: Queue, clock: Clock) -> None:
    projects = [f"p{n:02}" for n in range(70)]
    conductor, star = queue.principal("c", *projects, conductor=True), queue.principal("s", "*")
    for project in projects:
        queue.create(conductor, project=project)
        clock.advance(1)
    for project in projects[:-1]:
        queue.shampoo.ops.drain("project", project)
    job = star.job_claim()
    assert queue.contents()[queue.key("job", str(job.job_id))][1]["project"] == projects[-1]
    assert claimed(star, "k") is None


def test_a_star_passes_over_a_drained_project_also_where_a_kind_is_paused(queue: Queue, clock: Clock) -> None:
    conductor, star = queue.principal("c", PROJECT, "q", conductor=True), queue.principal("s", "*")
    queue.create(conductor, project=PROJECT)
    clock.advance(1)
    (free,) = queue.create(conductor, project="q")
    queue.shampoo.ops.drain("project", PROJECT)
    queue.shampoo.ops.pause_kind("other")
    assert [claimed(star), claimed(star)] == [free, None]


def test_what_is_drained_must_be_there_and_is_bounded(queue: Queue) -> None:
    ops = queue.shampoo.ops
    with pytest.raises(UnknownPrincipal):
        ops.drain("principal", "nobody")
    for what, name in (("queue", "x"), ("holder", ""), ("project", "a\n"), ("principal", 7)):
        with pytest.raises(InvalidArgument):
            ops.drain(what, name)  # type: ignore[arg-type]
    for n in range(100):
        ops.drain("holder", f"h{n}")
    with pytest.raises(LimitReached):
        ops.drain("project", "")
    ops.resume("holder", "h0")
    assert ops.drain("project", "") is True


def test_what_is_drained_can_be_handed_back_under_the_fence_that_was_seen(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, 3, project=PROJECT)
    held = [worker.job_claim() for _ in range(2)]
    other = conductor.job_claim()
    ops = queue.shampoo.ops
    ops.drain("principal", "w")
    listed = ops.held_by("principal", "w")
    found, more = [(job["job_id"], job["fence"]) for job in listed.claims], listed.more
    assert (sorted(found), more) == (sorted((str(claim.job_id), claim.fence) for claim in held), False)
    assert ops.hand_back(str(other.job_id), 1) is False
    assert [ops.hand_back(job_id, fence, "drained") for job_id, fence in found] == [True, True]
    assert [ops.hand_back(job_id, fence) for job_id, fence in found] == [False, False]
    assert ops.held_by("principal", "w").claims == ()
    assert {claimed(conductor), claimed(conductor)} == {claim.job_id for claim in held}
    told = queue.shampoo.history(str(held[0].job_id))[2]
    assert (told.event, told.actor, told.reason) == ("job.released", "operator", "drained")


@pytest.mark.parametrize("spread", [1, 40])
def test_all_that_one_holds_is_found_beside_thousands_of_others(queue: Queue, clock: Clock, spread: int) -> None:
    """Whether their leases end together or one after the other, live or expired, with the last attempt or the first."""
    conductor, busy = queue.principal("c", PROJECT, conductor=True), queue.principal("busy", PROJECT)
    quiet, ops = queue.principal("quiet", PROJECT), queue.shampoo.ops
    conductor.create_many([{"kind": f"k{n % spread}", "project": PROJECT} for n in range(2_500)])
    held = []
    for lease in (10, 60):
        for _ in range(12):
            assert len(busy.claim_many(100, lease_seconds=lease)) == 100
            clock.advance(0.001)
        held += quiet.claim_many(3, lease_seconds=lease)
    clock.advance(11)
    listed = ops.held_by("principal", "quiet")
    found, more = [(job["job_id"], job["fence"]) for job in listed.claims], listed.more
    assert (sorted(found), more) == (sorted((str(claim.job_id), claim.fence) for claim in held), False)
    assert sum(job["status"] == "claimed" for job in listed.claims) == 3
    assert len(ops.held_by("principal", "busy").claims) == 2_400


def test_a_paused_profile_takes_no_write_and_answers_every_read(queue: Queue, clock: Clock) -> None:
    impatient = queue.connect(retry_seconds=0)
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, other = queue.create(conductor, 2, project=PROJECT)
    quorum = quorum_with(queue)
    claim = conductor.job_claim()
    assert queue.shampoo.ops.pause_profile("moving") is True
    assert queue.shampoo.ops.pause_profile("again") is False
    before = queue.contents()
    client, ops, registry = impatient.client("c"), impatient.ops, impatient.registry
    for call in (
        lambda: client.job_claim(),
        lambda: client.job_create(kind="k", project=PROJECT),
        lambda: client.job_complete(job_id=job_id, outcome="completed"),
        lambda: client.job_release(job_id=job_id),
        lambda: client.renew(claim),
        lambda: client.lane_create(quorum_id=quorum),
        lambda: ops.requeue(job_id),
        lambda: ops.cancel(other, "no"),
        lambda: ops.pause_kind("k"),
        lambda: ops.drain("holder", "h"),
        lambda: ops.change_setting("keep_jobs", 5),
        lambda: registry.grant("c", "more"),
        lambda: registry.add_task(),
        lambda: ops.expire(),
    ):
        with pytest.raises(Unavailable, match="an operator paused this profile"):
            call()
    assert client.lane_list().count == 0
    assert impatient.ops.job(job_id) is not None
    assert [event.event for event in impatient.history(queue.profile)] == ["profile.paused"]
    assert queue.contents() == before
    assert queue.shampoo.ops.resume_profile() is True
    assert queue.shampoo.ops.resume_profile() is False
    conductor.job_complete(job_id=str(claim.job_id), outcome="completed")
    assert claimed(conductor) == other
    impatient.close()
