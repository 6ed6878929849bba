"""Who gets a free slot of a concurrency limit, a rate limit or a group."""

from __future__ import annotations

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import JobNotFound
from tests.operations.helpers import WorkerReply, worker_claim
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.system.model.harness import parse_time


class Contest:
    """One slot, which the worker "first" holds. It has more jobs, but one for the worker "rival" is next in line.

    The two serve different projects at a limit of kind "a", and different kinds in a group.
    """

    def __init__(self, queue: Queue, clock: Clock, slot: str) -> None:
        self._clock, self._slot = clock, slot
        conductor = queue.principal("c", "p", "q", conductor=True)
        own_job = {"kind": "a", "project": "p"}
        rival_job = {"kind": "a", "project": "q"}
        if slot == "limit":
            queue.shampoo.ops.limit_kind("a", 1)
        elif slot == "rate":
            queue.shampoo.ops.rate_limit_kind("a", "1/s")
        else:
            own_job = {"kind": "a", "project": "p", "group": "g"}
            rival_job = {"kind": "b", "project": "p", "group": "g"}
        created: list[Any] = conductor.create_many([own_job, rival_job, own_job, own_job])
        self.next_job_id: str = created[2].job_id  # of the worker "first"
        self._kinds = {"first": "az", "rival": rival_job["kind"] + "z"}
        self._clients = {
            "first": queue.principal("first", "p"),
            "rival": queue.principal("rival", rival_job["project"]),
        }
        (self._held,) = self.claim("first").claims

    def claim(self, worker: str, *outcomes: JobOutcome) -> WorkerReply:
        return worker_claim(self._clients[worker], self._kinds[worker], outcomes=outcomes, waiter=worker)

    def claim_plainly(self, worker: str) -> JobClaimResult:
        return self._clients[worker].job_claim(kind=self._kinds[worker][0])

    def add_busy_rival(self) -> None:
        """Make the rival a live worker that has no slot for the contested job."""
        worker_claim(self._clients["rival"], self._kinds["rival"], free=(0, 1), waiter="rival")

    def release_and_claim(self) -> WorkerReply:
        if self._slot == "rate":
            self._clock.advance(1)
        return self.claim("first", JobOutcome(self._held, "completed"))


@pytest.fixture(params=["limit", "rate", "group"])
def contest(request: pytest.FixtureRequest, queue: Queue, clock: Clock) -> Contest:
    return Contest(queue, clock, request.param)


def test_slot_is_reserved_for_an_idle_rival(queue: Queue, contest: Contest) -> None:
    assert not contest.claim("rival").claims
    assert not contest.release_and_claim().claims
    assert Waiters(queue).notifications("rival") == 1
    assert not contest.claim("first").claims
    assert contest.claim("rival").claims


def test_busy_rival_can_take_the_reserved_slot(clock: Clock, contest: Contest) -> None:
    contest.add_busy_rival()
    assert not contest.release_and_claim().claims
    clock.advance(4)
    assert not contest.claim("first").claims
    assert contest.claim("rival").claims


def test_slot_is_reserved_for_a_busy_rival_for_5_seconds(clock: Clock, contest: Contest) -> None:
    contest.add_busy_rival()
    reply = contest.release_and_claim()
    freed_at = clock.now
    for _ in range(10):
        if reply.poll_seconds:
            clock.advance(reply.poll_seconds)
            reply = contest.claim("first")
    assert reply.claims
    assert clock.now - freed_at == 5_000


def test_slot_is_free_as_soon_as_its_reservation_ends(clock: Clock, contest: Contest) -> None:
    contest.add_busy_rival()
    assert not contest.release_and_claim().claims
    clock.advance(4.9)
    assert not contest.claim_plainly("first")
    clock.advance(0.1)
    assert contest.claim_plainly("first")


def test_explain_names_the_reservation(queue: Queue, clock: Clock, contest: Contest) -> None:
    ops = queue.shampoo.ops
    contest.add_busy_rival()
    assert not contest.release_and_claim().claims
    ends_at = clock.now + 5_000
    clock.advance(2)
    explanation = ops.explain(contest.next_job_id)
    assert (explanation.reason, parse_time(explanation.until)) == ("slot_reserved", ends_at)
    assert ops.explain_claim("first", "a").reason == "slot_reserved"
    assert ops.explain_claim("rival").reason == "claimable"
    clock.advance(3)
    assert ops.explain(contest.next_job_id).reason == "claimable"


