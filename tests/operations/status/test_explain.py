"""Why a job cannot be claimed, told to an operator: each reason is shown true by trying, and is cured."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations.explain import JOB_REASONS
from shampoo_queue.storage.codec import format_timestamp
from tests.conftest import REAL
from tests.operations.queries.looks import spend
from tests.operations.status.test_explain_claim import HOUR, Place, claims
from tests.support.queue import Clock, Queue

on_real_engines = pytest.mark.parametrize("engine", REAL, indirect=True)


@dataclass
class Situation:
    """A job, until when it stays as it is, what else is told of it, and what makes it claimable."""

    job_id: str
    until: int | None = None
    besides: tuple[str, ...] = ()
    cure: Callable[[], object] | None = None


Build = Callable[[Place], Situation]
SITUATIONS: list[tuple[str, Build]] = []


def is_told(reason: str) -> Callable[[Build], Build]:
    def known(build: Build) -> Build:
        SITUATIONS.append((reason, build))
        return build

    return known


@is_told("claimable")
def a_queued_job(at: Place) -> Situation:
    return Situation(at.job())


@is_told("leased")
def a_leased_job(at: Place) -> Situation:
    job_id = at.job()
    at.worker.job_claim(lease_seconds=10)
    return Situation(job_id, until=at.clock.now + 10_000, cure=lambda: at.clock.advance(10))


@is_told("leased")
def a_leased_job_of_a_paused_kind(at: Place) -> Situation:
    job_id = at.job()
    claim = at.worker.job_claim(lease_seconds=10)
    at.ops.pause_kind("k")

    def cure() -> None:
        at.worker.release(claim)
        at.ops.resume_kind("k")

    return Situation(job_id, until=at.clock.now + 10_000, besides=("kind_paused",), cure=cure)


@is_told("delayed")
def a_delayed_job(at: Place) -> Situation:
    return Situation(at.job(delay_seconds=5.0), until=at.clock.now + 5_000, cure=lambda: at.clock.advance(5))


@is_told("exhausted")
def an_exhausted_job(at: Place) -> Situation:
    job_id = at.job()
    spend(at.worker, "k", None)
    return Situation(job_id, cure=lambda: at.queue.shampoo.ops.requeue(job_id))


@is_told("terminal")
def a_failed_job(at: Place) -> Situation:
    job_id = at.job()
    at.worker.job_complete(job_id=at.worker.job_claim().job_id, outcome="failed")
    return Situation(job_id, cure=lambda: at.queue.shampoo.ops.requeue(job_id))


@is_told("damaged")
def a_job_edited_beyond_use(at: Place) -> Situation:
    job_id = at.job()
    mend = at.break_job(job_id)
    return Situation(job_id, cure=lambda: (mend(), at.queue.shampoo.ops.expire()))


@is_told("unindexed")
def a_job_that_the_indexes_miss(at: Place) -> Situation:
    job_id = at.job()
    at.queue.command("DEL", at.queue.key("ready", "p", "k"))
    return Situation(job_id, cure=at.queue.shampoo.ops.expire)


@is_told("kind_full")
def a_job_of_a_full_kind(at: Place) -> Situation:
    at.job()
    at.ops.limit_kind("k", 1)
    at.worker.job_claim(lease_seconds=HOUR)
    until = at.clock.now + HOUR * 1000
    return Situation(at.job(), until=until, cure=lambda: at.ops.limit_kind("k", None))


@is_told("kind_paused")
def a_job_of_a_paused_kind(at: Place) -> Situation:
    job_id = at.job()
    at.ops.limit_kind("k", 1)
    at.ops.pause_kind("k")
    return Situation(job_id, cure=lambda: at.ops.resume_kind("k"))


@is_told("project_drained")
def a_job_of_a_drained_project(at: Place) -> Situation:
    job_id = at.job()
    at.ops.drain("project", "p")
    return Situation(job_id, cure=lambda: at.ops.resume("project", "p"))


@is_told("profile_paused")
def a_job_of_a_paused_profile(at: Place) -> Situation:
    job_id = at.job()
    at.ops.drain("project", "p"), at.ops.pause_kind("k"), at.ops.pause_profile()

    def cure() -> None:
        at.ops.resume_profile(), at.ops.resume_kind("k"), at.ops.resume("project", "p")

    return Situation(job_id, besides=("project_drained", "kind_paused"), cure=cure)


@is_told("no_principal_covers")
def a_job_that_nobody_covers(at: Place) -> Situation:
    job_id = at.job()
    registry = at.queue.shampoo.registry
    registry.disable_principal("w"), registry.revoke("c", "p"), registry.revoke("star", "*")
    return Situation(job_id, cure=lambda: registry.enable_principal("w"))


@is_told("principal_drained")
def a_job_that_only_drained_principals_cover(at: Place) -> Situation:
    job_id = at.job()
    for client_id in ("w", "c", "star"):
        at.ops.drain("principal", client_id)
    return Situation(job_id, cure=lambda: at.ops.resume("principal", "w"))


@is_told("behind_other_projects")
def a_job_that_only_a_star_covers_behind_many_projects(at: Place) -> Situation:
    projects = [f"p{n:02}" for n in range(limit("star_projects") + 2)]
    boss = at.queue.principal("many", *projects, conductor=True)
    at.ops.drain("project", projects[0])  # it takes no place before the others
    job_id = [boss.job_create(kind="k", project=project).job_id for project in projects][-1]
    at.queue.shampoo.registry.disable_principal("many")
    return Situation(job_id, cure=lambda: at.queue.principal("own", projects[-1]))


@on_real_engines
@pytest.mark.parametrize(
    ("reason", "build"), [pytest.param(*case, id=f"{case[0]}-{case[1].__name__}") for case in SITUATIONS]
)
def test_a_job_is_told_its_one_reason(queue: Queue, clock: Clock, reason: str, build: Build) -> None:
    at = Place(queue, clock)
    situation = build(at)

    def told() -> Any:
        found = at.ops.explain(situation.job_id)
        assert found.message == JOB_REASONS[found.reason]
        assert found.claimable is (found.reason == "claimable")
        return found

    found = told()
    expected = format_timestamp(situation.until) if situation.until else ""
    assert (found.reason, found.until, found.besides) == (reason, expected, situation.besides)
    if situation.cure:
        with queue.connect(retry_seconds=0) as other:
            assert not claims(other.client("star"), "k") or reason == "behind_other_projects"
        situation.cure()
        found = told()
    assert found.reason == "claimable"
    claimer = found.claimable_by
    assert claims(queue.shampoo.client(claimer), "k") == situation.job_id


def test_every_reason_has_a_case() -> None:
    # A holder is a caller's own: of a job nobody in particular is asked about.
    assert {reason for reason, _ in SITUATIONS} == set(JOB_REASONS) - {"holder_drained"}


@on_real_engines
def test_an_operator_is_told_who_holds_a_job_and_what_stands_before_it(queue: Queue, clock: Clock) -> None:
    at = Place(queue, clock)
    first, second, third = at.job(), at.job(), at.job()
    at.queue.shampoo.client("w", holder="host/1").job_claim()
    found = at.ops.explain(first)
    assert (found.owner, found.holder, found.attempts, found.project, found.kind) == ("w", "host/1", 1, "p", "k")
    assert [at.ops.explain(job_id).before for job_id in (second, third)] == [0, 1]
    with pytest.raises(JobNotFound):
        at.ops.explain("6f2f1a52-0000-4000-8000-000000000000")
    with pytest.raises(JobNotFound):
        at.ops.explain("no id")


@on_real_engines
def test_a_principal_behind_a_thousand_others_is_not_looked_for(queue: Queue, clock: Clock) -> None:
    at = Place(queue, clock)
    job_id = at.job()
    registry = queue.shampoo.registry
    for client_id in ("w", "c", "star"):
        registry.disable_principal(client_id)
    assert not at.ops.explain(job_id).partial
    # Written directly, for a thousand moves take long; the audit is told of none of them.
    names = [f"x{n:04}" for n in range(1_000)]
    members = [part for n, name in enumerate(names) for part in (str(n + 1_000_000), name)]
    queue.command("ZADD", queue.key("principals"), *members)
    found = at.ops.explain(job_id)
    assert (found.reason, found.partial) == ("no_principal_covers", True)
    queue.command("ZREM", queue.key("principals"), *names)
