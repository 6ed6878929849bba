"""Profile-wide concurrency limits per job kind."""

import random
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs.leases import CLAIM
from tests.contract.helpers import PROJECT, claim_all, last_event, rejected
from tests.operations.helpers import after_each_step, all_jobs
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue


def test_limit_caps_running_jobs(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    assert queue.shampoo.ops.limit_kind("k", 2) is True
    assert queue.shampoo.ops.controls()["limited_kinds"] == {"k": 2}
    jobs = queue.create(conductor, 4, project=PROJECT)
    first, second = claim_all(worker, kind="k")
    assert [first.job_id, second.job_id] == jobs[:2]
    assert claim_all(conductor) == []
    worker.complete(first)
    (third,) = claim_all(conductor)
    assert third.job_id == jobs[2]
    clock.advance(1)
    worker.release(second)
    assert [claim.job_id for claim in claim_all(worker)] == [jobs[3]]  # it has waited longer
    queue.shampoo.ops.cancel(jobs[2], "enough")
    assert [claim.job_id for claim in claim_all(worker)] == [jobs[1]]


def test_batch_gets_only_the_free_slots(queue: Queue) -> None:
    client = queue.principal("c", "", conductor=True)
    queue.shampoo.ops.limit_kind("k", 2)
    client.create_many([{"kind": "k"}] * 5)
    assert len(client.claim_many(5, kind="k")) == 2


def test_only_a_changed_limit_records_an_event(queue: Queue, clock: Clock) -> None:
    assert queue.shampoo.ops.limit_kind("k", 3)
    before = queue.contents()
    assert queue.shampoo.ops.limit_kind("k", 3) is False
    assert queue.shampoo.ops.limit_kind("never", None) is False
    assert queue.contents() == before
    assert queue.shampoo.ops.limit_kind("k", None)
    assert queue.shampoo.ops.controls()["limited_kinds"] == {}
    event = last_event(queue, "k")
    assert event.pop("holder")
    assert event == {"event": "kind.limited", "entity_id": "k", "actor": "operator", "from": "3", "to": ""}
    assert queue.events("k") == ["kind.limited", "kind.limited"]


@pytest.mark.parametrize("maximum", [0, -1, 1.5, "4", True, 1_000_001, float("nan")], ids=str)
def test_invalid_limit_is_rejected(queue: Queue, maximum: Any) -> None:
    rejected(queue, "invalid_argument", queue.shampoo.ops.limit_kind, "k", maximum)


@pytest.mark.parametrize("kind", ["", "x" * 65, "a\n", "\ud800", None, 5], ids=repr)
def test_invalid_kind_is_rejected(queue: Queue, kind: Any) -> None:
    rejected(queue, "invalid_argument", queue.shampoo.ops.limit_kind, kind, 1)


def test_kind_is_matched_exactly(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    kinds = ["K", " k", "k:", "%6B", "{k}", "*", "\U0001f600" * 64, "k"]
    for kind in kinds:
        queue.create(conductor, 2, kind=kind, project=PROJECT)
        if kind != "k":
            queue.shampoo.ops.limit_kind(kind, 1)
    claims = claim_all(conductor)
    assert sorted(claim.kind for claim in claims) == sorted([*kinds, "k"])
    assert len(claim_all(conductor, kind="*")) == 0


def test_at_most_fifty_kinds_are_limited(queue: Queue, clock: Clock) -> None:
    limit = queue.shampoo.ops.limit_kind
    for n in range(50):
        limit(f"k{n}", 1)
    rejected(queue, "limit_reached", limit, "one more", 1)
    assert limit("k7", 2)
    assert limit("k7", None)
    assert limit("one more", 1)
    rejected(queue, "limit_reached", limit, "k7", 1)
    assert len(queue.shampoo.ops.controls()["limited_kinds"]) == 50


def test_lowering_a_limit_keeps_running_jobs(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 6, project=PROJECT)
    running = claim_all(conductor, 4)
    queue.shampoo.ops.limit_kind("k", 2)
    for claim in running[:2]:
        conductor.renew(claim)
        assert claim_all(conductor) == []
        conductor.complete(claim)
    assert claim_all(conductor) == []
    conductor.complete(running[2])
    assert len(claim_all(conductor)) == 1


@pytest.mark.costly
def test_new_limit_counts_existing_leases_on_every_page_of_queues(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "acme", "middle", "zenith", conductor=True)
    conductor.create_many({"kind": f"other-{n}", "project": "middle"} for n in range(510))
    conductor.create_many({"kind": "k", "project": project} for project in ["acme", "zenith"] * 3)
    running = conductor.claim_many(2, kind="k")  # one on the first page of 500 queues, and one on the second
    queue.shampoo.ops.limit_kind("k", 2)
    assert not conductor.job_claim(kind="k")
    conductor.complete(running[1])
    assert len(conductor.claim_many(4, kind="k")) == 1


def test_expired_lease_frees_its_slot_immediately(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.shampoo.ops.limit_kind("k", 1)
    expiring, waiting = queue.create(conductor, 2, project=PROJECT)
    late = conductor.job_claim(lease_seconds=10)
    assert late.job_id == expiring
    clock.advance(9.999)
    assert claim_all(worker) == []
    clock.advance(0.001)
    assert [claim.job_id for claim in claim_all(worker)] == [waiting]
    rejected(queue, "lease_expired", conductor.renew, late)


def test_expired_last_attempt_frees_its_slot(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, project=PROJECT)
    for _ in range(4):
        conductor.release(conductor.job_claim())
    queue.shampoo.ops.limit_kind("k", 1)
    assert conductor.job_claim(lease_seconds=10).attempts == 5
    (behind,) = queue.create(conductor, project=PROJECT)
    assert claim_all(conductor) == []
    clock.advance(10)
    assert [claim.job_id for claim in claim_all(conductor)] == [behind]


def test_renewal_keeps_the_slot(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, 2, project=PROJECT)
    claim = conductor.job_claim(lease_seconds=10)
    for _ in range(3):
        clock.advance(9.999)
        conductor.renew(claim)
        assert claim_all(conductor) == []
    clock.advance(10)
    assert len(claim_all(conductor)) == 1


@pytest.mark.parametrize("grants", [(PROJECT, "q"), ("*",)], ids=str)
@pytest.mark.parametrize("kind", [None, "free"])
@pytest.mark.parametrize("held", [1, 50])
def test_saturated_kind_does_not_block_others(
    queue: Queue, clock: Clock, grants: tuple[str, ...], kind: str | None, held: int
) -> None:
    conductor, worker = queue.principal("c", PROJECT, "q", conductor=True), queue.principal("w", *grants)
    for n in range(held):
        queue.shampoo.ops.limit_kind(f"h{n}", 1)
        queue.create(conductor, 2, kind=f"h{n}", project=PROJECT)
    assert len(claim_all(conductor)) == held
    clock.advance(1)
    free, elsewhere = (queue.create(conductor, kind="free", project=project)[0] for project in (PROJECT, "q"))
    assert {claim.job_id for claim in claim_all(worker, kind=kind)} == {free, elsewhere}
    for n in range(held):
        assert not worker.job_claim(kind=f"h{n}")


def test_wildcard_skips_projects_with_only_saturated_kinds(queue: Queue, clock: Clock) -> None:
    held = [f"h{n:03}" for n in range(150)]
    conductor, star = queue.principal("c", *held, "free", conductor=True), queue.principal("s", "*")
    queue.shampoo.ops.limit_kind("k", 1)
    conductor.create_many([{"kind": "k", "project": project} for project in held])
    assert conductor.job_claim(lease_seconds=3600)
    clock.advance(1)
    (free,) = queue.create(conductor, kind="l", project="free")
    assert [claim.job_id for claim in claim_all(star)] == [free]


@pytest.mark.slow
def test_wildcard_skips_thousands_of_blocked_projects(queue: Queue, clock: Clock) -> None:
    held = [f"h{n:04}" for n in range(2_500)]
    for part in range(0, len(held), 500):
        conductor = queue.principal(f"c{part}", *held[part : part + 500], "free", conductor=True)
        conductor.create_many([{"kind": "k", "project": project} for project in held[part : part + 500]])
    star = queue.principal("s", "*")
    queue.shampoo.ops.pause("kind", "k")
    assert not star.job_claim()
    clock.advance(1)
    (free,) = queue.create(conductor, kind="l", project="free")
    assert queue.shampoo.ops.explain_claim("s").job_id == free
    assert star.job_claim().job_id == free
    conductor.job_release(job_id=free)
    assert [claim.job_id for claim in star.claim_many(2)] == [free]
    conductor.job_release(job_id=free)

    def cancel_scanned_jobs(step: int) -> None:
        """Remove the project at which the first script call stopped, along with those before it."""
        if step == 0:
            for job_id in blocked_ids[:-1]:
                queue.shampoo.ops.cancel(job_id, "enough")

    blocked_ids = [job.job_id for job in reversed(all_jobs(queue, star.caller, kind="k"))]
    assert queue.shampoo.execute(after_each_step(CLAIM.run(star.caller, {}), cancel_scanned_jobs)).job_id == free


def test_round_robin_skips_a_blocked_project(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a", "b", conductor=True)
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, 2, project="a")
    conductor.job_claim()
    b1, b2 = queue.create(conductor, 2, project="b", kind="l")
    assert [claim.job_id for claim in claim_all(conductor)] == [b1, b2]


@pytest.mark.parametrize("lifted", [2, None])
def test_raising_a_limit_wakes_a_waiter(queue: Queue, clock: Clock, lifted: int | None) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, 2, project=PROJECT)
    conductor.job_claim()
    waiters = Waiters(queue)
    assert waiters.waits("w", "one", "k")
    queue.shampoo.ops.limit_kind("k", lifted)
    assert waiters.notifications("one") == 1
    assert claim_all(worker, kind="k")


@pytest.mark.parametrize("how", ["completed", "completed in a batch", "cancelled"])
def test_freed_slot_wakes_a_waiter_in_another_project(queue: Queue, clock: Clock, how: str) -> None:
    conductor = queue.principal("c", PROJECT, "q", "nobody's", conductor=True)
    for name, grant in (("p", PROJECT), ("q", "q")):
        queue.principal(name, grant)
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, project=PROJECT)
    running = conductor.job_claim()
    for project in ("nobody's", "q"):
        queue.create(conductor, project=project)
    waiters = Waiters(queue)
    assert waiters.waits("p", "of-p", "k")
    assert waiters.waits("q", "of-q")
    if how == "cancelled":
        queue.shampoo.ops.cancel(running.job_id, "no longer needed")
    elif how == "completed":
        conductor.complete(running)
    else:
        conductor.finish_many([JobOutcome(running, "completed")])
    assert (waiters.notifications("of-p"), waiters.notifications("of-q")) == (0, 1)


@pytest.mark.parametrize("paused", [False, True])
def test_finishing_an_unlimited_or_paused_kind_wakes_no_waiter(queue: Queue, clock: Clock, paused: bool) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 1 + paused, project=PROJECT)
    claim = conductor.job_claim()
    if paused:
        queue.shampoo.ops.pause("kind", "k")
    waiters = Waiters(queue)
    assert waiters.waits("c", "one")
    conductor.complete(claim)
    assert waiters.notifications("one") == 0


