"""Who gets a free slot of a concurrency limit, a rate limit or a group."""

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

    The two serve different projects at a limit of kind "email", and different kinds in a group.
    """

    def __init__(self, queue: Queue, clock: Clock, slot: str) -> None:
        self._clock, self._slot = clock, slot
        conductor = queue.principal("conductor", "acme", "globex", conductor=True)
        own_job: dict[str, Any] = {"kind": "email", "project": "acme"}
        rival_job = {"kind": "email", "project": "globex"}
        if slot == "limit":
            queue.shampoo.ops.limit_kind("email", 1)
        elif slot == "rate":
            queue.shampoo.ops.rate_limit_kind("email", "1/s")
        else:
            own_job = {"kind": "email", "project": "acme", "group": "g"}
            rival_job = {"kind": "render", "project": "acme", "group": "g"}
        created: list[Any] = conductor.create_many([own_job, rival_job, own_job, own_job])
        self._conductor, self._own_job = conductor, own_job
        self._last_job_id: str = created[3].job_id
        self.next_job_id: str = created[2].job_id  # of the worker "first"
        self._kinds = {"first": ["email", "zip"], "rival": [rival_job["kind"], "zip"]}
        self._clients = {
            "first": queue.principal("first", "acme"),
            "rival": queue.principal("rival", rival_job["project"]),
        }
        (self._held,) = self.claim("first").claims

    def claim(self, worker: str, *outcomes: JobOutcome) -> WorkerReply:
        return worker_claim(self._clients[worker], self._kinds[worker], outcomes=outcomes, waiter=worker)

    def claim_plainly(self, worker: str) -> JobClaimResult:
        return self._clients[worker].job_claim(kind=self._kinds[worker][0])

    def add_busy_rival(self) -> None:
        """Make the rival a live worker that has no slot for the contested job."""
        worker_claim(self._clients["rival"], self._kinds["rival"], full=self._kinds["rival"][:1], waiter="rival")

    def renew_backlog(self) -> None:
        """Replace the waiting job of the worker "first". A group then decides again who may have its slot."""
        self._conductor.cancel(self._last_job_id)
        self._last_job_id = self._conductor.enqueue(**self._own_job).job_id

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
    assert ops.explain_claim("first", "email").reason == "slot_reserved"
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
    queue.shampoo.client("conductor").enqueue(kind="render", project="acme")
    assert contest.claim_plainly("rival").meta.group is None
    assert not contest.release_and_claim().claims
    assert contest.claim_plainly("rival").meta.group == "g"


def test_plain_claim_does_not_subscribe_if_nothing_is_contested(queue: Queue) -> None:
    client = queue.principal("conductor", "acme", conductor=True)
    queue.shampoo.ops.limit_kind("other", 1)
    before = queue.contents()
    assert not client.job_claim(kind="email")
    assert queue.contents() == before


@pytest.mark.costly
def test_rival_that_missed_its_reservation_gets_another_after_a_minute(queue: Queue, clock: Clock) -> None:
    queue.shampoo.ops.limit_kind("email", 1)
    rival, worker = queue.principal("rival", "acme"), queue.principal("worker", "globex")
    projects = ["acme", *["globex"] * 200]
    queue.principal("conductor", "acme", "globex", conductor=True).create_many(
        {"project": name, "kind": "email"} for name in projects
    )
    refused_seconds = []
    for second in range(70):
        worker_claim(rival, ["email", "zip"], full=["email"], waiter="rival")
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
    client = queue.principal("conductor", "", conductor=True)
    worker_claim(client, ["email", "zip"], full=["email"], waiter="busy")
    client.create_many({"kind": "email", "group": "g", "ttl_seconds": seconds} for seconds in range(1, 20))
    client.enqueue(kind="render", group="g")
    for _ in range(5):
        assert not client.job_claim(kind="render")
        clock.advance(1)
    assert client.job_claim(kind="render")


@pytest.mark.costly
def test_stuck_rivals_idle_a_slot_a_third_of_the_time_at_most_and_each_gets_a_reservation(
    queue: Queue, clock: Clock
) -> None:
    stuck = [f"stuck{n}" for n in range(8)]
    client = queue.principal("conductor", "own", *stuck, conductor=True)
    queue.shampoo.ops.limit_kind("email", 1)
    client.create_many({"project": project, "kind": "email"} for project in [*stuck, *["own"] * 120])
    worker, reserved_for = queue.principal("worker", "own"), set()
    refusals = 0
    for _ in range(120):
        worker_claim(client, ["email", "zip"], full=["email"], waiter="busy", projects=tuple(stuck))
        claim = worker.job_claim()
        if claim:
            worker.complete(claim)
        else:
            refusals += 1
        reserved_for.update(queue.command("HKEYS", queue.key("turn", "kind email")))
        clock.advance(1)
    assert (refusals, len(reserved_for)) == (40, 8)


@pytest.mark.parametrize("slot", ["limit", "group"])
def test_busy_rivals_do_not_reserve_a_slot_one_after_another(queue: Queue, clock: Clock, slot: str) -> None:
    if slot == "limit":
        queue.shampoo.ops.limit_kind("email", 1)
        jobs = [{"project": project, "kind": "email"} for project in ["acme", "globex", "initech"]]
    else:
        jobs = [{"project": "acme", "kind": kind, "group": "g"} for kind in ["email", "render", "sync"]]
    *rivals, own = jobs
    for n, job in enumerate(rivals):
        worker_claim(
            queue.principal(f"rival{n}", job["project"]), [job["kind"], "zip"], full=[job["kind"]], waiter=f"rival{n}"
        )
    queue.principal("conductor", "acme", "globex", "initech", conductor=True).create_many(jobs)
    worker = queue.principal("last", own["project"])
    assert not worker_claim(worker, [own["kind"], "zip"], waiter="last").claims
    clock.advance(5)
    assert worker_claim(worker, [own["kind"], "zip"], waiter="last").claims


def test_claim_for_both_kinds_keeps_the_order_of_a_group_after_a_missed_reservation(queue: Queue, clock: Clock) -> None:
    client = queue.principal("conductor", "acme", conductor=True)
    worker_claim(client, ["email", "render"], full=["email", "render"], waiter="w")
    plain = client.enqueue(
        kind="render", project="acme", priority=-1
    ).job_id  # so that this kind is first in the rotation
    first = client.enqueue(kind="email", project="acme", group="g").job_id
    client.enqueue(kind="render", project="acme", group="g")
    clock.advance(5)
    claims = worker_claim(client, ["email", "render"], count=2, waiter="w").claims
    assert [claim.job_id for claim in claims] == [first, plain]


def test_rival_that_dies_while_idle_delays_the_slot_briefly(clock: Clock, contest: Contest) -> None:
    assert not contest.claim("rival").claims
    assert not contest.release_and_claim().claims
    for _ in range(6):
        clock.advance(1)
        if contest.claim("first").claims:
            return
    pytest.fail("the slot is still reserved")


@pytest.fixture
def woken_after_a_miss(queue: Queue, clock: Clock, contest: Contest) -> Contest:
    """The rival has missed its reservation, so it gets no other. Now it has been woken, and has not claimed yet."""
    contest.add_busy_rival()
    assert not contest.release_and_claim().claims
    clock.advance(5)
    (claim,) = contest.claim("first").claims
    assert not contest.claim("rival").claims
    clock.advance(1)
    assert not contest.claim("first", JobOutcome(claim, "completed")).claims
    assert Waiters(queue).notifications("rival") == 1
    contest.renew_backlog()
    return contest


def test_slot_waits_for_a_woken_rival_that_cannot_get_a_reservation(clock: Clock, woken_after_a_miss: Contest) -> None:
    clock.advance(0.9)
    assert not woken_after_a_miss.claim("first").claims
    assert woken_after_a_miss.claim("rival").claims


def test_slot_waits_only_a_second_for_such_a_rival(clock: Clock, woken_after_a_miss: Contest) -> None:
    clock.advance(1)
    assert woken_after_a_miss.claim("first").claims


def test_slot_does_not_wait_for_such_a_rival_once_it_is_busy_again(woken_after_a_miss: Contest) -> None:
    woken_after_a_miss.add_busy_rival()
    woken_after_a_miss.renew_backlog()
    assert woken_after_a_miss.claim("first").claims


@pytest.mark.parametrize("rival", ["absent", "dead", "stopped"])
def test_no_slot_is_reserved_without_a_live_worker(queue: Queue, clock: Clock, contest: Contest, rival: str) -> None:
    if rival != "absent":
        assert not contest.claim("rival").claims
    if rival == "dead":
        clock.advance(31)
    if rival == "stopped":
        Waiters(queue).leave("rival", "rival")
    assert contest.release_and_claim().claims


@pytest.mark.parametrize("kinds", [["email"], ["email", "render"], [""]], ids=["one kind", "several", "any"])
def test_projects_of_one_worker_take_turns_at_a_limit(queue: Queue, clock: Clock, kinds: list[str]) -> None:
    client = queue.principal("conductor", "acme", "globex", "initech", conductor=True)
    queue.shampoo.ops.limit_kind("email", 1)
    client.create_many(
        {"kind": "email", "project": project} for project in ["acme", "globex", "initech"] for _ in range(3)
    )
    served: list[str] = []
    outcomes: list[JobOutcome] = []
    for _ in range(9):
        reply = worker_claim(client, kinds, 4, outcomes=outcomes, waiter="w")
        served += reply.projects
        outcomes = [JobOutcome(claim, "completed") for claim in reply.claims]
    assert served == ["acme", "globex", "initech"] * 3


@pytest.mark.parametrize(("kinds", "priority"), [(["email", "render"], 5), ([""], 0)], ids=["higher priority", "older"])
def test_turn_at_a_limit_is_kept_for_an_idle_worker_if_the_caller_would_spend_it_on_another_kind(
    queue: Queue, clock: Clock, kinds: list[str], priority: int
) -> None:
    shared, own = queue.principal("shared", "acme", "globex", conductor=True), queue.principal("own", "acme")
    queue.shampoo.ops.limit_kind("email", 1)
    shared.create_many([{"kind": "render", "project": "acme", "priority": priority}] * 9)
    shared.create_many({"kind": "email", "project": project} for project in ["globex", "acme", "globex"])
    (claim,) = worker_claim(shared, ["email"]).claims
    assert not worker_claim(own, ["email"], waiter="own").claims
    assert worker_claim(shared, kinds, 4, outcomes=[JobOutcome(claim, "completed")], waiter="s").kinds == ["render"] * 4
    assert Waiters(queue).notifications("own") == 1
    assert worker_claim(own, ["email"], waiter="own").projects == ["acme"]


def test_idle_worker_behind_many_projects_polls_when_a_reservation_ends(queue: Queue, clock: Clock) -> None:
    without_worker = [f"p{n}" for n in range(50)]
    conductor = queue.principal("conductor", "acme", "globex", *without_worker, conductor=True)
    gone, idle = queue.principal("gone", "globex"), queue.principal("idle", "acme")
    queue.shampoo.ops.limit_kind("email", 1)
    conductor.create_many(
        {"kind": "email", "project": project} for project in ["acme", "globex", *without_worker, "acme"]
    )
    (claim,) = worker_claim(idle, ["email"], waiter="w").claims
    assert not gone.job_claim(kind="email")
    reply = worker_claim(idle, ["email"], outcomes=[JobOutcome(claim, "completed")], waiter="w")
    assert (reply.claims, reply.poll_seconds) == ([], 1)


def test_group_keeps_no_slot_for_a_job_that_must_wait_for_other_projects(queue: Queue, clock: Clock) -> None:
    client = queue.principal("conductor", "acme", "globex", conductor=True)
    queue.shampoo.ops.limit_kind("email", 1)
    assert not worker_claim(queue.principal("other", "globex"), ["email"], waiter="other").claims
    assert not worker_claim(queue.principal("own", "acme"), ["email"], waiter="own").claims
    client.enqueue(kind="email", project="globex")
    client.create_many({"kind": kind, "project": "acme", "group": "g"} for kind in ["email", "render"])
    assert client.job_claim(kind="render")


def test_group_goes_by_priority_and_then_age_across_kinds(queue: Queue, clock: Clock) -> None:
    client = queue.principal("conductor", "", conductor=True)
    for kind, priority in [("email", 0), ("email", 0), ("render", 0), ("sync", 0), ("render", 1), ("sync", 2)]:
        client.enqueue(kind=kind, group="g", priority=priority)
    served: list[str] = []
    outcomes: list[JobOutcome] = []
    for _ in range(6):
        reply = worker_claim(client, ["email", "render", "sync"], 4, outcomes=outcomes, waiter="w")
        served += reply.kinds
        outcomes = [JobOutcome(claim, "completed") for claim in reply.claims]
    assert served == ["sync", "render", "email", "email", "render", "sync"]


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("conductor", "", conductor=True)


@pytest.fixture
def cancelled(client: Client) -> JobClaimResult:
    """The claim of a job that was cancelled with 6 seconds of its lease left. Another job waits in its group."""
    client.create_many([{"kind": "email", "group": "g"}] * 2)
    claim = client.job_claim(lease_seconds=6)
    client.cancel(claim.job_id)
    return claim


def test_cancelled_job_keeps_its_groups_slot_until_it_has_stopped(
    queue: Queue, client: Client, cancelled: JobClaimResult
) -> None:
    waiters = Waiters(queue)
    assert waiters.waits("conductor", "idle")
    for _ in range(2):  # reporting it again is harmless
        (result,) = client.finish_many([JobOutcome(cancelled, "stopped")])
        assert getattr(result, "state", result) == "failed"
    assert waiters.notifications("idle") == 1
    assert client.job_claim()


@pytest.mark.usefixtures("cancelled")
def test_cancelled_job_keeps_its_groups_slot_no_longer_than_its_lease(queue: Queue, clock: Clock) -> None:
    waiters = Waiters(queue)
    assert waiters.wait("conductor", "idle") == "6000"
    clock.advance(5.999)
    assert waiters.wait("conductor", "idle") == "1"
    clock.advance(0.001)
    assert waiters.wait("conductor", "idle") == "now"


@pytest.mark.parametrize("project", ["", "a:b"])
def test_stop_frees_the_slot_of_a_cancelled_job_that_was_deleted(queue: Queue, project: str) -> None:
    client, stranger = queue.principal("conductor", project, conductor=True), queue.principal("stranger", "other")
    client.create_many([{"kind": "email", "project": project, "group": "g"}] * 2)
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
    client.create_many([{"kind": "email", "group": "g"}] * 2)
    claim = client.job_claim()
    client.finish_many([JobOutcome(claim, "stopped")])
    assert client.job(claim.job_id).status == "claimed"
    assert not client.job_claim()


def test_explain_shows_the_slot_of_a_cancelled_job(queue: Queue, client: Client, cancelled: JobClaimResult) -> None:
    explanation = queue.shampoo.ops.explain(client.enqueue(kind="email", group="g").job_id)
    assert (explanation.reason, explanation.until) == ("group_full", cancelled.lease_until)
    assert queue.shampoo.ops.explain_claim("conductor").reason == "group_full"