@pytest.mark.parametrize("contest", ["limit", "rate"], indirect=True)
def test_explain_does_not_say_when_another_projects_reservation_ends(queue: Queue, contest: Contest) -> None:
    contest.add_busy_rival()
    assert not contest.release_and_claim().claims
    explanation = queue.shampoo.client("first").call("job_explain", {"job_id": contest.next_job_id})
    assert (explanation["reason"], explanation["until"]) == ("slot_reserved", "")


def test_slot_is_reserved_for_a_plain_claim_that_was_refused(clock: Clock, contest: Contest) -> None:
    assert not contest.claim_plainly("rival")
    assert not contest.release_and_claim().claims
    clock.advance(1)
    assert contest.claim_plainly("rival")


@pytest.mark.parametrize("contest", ["limit", "rate"], indirect=True)
def test_slot_is_reserved_for_a_plain_claim_of_any_kind(queue: Queue, contest: Contest) -> None:
    rival = queue.shampoo.client("rival")
    assert not rival.job_claim()
    assert not contest.release_and_claim().claims
    assert rival.job_claim()


@pytest.mark.parametrize("contest", ["group"], indirect=True)
def test_group_reserves_a_slot_for_a_plain_claim_that_always_finds_other_work(queue: Queue, contest: Contest) -> None:
    queue.shampoo.client("c").enqueue(kind="b", project="p")
    assert contest.claim_plainly("rival").meta.group is None
    assert not contest.release_and_claim().claims
    assert contest.claim_plainly("rival").meta.group == "g"


