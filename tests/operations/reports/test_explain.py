"""Each explanation is checked against what a real claim does."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue import JobOutcome, admin
from shampoo_queue.contract.errors import InvalidArgument, Unauthenticated, Unavailable
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.storage.codec import format_timestamp
from tests.support.queue import Clock, Queue
from tests.support.retention import (
    JobFactory,
)
from tests.support.sample_jobs import (
    exhaust_job,
)


class Scenario:
    """One queued job of kind ``k`` in project ``p``, and principals with an explicit and a wildcard grant."""

    def __init__(self, queue: Queue, clock: Clock) -> None:
        self.queue, self.clock = queue, clock
        self.ops, self.registry = queue.shampoo.ops, queue.shampoo.registry
        self.conductor = queue.principal("c", "p", "q", conductor=True)
        self.worker = queue.principal("w", "p")
        queue.principal("star", "*")
        self.job_id = self.create(payload="x")

    def create(self, kind: str = "k", project: str = "p", **options: Any) -> str:
        return self.conductor.enqueue(kind=kind, project=project, **options).job_id

    def after(self, seconds: float | None) -> str:
        return "" if seconds is None else format_timestamp(self.clock.now + round(seconds * 1000))

    def check_job(self, reason: str, *, wait: float | None = None) -> None:
        """Assert that the worker and an operator get the same explanation of the job."""
        for scope in (Caller("w", "h"), self.queue.shampoo.operator):
            result = self.queue.shampoo.execute(explain_job(scope, self.job_id))
            assert (result.reason, result.until, result.claimable) == (reason, self.after(wait), reason == "claimable")

    def check_claim(
        self,
        reason: str,
        *,
        wait: float | None = None,
        clients: Iterable[str] = ("w", "star"),
        kinds: Iterable[str | None] = (None, "k"),
    ) -> None:
        """Assert the explanation for each principal and kind filter, then confirm it by claiming."""
        claimable = reason == "claimable"
        calls = [(client_id, kind) for client_id in clients for kind in kinds]
        for client_id, kind in calls:
            result = self.ops.explain_claim(client_id, kind, "h")
            assert (result.reason, result.until) == (reason, self.after(wait)), (client_id, kind)
            assert result.claimable is bool(result.job_id) is claimable
        assert any(self.try_claim(client_id, kind) for client_id, kind in calls) is claimable

    def check_claimable(self) -> None:
        self.check_job("claimable")
        self.check_claim("claimable")

    def try_claim(self, client_id: str, kind: str | None = None) -> str:
        """Claim and release a job. Return its ID, or an empty string."""
        with self.queue.connect(retry_seconds=0) as shampoo, suppress(Unauthenticated, Unavailable):
            client = shampoo.client(client_id, holder="h")
            if claim := client.job_claim(kind=kind):
                client.release(claim)
                return claim.job_id
        return ""

    def repair(self) -> None:
        admin.doctor(self.queue.shampoo, repair=True)


@pytest.fixture
def scenario(queue: Queue, clock: Clock) -> Scenario:
    return Scenario(queue, clock)


def test_leased_until_the_lease_expires(scenario: Scenario) -> None:
    scenario.worker.job_claim(lease_seconds=10)
    scenario.clock.advance(9.999)
    scenario.check_job("leased", wait=0.001)
    scenario.check_claim("all_leased", wait=0.001)
    scenario.clock.advance(0.001)
    scenario.check_claimable()


@pytest.mark.parametrize(("outcome", "reason"), [("defer", "delayed"), ("release", "retrying")])
def test_delayed_until_the_earliest_job_is_due(scenario: Scenario, outcome: str, reason: str) -> None:
    getattr(scenario.worker, outcome)(scenario.worker.job_claim(), delay_seconds=5)
    scenario.create("other", delay_seconds=20)
    scenario.check_job(reason, wait=5)
    scenario.check_claim("all_delayed", wait=5)
    scenario.clock.advance(5)
    scenario.check_claimable()


def test_leased_and_delayed_jobs_are_none_due(scenario: Scenario) -> None:
    scenario.worker.job_claim(lease_seconds=10)
    scenario.create(delay_seconds=5)
    scenario.check_claim("none_due", wait=5)


@pytest.mark.parametrize("last_lease", [None, 60])
def test_exhausted_until_requeued(scenario: Scenario, last_lease: int | None) -> None:
    exhaust_job(scenario.worker, "k", last_lease)
    if last_lease:
        scenario.check_job("leased", wait=last_lease)
        scenario.check_claim("all_leased")  # Waiting will not help.
        scenario.clock.advance(last_lease)
    scenario.check_job("exhausted")
    scenario.check_claim("all_exhausted")
    scenario.ops.retry(scenario.job_id)
    scenario.check_claimable()


def test_nothing_queued_and_other_projects(scenario: Scenario) -> None:
    scenario.check_claim("nothing_queued", kinds=["other"])
    scenario.worker.complete(scenario.worker.job_claim())
    scenario.check_job("terminal")
    scenario.check_claim("nothing_queued")
    scenario.create(project="q")
    scenario.check_claim("other_projects", clients=["w"])
    scenario.create("other")
    scenario.check_claim("other_projects", clients=["w"], kinds=["k"])


def test_unknown_ungranted_and_disabled_principals(scenario: Scenario) -> None:
    scenario.check_claim("unknown_principal", clients=["new"])
    scenario.queue.principal("new")
    scenario.check_claim("no_grants", clients=["new"])
    scenario.registry.grant("new", "p")
    scenario.check_claim("claimable", clients=["new"])
    scenario.registry.disable_principal("new")
    scenario.check_claim("disabled", clients=["new"])


def test_broadest_control_is_the_main_reason(scenario: Scenario) -> None:
    ops = scenario.ops
    ops.limit_kind("k", 1)
    ops.pause("kind", "k")
    ops.pause("project", "p")
    ops.pause_profile()
    scenario.check_job("profile_paused")
    scenario.check_claim("profile_paused")
    assert ops.explain(scenario.job_id).other_reasons == ("project_drained", "kind_paused")
    ops.resume_profile()
    scenario.check_job("project_drained")
    ops.resume("project", "p")
    scenario.check_job("kind_paused")
    scenario.check_claim("kind_paused")
    ops.resume("kind", "k")
    scenario.check_claimable()


def test_paused_project_and_principals(scenario: Scenario) -> None:
    scenario.ops.pause("project", "p")
    scenario.check_claim("project_drained")
    scenario.ops.resume("project", "p")
    for client_id in ("w", "c", "star"):
        scenario.ops.pause("principal", client_id)
    scenario.check_job("principal_drained")
    scenario.check_claim("principal_drained")
    scenario.ops.resume("principal", "w")
    assert scenario.ops.explain(scenario.job_id).claimable_by == "w"


def test_paused_holder_does_not_affect_others(scenario: Scenario, queue: Queue) -> None:
    scenario.ops.pause("holder", "h")
    scenario.check_claim("holder_drained")
    for holder, reason in (("h", "holder_drained"), ("other", "claimable")):
        assert queue.shampoo.execute(explain_job(Caller("w", holder), scenario.job_id)).reason == reason


def test_full_kind_waits_until_enough_leases_expire(scenario: Scenario) -> None:
    for lease in (10, 20, 30):
        scenario.worker.job_claim(lease_seconds=lease)
        scenario.job_id = scenario.create()
    scenario.ops.limit_kind("k", 2)
    scenario.check_job("kind_full", wait=20)
    scenario.check_claim("kind_full", wait=20)
    scenario.clock.advance(20)
    scenario.check_claimable()


def test_full_kind_does_not_reveal_a_hidden_lease(scenario: Scenario, queue: Queue) -> None:
    scenario.create(project="q")
    queue.principal("other", "q").job_claim(lease_seconds=20)
    scenario.ops.limit_kind("k", 1)
    for client_id, until in (("w", ""), ("star", scenario.after(20))):
        result = queue.shampoo.execute(explain_job(Caller(client_id), scenario.job_id))
        assert (result.reason, result.kind_limit, result.until) == ("kind_full", 1, until)


def test_no_principal_covers_the_project(scenario: Scenario, queue: Queue) -> None:
    scenario.registry.disable_principal("w")
    scenario.registry.revoke("c", "p")
    scenario.registry.revoke("star", "*")
    result = scenario.ops.explain(scenario.job_id)
    assert (result.reason, result.partial) == ("no_principal_covers", False)

    names = [f"x{n}" for n in range(1_000)]  # Only indexed, because registering them is slow.
    queue.command("ZADD", queue.key("principals"), *(value for name in names for value in ("1000000", name)))
    assert scenario.ops.explain(scenario.job_id).partial
    queue.command("ZREM", queue.key("principals"), *names)


@pytest.mark.parametrize(("kind", "max_attempts"), [("k", 5), ("k", 1), ("other", 5)])
def test_full_group_waits_until_a_lease_expires(scenario: Scenario, kind: str, max_attempts: int) -> None:
    scenario.ops.cancel(scenario.job_id, "not needed")
    scenario.create(kind, group="g", group_limit=1, max_attempts=max_attempts)
    scenario.job_id = scenario.create(group="g", group_limit=1)
    scenario.worker.job_claim(lease_seconds=10)
    for _ in range(2):  # Before and after a claim has met the full group.
        scenario.check_job("group_full", wait=10)
        scenario.check_claim("group_full")
    scenario.clock.advance(10)
    scenario.check_job("claimable")
    scenario.check_claim("claimable", kinds=["k"])


def test_delayed_group_waits_until_the_delay_ends(scenario: Scenario) -> None:
    scenario.worker.finish_many(
        [JobOutcome(scenario.worker.job_claim(), "deferred", group="g", group_delay_seconds=10)]
    )
    for _ in range(2):  # Before and after a claim has met the delayed group.
        scenario.check_job("group_delayed", wait=10)
        scenario.check_claim("group_delayed", wait=10)
    scenario.clock.advance(10)
    scenario.check_job("claimable")
    scenario.check_claim("claimable")


def test_deferral_does_not_use_the_last_attempt(scenario: Scenario) -> None:
    scenario.ops.cancel(scenario.job_id, "not needed")
    scenario.job_id = scenario.create(max_attempts=1)
    scenario.worker.defer(scenario.worker.job_claim(), delay_seconds=5, group="g", group_limit=2)
    scenario.check_job("delayed", wait=5)
    result = scenario.ops.explain(scenario.job_id)
    assert (result.deferred, result.attempts, result.max_attempts, result.group, result.group_limit) == (
        True,
        0,
        1,
        "g",
        2,
    )
    scenario.clock.advance(5)
    scenario.check_claimable()
    scenario.check_job("exhausted")
    scenario.check_claim("all_exhausted")


def test_jobs_ahead_follows_priority(scenario: Scenario) -> None:
    urgent = scenario.create(priority=9)
    assert [scenario.ops.explain(job_id).jobs_ahead for job_id in (urgent, scenario.job_id)] == [0, 1]
    unpromoted = scenario.create(priority=9, delay_seconds=1)
    scenario.clock.advance(1)
    assert scenario.ops.explain(unpromoted).jobs_ahead == 1
    grouped = [scenario.create(priority=-1, group="g", group_limit=2) for _ in range(2)]
    assert [claim.job_id for claim in scenario.worker.claim_many(2)] == [urgent, unpromoted]
    assert [scenario.ops.explain(job_id).jobs_ahead for job_id in grouped] == [1, 2]
    assert [claim.job_id for claim in scenario.worker.claim_many(3)] == [scenario.job_id, *grouped]


def test_job_behind_other_groups_has_no_place_in_line(scenario: Scenario) -> None:
    last = [scenario.create(group=group) for group in "abc" for _ in range(2)][-1]
    assert [scenario.ops.explain(job_id).jobs_ahead for job_id in (last, scenario.create())] == [None, None]


def test_claimable_job_is_found_on_a_later_page_of_queues(unaudited: Queue) -> None:
    conductor = unaudited.principal("c", "p", conductor=True)
    conductor.create_many({"kind": f"k{n}", "project": "p", "delay_seconds": 900} for n in range(260))
    job_id = conductor.job_create(kind="last", project="p").job_id
    result = unaudited.shampoo.ops.explain_claim("c")
    assert (result.job_id, result.due, result.later) == (job_id, 1, 260)


def test_job_details(scenario: Scenario) -> None:
    waiting = scenario.create(), scenario.create()
    scenario.worker.job_claim()
    scenario.ops.pause("kind", "k")
    result = scenario.ops.explain(scenario.job_id)
    assert (result.owner, result.holder, result.attempts, result.project, result.kind) == ("w", "h", 1, "p", "k")
    assert (result.reason, result.other_reasons) == ("leased", ("kind_paused",))
    for position, result in enumerate(map(scenario.ops.explain, waiting)):
        assert (result.jobs_ahead, result.since) == (position, scenario.after(0))


def test_claim_details_for_each_project_and_kind(scenario: Scenario) -> None:
    scenario.worker.job_claim()
    scenario.create()
    scenario.create("paused")
    scenario.create("drained", "q")
    scenario.create("delayed", delay_seconds=5)
    scenario.ops.limit_kind("k", 1)
    scenario.ops.pause("kind", "paused")
    scenario.ops.pause("project", "q")
    result = scenario.ops.explain_claim("star")
    assert {(pair["project"], pair["kind"]): (pair["reason"], pair["due"], pair["later"]) for pair in result.pairs} == {
        ("p", "k"): ("kind_full", 1, 1),
        ("p", "paused"): ("kind_paused", 1, 0),
        ("q", "drained"): ("project_drained", 1, 0),
        ("p", "delayed"): ("all_delayed", 0, 1),
    }
    assert (result.reason, result.due, result.later, result.partial) == ("kind_full", 3, 2, False)
    scenario.create("free")
    scenario.check_claim("claimable", kinds=[None])


@pytest.mark.parametrize("arguments", [("",), ("x" * 129,), ("a\nb",), (None,), ("w", ""), ("w", "k", "")])
def test_explain_claim_rejects_invalid_names(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(InvalidArgument):
        next(explain_claim(Operator("operator"), *arguments))


# Corrupt data


def test_payload_of_the_wrong_type_is_damaged(scenario: Scenario, queue: Queue) -> None:
    key = queue.key("payload", scenario.job_id)
    queue.command("DEL", key)
    queue.command("LPUSH", key, "x")
    for _ in range(2):  # Before and after a claim quarantines the job.
        scenario.check_job("damaged")
        scenario.check_claim("damaged")
    assert scenario.ops.job(scenario.job_id, payload=True).payload == ""
    queue.command("SET", key, "x")
    scenario.repair()
    scenario.check_claimable()


def test_over_100_damaged_jobs_hide_a_claimable_one_until_quarantined(unaudited: Queue) -> None:
    jobs, ops = JobFactory(unaudited), unaudited.shampoo.ops
    *damaged, intact = jobs.create(102)
    for job_id in damaged:
        unaudited.command("HSET", unaudited.key("job", job_id), "attempts", "x")
    assert ops.explain_claim("w").reason == "damaged"
    jobs.worker.release(jobs.worker.job_claim())
    assert ops.explain_claim("w").job_id == intact


@pytest.mark.costly
@pytest.mark.parametrize("index", [("ready", "p", "k"), ("kinds", "p"), ("rotation", ""), ("rotation", "k")])
def test_job_missing_from_an_index_is_unindexed(scenario: Scenario, queue: Queue, index: tuple[str, ...]) -> None:
    queue.command("DEL", queue.key(*index))
    scenario.check_job("unindexed")
    assert scenario.ops.explain_claim("w").reason == scenario.ops.explain_claim("star").reason == "unindexed"
    scenario.repair()
    scenario.check_claimable()


def test_live_lease_overrides_a_wrong_index_score(scenario: Scenario, queue: Queue) -> None:
    scenario.worker.job_claim(lease_seconds=10)
    queue.command("ZADD", queue.key("leases", "p", "k"), scenario.clock.now - 1, scenario.job_id)
    scenario.check_job("leased", wait=10)
    scenario.check_claim("unindexed")
    scenario.repair()


def test_expired_lease_comes_with_causes_and_a_remedy(queue: Queue, clock: Clock) -> None:
    client = queue.principal("boss", "p", conductor=True)
    job_id = client.enqueue(kind="k", project="p", max_attempts=3).job_id

    def has_advice() -> bool:
        message = queue.shampoo.ops.explain(job_id).message
        return "the worker was killed" in message and "runs_in='process'" in message

    for status in ("expired", "expired", "exhausted"):
        client.job_claim(lease_seconds=1)
        assert not has_advice()
        clock.advance(1)
        assert not client.job_claim(kind="other")
        assert (client.job(job_id).status, has_advice()) == (status, True)
    released = client.enqueue(kind="k", project="p", max_attempts=1).job_id
    client.job_release(job_id=client.job_claim().job_id)
    assert "was killed" not in queue.shampoo.ops.explain(released).message


def test_cause_names_no_other_principal_to_a_tenant(queue: Queue) -> None:
    tenant = queue.principal("tenant", "p", conductor=True)
    job_id = tenant.enqueue(kind="k", project="p").job_id
    queue.principal("secret", "p")
    for name in ("secret", "tenant"):
        queue.shampoo.ops.pause("principal", name)

    assert tenant.call("job_explain", {"job_id": job_id})["causes"] == ["principal tenant is paused"]
    assert len(queue.shampoo.ops.explain(job_id).causes) == 2