def test_delayed_release_frees_the_slot(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.limit_kind("k", 1)
    _, second = queue.create(conductor, 2, project=PROJECT)
    claim = conductor.job_claim()
    waiters = Waiters(queue)
    assert waiters.waits("c", "one", "k")
    conductor.release(claim, delay_seconds=3600)
    assert waiters.notifications("one") == 1
    assert conductor.job_claim().job_id == second


@pytest.mark.costly
@pytest.mark.parametrize("seed", [1, 2])
def test_limit_holds_under_random_operations(queue: Queue, clock: Clock, seed: int) -> None:

    rng = random.Random(seed)
    conductor = queue.principal("c", "", "a", "b", conductor=True)
    callers = [conductor, queue.principal("w", "a"), queue.principal("s", "*")]
    queue.shampoo.ops.limit_kind("k", 3)
    queue.shampoo.ops.limit_kind("l", 1)
    held: list[tuple[Client, JobClaimResult, int]] = []
    maximum = {"k": 0, "l": 0}
    for step in range(250):
        clock.advance(rng.choice((0, 0.001, 0.5, 1)))
        if step % 3 == 0:
            queue.create(conductor, kind=rng.choice("kkl"), project=rng.choice(("", "a", "b")))
        caller = rng.choice(callers)
        if claim := caller.job_claim(kind=rng.choice((None, "k", "l")), lease_seconds=rng.choice((1, 2, 30))):
            held.append((caller, claim, clock.now + 1000 * (claim.meta.lease_seconds or 0)))
        held = [each for each in held if each[2] > clock.now]
        for kind, limit in (("k", 3), ("l", 1)):
            running = sum(claim.kind == kind for _, claim, _ in held)
            maximum[kind] = max(maximum[kind], running)
            assert running <= limit
        if held and rng.random() < 0.4:
            caller, claim, _ = held.pop(rng.randrange(len(held)))
            action = rng.choice((caller.complete, caller.release, caller.fail, caller.renew))
            action(claim)
            if action == caller.renew:
                held.append((caller, claim, clock.now + 1000 * (claim.meta.lease_seconds or 0)))
    assert maximum == {"k": 3, "l": 1}