def test_plain_claim_does_not_subscribe_if_nothing_is_contested(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    queue.shampoo.ops.limit_kind("other", 1)
    before = queue.contents()
    assert not client.job_claim(kind="a")
    assert queue.contents() == before


def test_rival_that_missed_its_reservation_gets_another_after_a_minute(queue: Queue, clock: Clock) -> None:
    queue.shampoo.ops.limit_kind("a", 1)
    rival, worker = queue.principal("rival", "p"), queue.principal("worker", "q")
    projects = ["p", *["q"] * 200]
    queue.principal("c", "p", "q", conductor=True).create_many({"project": name, "kind": "a"} for name in projects)
    refused_seconds = []
    for second in range(70):
        worker_claim(rival, "az", free=(0, 1), waiter="rival")
        claim = worker.job_claim()
        if claim:
            worker.complete(claim)
        else:
            refused_seconds.append(second)
        clock.advance(1)
    second_start = refused_seconds[5]
    assert 45 <= second_start <= 60
    assert refused_seconds == [*range(5), *range(second_start, second_start + 5)]


def test_reservation_ends_although_the_rivals_jobs_keep_expiring(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "", conductor=True)
    worker_claim(client, "az", free=(0, 1), waiter="busy")
    client.create_many({"kind": "a", "group": "g", "ttl_seconds": seconds} for seconds in range(1, 20))
    client.enqueue(kind="b", group="g")
    for _ in range(5):
        assert not client.job_claim(kind="b")
        clock.advance(1)
    assert client.job_claim(kind="b")


def test_stuck_rivals_idle_a_slot_a_third_of_the_time_at_most_and_each_gets_a_reservation(
    queue: Queue, clock: Clock
) -> None:
    stuck = [f"stuck{n}" for n in range(8)]
    client = queue.principal("c", "own", *stuck, conductor=True)
    queue.shampoo.ops.limit_kind("a", 1)
    client.create_many({"project": project, "kind": "a"} for project in [*stuck, *["own"] * 120])
    worker, reserved_for = queue.principal("worker", "own"), set()
    refusals = 0
    for _ in range(120):
        worker_claim(client, "az", free=(0, 1), waiter="busy", projects=tuple(stuck))
        claim = worker.job_claim()
        if claim:
            worker.complete(claim)
        else:
            refusals += 1
        reserved_for.update(queue.command("HKEYS", queue.key("turn", "kind a")))
        clock.advance(1)
    assert (refusals, len(reserved_for)) == (40, 8)


@pytest.mark.parametrize("slot", ["limit", "group"])
def test_busy_rivals_do_not_reserve_a_slot_one_after_another(queue: Queue, clock: Clock, slot: str) -> None:
    if slot == "limit":
        queue.shampoo.ops.limit_kind("a", 1)
        jobs = [{"project": project, "kind": "a"} for project in "pqr"]
    else:
        jobs = [{"project": "p", "kind": kind, "group": "g"} for kind in "abc"]
    *rivals, own = jobs
    for n, job in enumerate(rivals):
        worker_claim(queue.principal(f"rival{n}", job["project"]), job["kind"] + "z", free=(0, 1), waiter=f"rival{n}")
    queue.principal("c", "p", "q", "r", conductor=True).create_many(jobs)
    worker = queue.principal("last", own["project"])
    assert not worker_claim(worker, own["kind"] + "z", waiter="last").claims
    clock.advance(5)
    assert worker_claim(worker, own["kind"] + "z", waiter="last").claims


def test_claim_for_both_kinds_keeps_the_order_of_a_group_after_a_missed_reservation(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "p", conductor=True)
    worker_claim(client, "ab", free=(0, 0), waiter="w")
    plain = client.enqueue(kind="b", project="p", priority=-1).job_id  # so that this kind is first in the rotation
    first = client.enqueue(kind="a", project="p", group="g").job_id
    client.enqueue(kind="b", project="p", group="g")
    clock.advance(5)
    claims = worker_claim(client, "ab", count=2, waiter="w").claims
    assert [claim.job_id for claim in claims] == [first, plain]


def test_rival_that_dies_while_idle_delays_the_slot_briefly(clock: Clock, contest: Contest) -> None:
    assert not contest.claim("rival").claims
    assert not contest.release_and_claim().claims
    for _ in range(6):
        clock.advance(1)
        if contest.claim("first").claims:
            return
    pytest.fail("the slot is still reserved")


@pytest.mark.parametrize("rival", ["absent", "dead", "stopped"])
def test_no_slot_is_reserved_without_a_live_worker(queue: Queue, clock: Clock, contest: Contest, rival: str) -> None:
    if rival != "absent":
        assert not contest.claim("rival").claims
    if rival == "dead":
        clock.advance(31)
    if rival == "stopped":
        Waiters(queue).leave("rival", "rival")
    assert contest.release_and_claim().claims


@pytest.mark.parametrize("kinds", ["a", "ab", [""]], ids=["one kind", "several", "any"])
def test_projects_of_one_worker_take_turns_at_a_limit(queue: Queue, clock: Clock, kinds: str) -> None:
    client = queue.principal("c", "p", "q", "r", conductor=True)
    queue.shampoo.ops.limit_kind("a", 1)
    client.create_many({"kind": "a", "project": project} for project in "pppqqqrrr")
    served: list[str] = []
    outcomes: list[JobOutcome] = []
    for _ in range(9):
        reply = worker_claim(client, kinds, 4, outcomes=outcomes, waiter="w")
        served += reply.projects
        outcomes = [JobOutcome(claim, "completed") for claim in reply.claims]
    assert "".join(served) == "pqrpqrpqr"


@pytest.mark.parametrize(("kinds", "priority"), [("ab", 5), ([""], 0)], ids=["higher priority", "older"])
def test_turn_at_a_limit_is_kept_for_an_idle_worker_if_the_caller_would_spend_it_on_another_kind(
    queue: Queue, clock: Clock, kinds: str, priority: int
) -> None:
    shared, own = queue.principal("shared", "p", "q", conductor=True), queue.principal("own", "p")
    queue.shampoo.ops.limit_kind("a", 1)
    shared.create_many([{"kind": "b", "project": "p", "priority": priority}] * 9)
    shared.create_many({"kind": "a", "project": project} for project in "qpq")
    (claim,) = worker_claim(shared, "a").claims
    assert not worker_claim(own, "a", waiter="own").claims
    assert worker_claim(shared, kinds, 4, outcomes=[JobOutcome(claim, "completed")], waiter="s").kinds == "bbbb"
    assert Waiters(queue).notifications("own") == 1
    assert worker_claim(own, "a", waiter="own").projects == ["p"]


def test_idle_worker_behind_many_projects_polls_when_a_reservation_ends(queue: Queue, clock: Clock) -> None:
    without_worker = [f"p{n}" for n in range(50)]
    conductor = queue.principal("c", "p", "q", *without_worker, conductor=True)
    gone, idle = queue.principal("gone", "q"), queue.principal("idle", "p")
    queue.shampoo.ops.limit_kind("a", 1)
    conductor.create_many({"kind": "a", "project": project} for project in ["p", "q", *without_worker, "p"])
    (claim,) = worker_claim(idle, "a", waiter="w").claims
    assert not gone.job_claim(kind="a")
    reply = worker_claim(idle, "a", outcomes=[JobOutcome(claim, "completed")], waiter="w")
    assert (reply.claims, reply.poll_seconds) == ([], 1)


def test_group_keeps_no_slot_for_a_job_that_must_wait_for_other_projects(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "p", "q", conductor=True)
    queue.shampoo.ops.limit_kind("a", 1)
    assert not worker_claim(queue.principal("other", "q"), "a", waiter="other").claims
    assert not worker_claim(queue.principal("own", "p"), "a", waiter="own").claims
    client.enqueue(kind="a", project="q")
    client.create_many({"kind": kind, "project": "p", "group": "g"} for kind in "ab")
    assert client.job_claim(kind="b")


def test_group_goes_by_priority_and_then_age_across_kinds(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "", conductor=True)
    for kind, priority in zip("aabcbc", (0, 0, 0, 0, 1, 2), strict=True):
        client.enqueue(kind=kind, group="g", priority=priority)
    served = ""
    outcomes: list[JobOutcome] = []
    for _ in range(6):
        reply = worker_claim(client, "abc", 4, outcomes=outcomes, waiter="w")
        served += reply.kinds
        outcomes = [JobOutcome(claim, "completed") for claim in reply.claims]
    assert served == "cbaabc"


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


@pytest.fixture
def cancelled(client: Client) -> JobClaimResult:
    """The claim of a job that was cancelled with 6 seconds of its lease left. Another job waits in its group."""
    client.create_many([{"kind": "a", "group": "g"}] * 2)
    claim = client.job_claim(lease_seconds=6)
    client.cancel(claim.job_id)
    return claim


def test_cancelled_job_keeps_its_groups_slot_until_it_has_stopped(
    queue: Queue, client: Client, cancelled: JobClaimResult
) -> None:
    waiters = Waiters(queue)
    assert waiters.waits("c", "idle")
    for _ in range(2):  # reporting it again is harmless
        (result,) = client.finish_many([JobOutcome(cancelled, "stopped")])
        assert getattr(result, "state", result) == "failed"
    assert waiters.notifications("idle") == 1
    assert client.job_claim()


@pytest.mark.usefixtures("cancelled")
def test_cancelled_job_keeps_its_groups_slot_no_longer_than_its_lease(queue: Queue, clock: Clock) -> None:
    waiters = Waiters(queue)
    assert waiters.wait("c", "idle") == "6000"
    clock.advance(5.999)
    assert waiters.wait("c", "idle") == "1"
    clock.advance(0.001)
    assert waiters.wait("c", "idle") == "now"


@pytest.mark.parametrize("project", ["", "a:b"])
def test_stop_frees_the_slot_of_a_cancelled_job_that_was_deleted(queue: Queue, project: str) -> None:
    client, stranger = queue.principal("c", project, conductor=True), queue.principal("stranger", "other")
    client.create_many([{"kind": "a", "project": project, "group": "g"}] * 2)
    claim = client.job_claim()
    client.cancel(claim.job_id)
    set_retention(queue, keep_failed=0)
    assert prune_jobs(queue) == 1
    (rejection,) = stranger.finish_many([JobOutcome(claim, "stopped")])
    assert isinstance(rejection, JobNotFound)
    assert not client.job_claim()
    client.finish_many([JobOutcome(claim, "stopped")])
    assert client.job_claim()


def test_stop_of_an_earlier_claim_frees_no_slot(client: Client, cancelled: JobClaimResult) -> None:
    earlier = JobClaimResult(claimed=True, job_id=cancelled.job_id, meta=cancelled.meta._replace(fence=1))
    client.finish_many([JobOutcome(earlier, "stopped")])
    assert not client.job_claim()


def test_stop_does_not_end_a_job_that_is_running(client: Client) -> None:
    client.create_many([{"kind": "a", "group": "g"}] * 2)
    claim = client.job_claim()
    client.finish_many([JobOutcome(claim, "stopped")])
    assert client.job(claim.job_id).status == "claimed"
    assert not client.job_claim()


def test_explain_shows_the_slot_of_a_cancelled_job(queue: Queue, client: Client, cancelled: JobClaimResult) -> None:
    explanation = queue.shampoo.ops.explain(client.enqueue(kind="a", group="g").job_id)
    assert (explanation.reason, explanation.until) == ("group_full", cancelled.lease_until)
    assert queue.shampoo.ops.explain_claim("c").reason == "group_full"
