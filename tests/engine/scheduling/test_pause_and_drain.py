"""Pausing a kind, principal, holder, project or profile, and releasing its jobs."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import InvalidArgument, LimitReached, Unavailable, UnknownPrincipal
from shampoo_queue.operations.manage.controls import PauseTarget
from tests.contract.helpers import PROJECT, quorum_with
from tests.support.queue import Clock, Queue


def claim_id(client: Client, kind: str | None = None) -> str | None:
    return client.job_claim(kind=kind).job_id or None


def test_paused_kind_is_not_claimed_until_resumed(queue: Queue, clock: Clock) -> None:
    conductor, star = queue.principal("c", PROJECT, conductor=True), queue.principal("s", "*")
    running, waiting = queue.create(conductor, 2, project=PROJECT, kind="held")
    assert claim_id(conductor, "held") == running
    assert queue.shampoo.ops.pause("kind", "held") is True
    assert queue.shampoo.ops.pause("kind", "held") is False
    (later,) = queue.create(conductor, project=PROJECT, kind="held")
    (free,) = queue.create(conductor, project=PROJECT, kind="free")
    assert [claim_id(client, "held") for client in (conductor, star)] == [None, None]
    assert [claim_id(star), claim_id(conductor)] == [free, None]
    assert queue.shampoo.ops.controls()["paused_kinds"] == ["held"]
    assert queue.shampoo.ops.controls()["limited_kinds"] == {}
    conductor.job_complete(job_id=running, outcome="completed")
    assert queue.shampoo.ops.resume("kind", "held") is True
    assert queue.shampoo.ops.resume("kind", "held") is False
    assert [claim_id(star), claim_id(conductor)] == [waiting, later]


def test_limit_survives_pause_and_resume(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 3, project=PROJECT)
    ops = queue.shampoo.ops
    ops.limit_kind("k", 2)
    ops.pause("kind", "k")
    ops.limit_kind("k", 1)
    assert claim_id(conductor) is None
    ops.resume("kind", "k")
    assert ops.controls()["limited_kinds"] == {"k": 1}
    assert claim_id(conductor) is not None
    assert claim_id(conductor) is None


def test_at_most_fifty_kinds_are_paused_or_limited(queue: Queue) -> None:
    ops = queue.shampoo.ops
    for n in range(25):
        ops.limit_kind(f"l{n}", 1)
        ops.pause("kind", f"p{n}")
    with pytest.raises(LimitReached):
        ops.pause("kind", "one more")
    assert ops.pause("kind", "l0") is True
    assert ops.resume("kind", "p0") is True
    assert ops.pause("kind", "one more") is True


@pytest.mark.parametrize(
    ("what", "name"), [("principal", "w"), ("holder", "w/1"), ("project", PROJECT)], ids=lambda part: str(part)
)
def test_pause_blocks_new_claims_but_lets_running_jobs_finish(
    queue: Queue, clock: Clock, what: PauseTarget, name: str
) -> None:
    conductor = queue.principal("c", PROJECT, "other", conductor=True)
    queue.shampoo.registry.add_principal("w", grants=[PROJECT])
    worker = queue.shampoo.client("w", holder="w/1")
    first, second, third = queue.create(conductor, 3, project=PROJECT)
    assert [claim_id(worker), claim_id(worker)] == [first, second]
    assert queue.shampoo.ops.pause(what, name) is True
    assert queue.shampoo.ops.pause(what, name) is False
    assert queue.shampoo.ops.controls()["drained"].get(f"{what}s") == [name]
    assert claim_id(worker) is None
    worker.job_complete(job_id=first, outcome="completed")
    worker.job_release(job_id=second)
    assert claim_id(worker) is None
    assert claim_id(conductor) == (None if what == "project" else third)
    assert queue.shampoo.ops.resume(what, name) is True
    assert queue.shampoo.ops.resume(what, name) is False
    assert not any(queue.shampoo.ops.controls()["drained"].values())
    assert claim_id(worker) == (third if what == "project" else second)


@pytest.mark.costly
def test_wildcard_skips_many_paused_projects(queue: Queue, clock: Clock) -> None:
    projects = [f"p{n:02}" for n in range(70)]
    conductor, star = queue.principal("c", *projects, conductor=True), queue.principal("s", "*")
    for project in projects:
        queue.create(conductor, project=project)
        clock.advance(1)
    for project in projects[:-1]:
        queue.shampoo.ops.pause("project", project)
    job = star.job_claim()
    assert star.job(job.job_id).project == projects[-1]
    assert claim_id(star, "k") is None


def test_wildcard_skips_a_paused_project_while_a_kind_is_paused(queue: Queue, clock: Clock) -> None:
    conductor, star = queue.principal("c", PROJECT, "q", conductor=True), queue.principal("s", "*")
    queue.create(conductor, project=PROJECT)
    clock.advance(1)
    (free,) = queue.create(conductor, project="q")
    queue.shampoo.ops.pause("project", PROJECT)
    queue.shampoo.ops.pause("kind", "other")
    assert [claim_id(star), claim_id(star)] == [free, None]


def test_pause_targets_are_validated_and_limited(queue: Queue) -> None:
    ops = queue.shampoo.ops
    with pytest.raises(UnknownPrincipal):
        ops.pause("principal", "nobody")
    for what, name in (("queue", "x"), ("holder", ""), ("project", "a\n"), ("principal", 7)):
        with pytest.raises(InvalidArgument):
            ops.pause(what, name)  # type: ignore[arg-type]
    for n in range(100):
        ops.pause("holder", f"h{n}")
    with pytest.raises(LimitReached):
        ops.pause("project", "")
    ops.resume("holder", "h0")
    assert ops.pause("project", "") is True


def test_release_requires_the_current_fence(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, 3, project=PROJECT)
    held = [worker.job_claim() for _ in range(2)]
    other = conductor.job_claim()
    ops = queue.shampoo.ops
    ops.pause("principal", "w")
    listed = ops.held_by("principal", "w")
    claims = [(job.job_id, job.fence or 0) for job in listed]
    assert sorted(claims) == sorted((str(claim.job_id), claim.fence) for claim in held)
    assert ops.release(str(other.job_id), 1) is False
    assert [ops.release(job_id, fence, "drained") for job_id, fence in claims] == [True, True]
    assert [ops.release(job_id, fence) for job_id, fence in claims] == [False, False]
    assert ops.held_by("principal", "w") == ()
    assert {claim_id(conductor), claim_id(conductor)} == {claim.job_id for claim in held}
    event = queue.shampoo.history(str(held[0].job_id))[2]
    assert (event.event, event.actor, event.reason) == ("job.released", "operator", "drained")


@pytest.mark.parametrize("spread", [1, 40])
@pytest.mark.slow
def test_held_by_finds_claims_among_thousands(queue: Queue, clock: Clock, spread: int) -> None:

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
    claims = [(job.job_id, job.fence or 0) for job in listed]
    assert sorted(claims) == sorted((str(claim.job_id), claim.fence) for claim in held)
    assert sum(job.status == "claimed" for job in listed) == 3
    assert len(ops.held_by("principal", "busy")) == 2_400


def test_paused_profile_rejects_writes_and_serves_reads(queue: Queue, clock: Clock) -> None:
    no_retries = queue.connect(retry_seconds=0)
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, other = queue.create(conductor, 2, project=PROJECT)
    quorum = quorum_with(queue)
    claim = conductor.job_claim()
    assert queue.shampoo.ops.pause_profile("moving") is True
    assert queue.shampoo.ops.pause_profile("again") is False
    before = queue.contents()
    client, ops, registry = no_retries.client("c"), no_retries.ops, no_retries.registry
    for call in (
        lambda: client.job_claim(),
        lambda: client.job_create(kind="k", project=PROJECT),
        lambda: client.job_complete(job_id=job_id, outcome="completed"),
        lambda: client.job_release(job_id=job_id),
        lambda: client.renew(claim),
        lambda: client.lane_create(quorum_id=quorum),
        lambda: ops.retry(job_id),
        lambda: ops.cancel(other, "no"),
        lambda: ops.pause("kind", "k"),
        lambda: ops.pause("holder", "h"),
        lambda: ops.change_setting("keep_jobs", 5),
        lambda: registry.grant("c", "more"),
        lambda: registry.add_task(),
        lambda: ops.expire(),
    ):
        with pytest.raises(Unavailable, match="an operator paused this profile"):
            call()
    assert client.lane_list().count == 0
    assert no_retries.ops.job(job_id).job_id == job_id
    assert [event.event for event in no_retries.history(queue.profile)] == ["profile.paused"]
    assert queue.contents() == before
    assert queue.shampoo.ops.resume_profile() is True
    assert queue.shampoo.ops.resume_profile() is False
    conductor.job_complete(job_id=str(claim.job_id), outcome="completed")
    assert claim_id(conductor) == other
    no_retries.close()


def test_adding_a_paused_principal_again_changes_nothing(queue: Queue) -> None:
    queue.shampoo.registry.add_principal("drained", grants=["p"])
    queue.shampoo.ops.pause("principal", "drained")
    assert queue.shampoo.registry.add_principal("drained", grants=["p"]) is False
