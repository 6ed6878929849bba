"""Which waiter is woken when a job becomes claimable, and when waiters poll."""

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.operations.manage.controls import PauseTarget
from tests.contract.helpers import PROJECT, rejected
from tests.operations.helpers import worker_claim
from tests.operations.waiters import POLL_MS, TTL_MS, Waiters
from tests.support.queue import Clock, Queue


@pytest.fixture
def conductor(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", PROJECT, "q", conductor=True)


@pytest.fixture
def worker(queue: Queue, conductor: Client) -> Client:
    return queue.principal("w", PROJECT)


@pytest.fixture
def waiters(queue: Queue, worker: Client) -> Waiters:
    return Waiters(queue)


def test_new_job_wakes_a_waiter_once(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    assert waiters.wait("w", "one") == str(POLL_MS)
    assert waiters.expiries() == {"one": clock.now + TTL_MS}
    (job_id,) = queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("one"), waiters.is_registered("one")) == (1, False)
    assert not waiters.expiries()
    queue.create(conductor, project=PROJECT)
    assert waiters.notifications("one") == 1
    assert conductor.job_claim().job_id == job_id


def test_caller_does_not_wait_if_a_job_is_ready(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    queue.create(conductor, 4, project=PROJECT, kind="k")
    for kinds in ((), ("k",), ("l", "k")):
        assert waiters.wait("w", "one", *kinds) == "now"
        assert not waiters.is_registered("one")
    assert waiters.waits("w", "one", "l")
    assert waiters.wait("w", "one", "k") == "now"
    assert not waiters.is_registered("one")


def test_waiting_changes_no_existing_data(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=3)
    before = queue.contents()
    assert waiters.wait("w", "one", "k", "l") == "3000"
    waiters.wait("w", "one", "k", "l")
    waiters.leave("w", "one")
    after = queue.contents()
    del after[queue.key("profile")][1]["idle_until"]
    assert {key: after[key] for key in before} == before


def test_search_for_waiters_ends_after_the_last_one_left(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    waiters.wait("w", "one", "other")
    conductor.job_create(kind="k", project=PROJECT)
    assert queue.command("HEXISTS", queue.key("profile"), "idle_until")
    waiters.leave("w", "one")
    conductor.job_create(kind="k", project=PROJECT)
    assert not queue.command("HEXISTS", queue.key("profile"), "idle_until")


def test_disabled_caller_cannot_wait(queue: Queue, waiters: Waiters) -> None:
    queue.shampoo.registry.disable_principal("w")
    for client_id in ("w", "nobody", ""):
        rejected(queue, "unauthenticated", waiters.wait, client_id, "one")


def create(queue: Queue, clock: Clock, conductor: Client) -> None:
    queue.create(conductor, project=PROJECT)


def release(queue: Queue, clock: Clock, conductor: Client) -> None:
    conductor.release(conductor.job_claim(kind="held"))


def release_in_a_batch(queue: Queue, clock: Clock, conductor: Client) -> None:
    conductor.finish_many([JobOutcome(conductor.job_claim(kind="held"), "released")])


def requeue(queue: Queue, clock: Clock, conductor: Client) -> None:
    claim = conductor.job_claim(kind="held")
    conductor.fail(claim)
    queue.shampoo.ops.retry(claim.job_id)


def resume_kind(queue: Queue, clock: Clock, conductor: Client) -> None:
    queue.shampoo.ops.pause("kind", "held")
    queue.shampoo.ops.resume("kind", "held")


def resume_project(queue: Queue, clock: Clock, conductor: Client) -> None:
    queue.shampoo.ops.pause("project", PROJECT)
    queue.shampoo.ops.resume("project", PROJECT)


CREATED = [create]
HELD = [release, release_in_a_batch, requeue, resume_kind, resume_project]


@pytest.mark.parametrize("action", [*CREATED, *HELD])
@pytest.mark.parametrize("any_kind", [True, False])
def test_claimable_job_wakes_one_eligible_waiter(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters, action: Callable[..., None], any_kind: bool
) -> None:
    queue.principal("o", "q")
    queue.principal("off", PROJECT)
    kind = "k" if action in CREATED else "held"
    foreign = {"other-project": "o", "other-kind": "w", "disabled": "off", "revoked": "x"}
    queue.principal("x", PROJECT)
    assert waiters.waits("w", "second", *(() if any_kind else (kind,)))
    clock.advance(0.001)
    assert waiters.waits("w", "first", *(() if any_kind else (kind, "z")))
    clock.advance(0.001)  # The newest waiters are considered first.
    for waiter, client_id in foreign.items():
        assert waiters.waits(client_id, waiter, "z" if waiter == "other-kind" else "" if any_kind else kind)
    queue.shampoo.registry.disable_principal("off")
    queue.shampoo.registry.revoke("x", PROJECT)
    if kind == "held":
        queue.create(conductor, kind="held", project=PROJECT)
        # Creating the job woke the first waiter, so the action must wake the second.
        assert waiters.notifications("first") == 1
        waiters.consume("first")
    action(queue, clock, conductor)
    woken = "second" if kind == "held" else "first"
    assert {waiter for waiter in ("first", "second", *foreign) if waiters.notifications(waiter)} == {woken}
    assert all(waiters.is_registered(waiter) for waiter in foreign)


def test_job_due_after_the_next_poll_wakes_no_waiter(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "one")
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=8.001)
    queue.create(conductor, kind="held", project="q")
    conductor.release(conductor.job_claim(kind="held"), delay_seconds=9)
    assert waiters.notifications("one") == waiters.notifications("one", b"poll") == 0


@pytest.mark.parametrize("expired", [True, False])
def test_claim_wakes_waiters_for_the_other_due_jobs(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters, expired: bool
) -> None:
    """No script runs when a delay or lease expires, so the next one sends the wake-ups."""
    delay = 0 if expired else 5
    for _ in range(3):
        conductor.job_create(kind="k", project=PROJECT, delay_seconds=delay)
    if expired:
        assert all(conductor.job_claim(lease_seconds=5) for _ in range(3))
    for n in range(3):
        assert waiters.waits("w", f"{n}")
        clock.advance(0.001)
    clock.advance(5)
    assert conductor.job_claim()
    assert sum(waiters.notifications(f"{n}") for n in range(3)) == 2


def test_claim_does_not_notify_twice_for_one_job(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    for n in range(3):
        assert waiters.waits("w", f"{n}")
    queue.create(conductor, 2, project=PROJECT)
    assert conductor.job_claim()
    assert sum(waiters.notifications(f"{n}") for n in range(3)) == 2


@pytest.mark.parametrize("grants", [(PROJECT,), ("*",)], ids=str)
@pytest.mark.parametrize("kinds", [(), ("k",), ("l", "k")], ids=str)
def test_next_poll_is_at_the_due_time_or_lease_expiry(
    queue: Queue, clock: Clock, conductor: Client, grants: tuple[str, ...], kinds: tuple[str, ...]
) -> None:
    waiters = Waiters(queue)
    queue.principal("i", *grants)
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=8.001)
    assert waiters.wait("i", "one", *kinds) == str(POLL_MS)
    clock.advance(0.002)
    assert waiters.wait("i", "one", *kinds) == "7999"
    clock.advance(7.998)
    assert waiters.wait("i", "two", *kinds) == "1001"  # the backup polls a second after the watcher
    assert waiters.wait("i", "three", *kinds) == str(POLL_MS)
    clock.advance(0.001)
    assert waiters.wait("i", "one", *kinds) == "now"
    for waiter in ("two", "three"):
        waiters.leave("i", waiter)
    conductor.release(waiters.claims["one"])
    assert conductor.job_claim(lease_seconds=5)
    assert waiters.wait("i", "one", *kinds) == "5000"
    clock.advance(5)
    assert waiters.wait("i", "one", *kinds) == "now"


def test_new_timer_asks_two_waiters_to_poll_again(conductor: Client, waiters: Waiters) -> None:
    assert all(waiters.waits("w", waiter) for waiter in "abcd")
    conductor.enqueue(kind="k", project=PROJECT, delay_seconds=2)
    asked = [waiter for waiter in "abcd" if waiters.notifications(waiter, b"poll")]
    assert sorted(waiters.wait("w", waiter) for waiter in asked) == ["2000", "3000"]
    assert not any(map(waiters.notifications, "abcd"))


def test_leaving_waiter_hands_over_its_timer(conductor: Client, waiters: Waiters) -> None:
    conductor.enqueue(kind="k", project=PROJECT, delay_seconds=2)
    assert [waiters.wait("w", waiter) for waiter in "abc"] == ["2000", "3000", str(POLL_MS)]
    waiters.leave("w", "a")
    assert (waiters.notifications("c", b"poll"), waiters.wait("w", "c")) == (1, "2000")


def test_leaving_waiter_hands_over_its_wakeup(conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "leaving", "k") and waiters.waits("w", "other")
    conductor.enqueue(kind="k", project=PROJECT)
    assert waiters.notifications("other") == 0
    waiters.leave("w", "leaving")
    assert waiters.notifications("other") == 1


@pytest.mark.parametrize("group", ["g", None])
@pytest.mark.parametrize("reclaimed", [0, 1, 2])
def test_waiters_are_woken_for_the_slots_left_free(
    queue: Queue, conductor: Client, waiters: Waiters, group: str | None, reclaimed: int
) -> None:
    if not group:
        queue.shampoo.ops.limit_kind("k", 2)
    conductor.create_many([{"kind": "k", "project": PROJECT, "group": group, "group_limit": group and 2}] * 9)
    outcomes = [JobOutcome(claim, "completed") for claim in conductor.claim_many(9)]
    assert all(waiters.waits("w", waiter) for waiter in "abcd")
    conductor.finish_and_claim(outcomes, reclaimed)
    # A group passes its wake-up on with each claim.
    assert sum(map(waiters.notifications, "abcd")) == min(2 - reclaimed, 1 if group else 2)


def test_dead_watcher_delays_a_job_by_one_second(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=2)
    assert waiters.wait("w", "dead") == "2000"
    assert waiters.wait("w", "alive") == "3000"
    clock.advance(3)
    assert waiters.wait("w", "alive") == "now"


def test_polling_recovers_from_a_dead_waiter(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    assert waiters.wait("w", "alive") == str(POLL_MS)
    clock.advance(0.001)
    assert waiters.waits("w", "dead")
    (job_id,) = queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("dead"), waiters.notifications("alive")) == (1, 0)
    clock.advance(POLL_MS / 1000)
    assert waiters.wait("w", "alive") == "now"
    assert waiters.claims["alive"].job_id == job_id


@pytest.mark.costly
def test_one_job_wakes_one_of_many_waiters(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    for n in range(200):
        assert waiters.waits("w", f"{n}", *(() if n % 2 else ("k", "l")))
    queue.create(conductor, project=PROJECT)
    assert sum(waiters.notifications(f"{n}") for n in range(200)) == 1
    assert conductor.job_claim()
    assert sum(waiters.notifications(f"{n}") for n in range(200)) == 1


@pytest.mark.costly
def test_batch_wakes_one_waiter_per_job(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    for n in range(200):
        assert waiters.waits("w", f"{n}")
    conductor.create_many([{"kind": "k", "project": PROJECT}] * 100)
    assert [waiters.notifications(f"{n}") for n in range(200)].count(1) == 100
    assert len(waiters.expiries()) == 100


def test_newest_waiter_is_woken_first(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    for waiter in ("a", "c", "b"):
        assert waiters.waits("w", waiter)
        clock.advance(1)
    for woken in (["b"], ["c", "b"], ["a", "c", "b"]):
        queue.create(conductor, kind="k", project=PROJECT)
        assert [waiter for waiter in ("a", "c", "b") if waiters.notifications(waiter)] == woken


def test_waiter_for_the_kind_is_preferred(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "any")
    assert waiters.waits("w", "special", "k")
    queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("special"), waiters.notifications("any")) == (1, 0)


def test_registration_expires(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "gone")
    clock.advance((TTL_MS + 1) / 1000)
    waiters.expire("gone")
    assert waiters.waits("w", "one")
    assert list(waiters.expiries()) == ["one"]
    queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("gone"), waiters.notifications("one")) == (0, 1)


def test_waiter_without_a_record_does_not_use_up_a_wakeup(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    assert waiters.waits("w", "live")
    clock.advance(1)
    assert waiters.waits("w", "gone")
    waiters.expire("gone")
    queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("gone"), waiters.notifications("live")) == (0, 1)


def test_registering_again_extends_the_registration(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    assert waiters.waits("w", "one", "k", "l")
    clock.advance(10)
    assert waiters.waits("w", "one", "k", "l")
    assert waiters.expiries() == {"one": clock.now + TTL_MS}
    queue.create(conductor, kind="l", project=PROJECT)
    assert waiters.notifications("one") == 1
    assert waiters.expiries() == {}


def test_unregistered_waiter_is_not_woken_by_jobs(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "one", "k", "l")
    assert waiters.waits("w", "two", "k")
    waiters.leave("w", "one")
    assert (waiters.notifications("one"), waiters.is_registered("one")) == (1, False)
    assert waiters.waits("w", "three", "k")
    waiters.leave("w", "three", notify=False)
    assert (waiters.notifications("three"), waiters.is_registered("three")) == (0, False)
    queue.create(conductor, project=PROJECT)
    assert (waiters.notifications("one"), waiters.notifications("two")) == (1, 1)


@pytest.mark.parametrize("expire", [True, False])
def test_waiter_gets_a_freed_concurrency_slot(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters, expire: bool
) -> None:
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, 2, project=PROJECT)
    running = conductor.job_claim(lease_seconds=6)
    assert int(waiters.wait("w", "one", "k")) == 6000
    assert waiters.waits("w", "two")
    if expire:
        clock.advance(6)
    else:
        conductor.complete(running)
        assert waiters.notifications("one") == 1
    assert waiters.wait("w", "one", "k") == "now"


def test_poll_finds_a_job_with_many_grants_and_kinds(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    queue.principal("many", PROJECT, *(f"g{n}" for n in range(999)))
    kinds = [f"k{n}" for n in range(16)]
    (job_id,) = queue.create(conductor, kind="k15", project=PROJECT)
    assert waiters.wait("many", "one", *kinds) == "now"
    assert waiters.claims["one"].job_id == job_id


def test_separators_in_names_do_not_collide(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    for waiter, kind in (("a:b", "k:l"), ("a%3Ab", "k%3Al"), ("a", "b:k:l")):
        assert waiters.waits("w", waiter, kind)
    queue.create(conductor, kind="k%3Al", project=PROJECT)
    assert [waiters.notifications(waiter) for waiter in ("a:b", "a%3Ab", "a")] == [0, 1, 0]


def test_registering_again_replaces_the_kinds(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    waiters.wait("w", "one", "k", "l")
    waiters.wait("w", "one", "k")
    waiters.wait("w", "two", "l")
    queue.create(conductor, project=PROJECT, kind="l")
    assert (waiters.notifications("one"), waiters.notifications("two")) == (0, 1)


def test_waiter_is_found_behind_many_ineligible_ones(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    for n in range(70):
        queue.principal(f"w{n}", f"p{n}")
        waiters.wait(f"w{n}", f"{n}", "k")
    waiters.wait("w", "one", "k")
    queue.create(conductor, project=PROJECT, kind="k")
    assert waiters.notifications("one") == 1


@pytest.mark.parametrize("how", ["paused", "limited", "drained"])
def test_resuming_wakes_one_waiter_per_job(queue: Queue, conductor: Client, waiters: Waiters, how: str) -> None:
    ops = queue.shampoo.ops
    if how == "paused":
        ops.pause("kind", "k")
    elif how == "limited":
        ops.limit_kind("k", 1)
        conductor.create_many([{"kind": "k", "project": "q"}])
        assert conductor.job_claim()
    else:
        ops.pause("project", PROJECT)
    queue.create(conductor, 5, project=PROJECT, kind="k")
    for n in range(7):
        assert waiters.wait("w", f"{n}", "k") != "now"
    if how == "paused":
        ops.resume("kind", "k")
    elif how == "limited":
        ops.limit_kind("k", None)
    else:
        ops.resume("project", PROJECT)
    assert sum(waiters.notifications(f"{n}") for n in range(7)) == 5


def test_paused_holder_takes_no_wakeup(queue: Queue, clock: Clock, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "other")
    clock.advance(1)
    waiters.wait("w", "drained", holder="leaving")
    queue.shampoo.ops.pause("holder", "leaving")
    queue.create(conductor, project=PROJECT)
    assert waiters.notifications("other") == 1


@pytest.mark.parametrize(("target", "name"), [("principal", "w"), ("holder", "h")])
def test_resuming_a_caller_makes_its_waiter_poll(
    queue: Queue, conductor: Client, waiters: Waiters, target: PauseTarget, name: str
) -> None:
    assert waiters.waits("w", "idle", "k")
    queue.shampoo.ops.pause(target, name)
    queue.create(conductor, project=PROJECT, kind="k")
    assert waiters.notifications("idle") == waiters.notifications("idle", b"poll") == 0
    queue.shampoo.ops.resume(target, name)
    assert waiters.notifications("idle", b"poll") == 1


@pytest.mark.parametrize("slots", [{"full": ["email"]}, {"pooled": 1, "pool_free": 0}], ids=["kind", "pool"])
def test_waiter_is_not_woken_for_a_kind_that_it_is_full_of(
    queue: Queue, conductor: Client, worker: Client, waiters: Waiters, slots: dict[str, Any]
) -> None:
    worker_claim(worker, ["email", "render"], waiter="one", **slots)
    queue.create(conductor, kind="email", project=PROJECT)
    assert waiters.notifications("one") == 0
    queue.create(conductor, kind="render", project=PROJECT)
    assert waiters.notifications("one") == 1


def test_claim_that_leaves_room_registers_for_the_rest(
    queue: Queue, conductor: Client, worker: Client, waiters: Waiters
) -> None:
    queue.create(conductor, 2, kind="email", project=PROJECT)
    reply = worker_claim(worker, ["email", "render"], 2, free={"email": 1, "render": 1}, waiter="one")
    assert (reply.kinds, reply.poll_seconds) == (["email"], POLL_MS / 1000)
    queue.create(conductor, kind="email", project=PROJECT)
    assert waiters.notifications("one") == 0
    queue.create(conductor, kind="render", project=PROJECT)
    assert waiters.notifications("one") == 1


def test_waiter_is_not_woken_for_a_project_that_it_excluded(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    worker_claim(conductor, ["k"], waiter="one", projects=("q",))
    queue.create(conductor, project=PROJECT)
    assert waiters.notifications("one") == 0
    queue.create(conductor, project="q")
    assert waiters.notifications("one") == 1


def test_new_grant_reaches_an_idle_waiter(queue: Queue, conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "one", "k")
    queue.shampoo.registry.grant("w", "q")
    assert waiters.notifications("one", b"poll") == 1
    assert waiters.waits("w", "one", "k")
    queue.create(conductor, project="q")
    assert waiters.notifications("one") == 1


def test_wakeup_is_passed_on_if_the_waiter_takes_another_job(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    assert waiters.waits("w", "other", "a")
    clock.advance(0.001)
    assert waiters.waits("w", "both", "a", "b")
    conductor.enqueue(kind="a", project=PROJECT)
    conductor.enqueue(kind="b", project=PROJECT, priority=1)
    assert (waiters.notifications("both"), waiters.notifications("other")) == (1, 0)
    waiters.wait("w", "both", "a", "b")
    assert (waiters.claims["both"].kind, waiters.notifications("other")) == ("b", 1)


def test_delayed_jobs_without_an_idle_worker_wake_nobody(conductor: Client, waiters: Waiters) -> None:
    assert waiters.waits("w", "one", "k")
    conductor.enqueue(kind="other", project=PROJECT, delay_seconds=1)
    conductor.enqueue(kind="k", project="q", delay_seconds=1)
    assert waiters.notifications("one", b"poll") == 0
    assert waiters.wait("w", "one", "k") == str(POLL_MS)


@pytest.mark.parametrize("control", ["paused", "drained"])
def test_delayed_jobs_wake_nobody_until_they_may_run(
    queue: Queue, conductor: Client, waiters: Waiters, control: str
) -> None:
    ops = queue.shampoo.ops
    if control == "paused":
        ops.pause("kind", "k")
    else:
        ops.pause("project", PROJECT)
    conductor.enqueue(kind="k", project=PROJECT, delay_seconds=1)
    assert waiters.wait("w", "one", "k") == str(POLL_MS)
    if control == "paused":
        ops.resume("kind", "k")
    else:
        ops.resume("project", PROJECT)
    assert waiters.notifications("one", b"poll") == 1


def test_only_a_worker_that_can_use_a_rate_limit_polls_for_it(
    queue: Queue, conductor: Client, waiters: Waiters
) -> None:
    queue.shampoo.ops.rate_limit_kind("limited", "1/s")
    queue.create(conductor, 2, kind="limited", project=PROJECT)
    assert conductor.job_claim()
    assert waiters.wait("w", "bystander", "k") == str(POLL_MS)
    assert waiters.wait("w", "user", "limited") == "1000"
    assert waiters.wait("w", "bystander", "k") == str(POLL_MS)
    assert waiters.notifications("bystander", b"poll") == 0


@pytest.mark.parametrize("timer", ["rate", "group delay"])
def test_first_job_that_waits_for_a_timer_gets_a_waiter_to_poll(
    queue: Queue, conductor: Client, waiters: Waiters, timer: str
) -> None:
    group = "g" if timer == "group delay" else None
    if timer == "rate":
        queue.shampoo.ops.rate_limit_kind("k", "1/s")
    conductor.enqueue(kind="k", project=PROJECT, group=group)
    conductor.finish_many([JobOutcome(conductor.job_claim(), "completed", group_delay_seconds=1 if group else 0)])
    assert waiters.wait("w", "one", "k") == str(POLL_MS)
    conductor.enqueue(kind="k", project=PROJECT, group=group)
    assert (waiters.notifications("one", b"poll"), waiters.wait("w", "one", "k")) == (1, "1000")


def test_timers_of_many_other_queues_cause_one_poll_per_second(conductor: Client, waiters: Waiters) -> None:
    conductor.create_many({"kind": f"other{n}", "project": PROJECT, "delay_seconds": n / 100} for n in range(1, 40))
    assert waiters.wait("w", "one", "k") == "1000"


@pytest.mark.costly
def test_temporary_keys_stay_bounded_when_waiters_come_and_go(
    queue: Queue, clock: Clock, conductor: Client, waiters: Waiters
) -> None:
    """A key that nobody writes expires, so only those that stay in use have to drop their old entries."""
    before = queue.snapshot().keys()
    eight_kinds = [f"kind{n}" for n in range(8)]
    for n in range(150):
        worker_claim(conductor, ["k", f"new{n}"], waiter=f"subscriber{n}")
        worker_claim(conductor, ["k", "l"], waiter=f"waiter{n}")
        slots = map(int, f"1{n % 128:07b}")  # each round leaves other kinds without a slot
        worker_claim(conductor, eight_kinds, waiter=f"partial{n}", free=dict(zip(eight_kinds, slots, strict=True)))
        clock.advance(2)
    added = [entry for key, entry in queue.snapshot().items() if key not in before]
    assert all(ttl > 0 for _, _, ttl in added)
    assert max(len(members) for key_type, members, _ in added if key_type == "zset") <= 20
