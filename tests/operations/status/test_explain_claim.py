"""Why a claim is empty: every way in which a claim can pass a job over is built, told by its word, and cured."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument, ToolError
from shampoo_queue.operations.explain import CLAIM_REASONS
from shampoo_queue.storage.codec import format_timestamp
from tests.conftest import REAL
from tests.operations.queries.looks import spend
from tests.operations.status.ops import Ops
from tests.support.queue import Clock, Queue

HOUR = 3_600


@dataclass
class Situation:
    """Somebody who asks for work, until when nothing is there for it, and what changes that."""

    client_id: str = "w"
    kind: str | None = None
    until: int | None = None
    cure: Callable[[], object] | None = None


class Place:
    """A profile in which work stands in project ``p``, which conductor ``c`` and worker ``w`` cover."""

    def __init__(self, queue: Queue, clock: Clock) -> None:
        self.queue, self.clock, self.ops = queue, clock, Ops(queue)
        self.boss = queue.principal("c", "p", "q", conductor=True)
        self.worker = queue.principal("w", "p")
        self.star = queue.principal("star", "*")

    def job(self, kind: str = "k", project: str = "p", **facts: Any) -> str:
        return self.queue.create(self.boss, kind=kind, project=project, **facts)[0]

    def break_job(self, job_id: str) -> Callable[[], object]:
        """Edit a job beyond use; give what mends it."""
        seq = self.queue.command("HGET", self.queue.key("job", job_id), "seq").decode()
        self.queue.command("HSET", self.queue.key("job", job_id), "seq", "x")
        return lambda: self.queue.command("HSET", self.queue.key("job", job_id), "seq", seq)


Build = Callable[[Place], Situation]
SITUATIONS: list[tuple[str, Build]] = []


def gives(reason: str) -> Callable[[Build], Build]:
    """Say what a claim in this situation is told."""

    def known(build: Build) -> Build:
        SITUATIONS.append((reason, build))
        return build

    return known


# Situations -----------------------------------------------------------------------------------------------------


@gives("claimable")
def a_queued_job(at: Place) -> Situation:
    at.job()
    return Situation()


@gives("claimable")
def an_expired_job_for_a_star(at: Place) -> Situation:
    at.job()
    at.worker.job_claim(lease_seconds=10)
    at.clock.advance(10)
    return Situation("star", "k")


@gives("claimable")
def a_due_job_behind_a_full_a_paused_and_a_drained_one(at: Place) -> Situation:
    at.job("full"), at.job("paused"), at.job("k", "q")
    at.ops.limit_kind("full", 1)
    at.star.job_claim(kind="full")
    at.ops.pause_kind("paused")
    at.ops.drain("project", "q")
    at.job("full"), at.job("free")
    return Situation("star")


@gives("unknown_principal")
def nobody(at: Place) -> Situation:
    at.job()
    return Situation("nobody", cure=lambda: at.queue.principal("nobody", "p"))


@gives("disabled")
def a_disabled_principal(at: Place) -> Situation:
    at.job()
    at.queue.shampoo.registry.disable_principal("w")
    return Situation(cure=lambda: at.queue.shampoo.registry.enable_principal("w"))


@gives("profile_paused")
def a_paused_profile(at: Place) -> Situation:
    at.job()
    at.ops.pause_profile("moving")
    return Situation(cure=at.ops.resume_profile)


@gives("principal_drained")
def a_drained_principal(at: Place) -> Situation:
    at.job()
    at.ops.drain("principal", "w")
    return Situation(cure=lambda: at.ops.resume("principal", "w"))


@gives("holder_drained")
def a_drained_holder(at: Place) -> Situation:
    at.job()
    at.ops.drain("holder", "h")
    return Situation(cure=lambda: at.ops.resume("holder", "h"))


@gives("no_grants")
def a_principal_without_grants(at: Place) -> Situation:
    at.job()
    at.queue.principal("new")
    return Situation("new", cure=lambda: at.queue.shampoo.registry.grant("new", "p"))


@gives("kind_full")
def a_full_kind_that_is_asked_for(at: Place) -> Situation:
    at.job(), at.job()
    at.ops.limit_kind("k", 1)
    claim = at.worker.job_claim(lease_seconds=HOUR)
    return Situation(kind="k", until=at.clock.now + HOUR * 1000, cure=lambda: at.worker.complete(claim))


@gives("kind_full")
def a_full_kind_among_any_for_a_star(at: Place) -> Situation:
    at.job(), at.job(), at.job("later", delay_seconds=9.0)
    at.ops.limit_kind("k", 1)
    at.worker.job_claim(lease_seconds=HOUR)
    return Situation("star", until=at.clock.now + HOUR * 1000, cure=lambda: at.ops.limit_kind("k", 2))


@gives("kind_paused")
def a_paused_kind_that_is_asked_for(at: Place) -> Situation:
    at.job()
    at.ops.pause_kind("k")
    return Situation(kind="k", cure=lambda: at.ops.resume_kind("k"))


@gives("kind_paused")
def a_paused_kind_among_any(at: Place) -> Situation:
    at.job(), at.job("exhausted")
    spend(at.worker, "exhausted", None)
    at.ops.pause_kind("k")
    return Situation(cure=lambda: at.ops.resume_kind("k"))


@gives("project_drained")
def a_drained_project(at: Place) -> Situation:
    at.job()
    at.ops.drain("project", "p")
    return Situation(kind="k", cure=lambda: at.ops.resume("project", "p"))


@gives("project_drained")
def a_drained_project_for_a_star(at: Place) -> Situation:
    at.job()
    at.ops.drain("project", "p")
    return Situation("star", cure=lambda: at.ops.resume("project", "p"))


@gives("all_delayed")
def delayed_jobs(at: Place) -> Situation:
    at.job(delay_seconds=20.0), at.job("l", delay_seconds=10.0)
    return Situation(until=at.clock.now + 10_000, cure=lambda: at.clock.advance(10))


@gives("all_leased")
def leased_jobs(at: Place) -> Situation:
    at.job(), at.job()
    at.worker.job_claim(lease_seconds=20), at.worker.job_claim(lease_seconds=10)
    return Situation("star", until=at.clock.now + 10_000, cure=lambda: at.clock.advance(10))


@gives("all_leased")
def a_job_under_the_lease_of_its_last_attempt(at: Place) -> Situation:
    at.job()
    job_id = spend(at.worker, "k", HOUR)  # when that expires, the job is exhausted: no time makes it claimable

    def cure() -> None:
        at.clock.advance(HOUR)
        at.queue.shampoo.ops.requeue(job_id)

    return Situation(cure=cure)


@gives("all_leased")
def a_leased_job_that_the_index_calls_due(at: Place) -> Situation:
    job_id = at.job()
    at.worker.job_claim(lease_seconds=10)
    ready = at.queue.key("ready", "p", "k")
    member = at.queue.command("ZRANGE", ready, 0, 0)[0].decode()
    assert member.endswith(job_id)
    at.queue.command("ZADD", ready, at.clock.now - 1, member)
    return Situation(kind="k", until=at.clock.now + 10_000, cure=lambda: at.clock.advance(10))


@gives("none_due")
def a_leased_and_a_delayed_job(at: Place) -> Situation:
    at.job()
    at.worker.job_claim(lease_seconds=10)
    at.job(delay_seconds=5.0)
    return Situation(kind="k", until=at.clock.now + 5_000, cure=lambda: at.clock.advance(5))


@gives("all_exhausted")
def an_exhausted_job(at: Place) -> Situation:
    at.job()
    job_id = spend(at.worker, "k", None)
    return Situation(cure=lambda: at.queue.shampoo.ops.requeue(job_id))


@gives("all_exhausted")
def a_job_whose_last_lease_expired(at: Place) -> Situation:
    at.job()
    job_id = spend(at.worker, "k", 50)
    at.clock.advance(50)
    return Situation("star", "k", cure=lambda: at.queue.shampoo.ops.requeue(job_id))


@gives("damaged")
def a_job_edited_beyond_use(at: Place) -> Situation:
    mend = at.break_job(at.job())
    return Situation(cure=lambda: (mend(), at.queue.shampoo.ops.expire()))


@gives("damaged")
def a_job_that_a_claim_has_set_aside(at: Place) -> Situation:
    mend = at.break_job(at.job())
    assert not at.worker.job_claim()
    return Situation("star", cure=lambda: (mend(), at.queue.shampoo.ops.expire()))


@gives("damaged")
def a_payload_of_another_type(at: Place) -> Situation:
    job_id = at.boss.job_create(kind="k", project="p", payload="x").job_id
    payload = at.queue.key("payload", job_id)
    at.queue.command("DEL", payload)
    at.queue.command("LPUSH", payload, "x")

    def mend() -> None:
        at.queue.command("DEL", payload)
        at.queue.command("SET", payload, "x")
        at.queue.shampoo.ops.expire()

    return Situation(kind="k", cure=mend)


@gives("unindexed")
def a_project_that_its_index_misses(at: Place) -> Situation:
    at.job()
    for index in (at.queue.key("kinds", "p"), at.queue.key("projects"), at.queue.key("ready", "p", "k")):
        at.queue.command("DEL", index)
    return Situation(cure=at.queue.shampoo.ops.expire)


@gives("unindexed")
def a_project_that_the_index_of_projects_misses(at: Place) -> Situation:
    at.job()
    at.queue.command("DEL", at.queue.key("projects"))
    return Situation("star", cure=at.queue.shampoo.ops.expire)


@gives("unindexed")
def a_due_job_whose_kind_is_called_later(at: Place) -> Situation:
    at.job()
    kinds = at.queue.key("kinds", "p")
    at.queue.command("ZADD", kinds, at.clock.now + 9, at.queue.command("ZRANGE", kinds, 0, 0)[0].decode())
    return Situation(cure=at.queue.shampoo.ops.expire)


@gives("other_projects")
def work_in_another_project(at: Place) -> Situation:
    at.job(project="q")
    return Situation(cure=lambda: at.queue.shampoo.registry.grant("w", "q"))


@gives("other_projects")
def work_of_the_kind_in_another_project(at: Place) -> Situation:
    at.job("other"), at.job(project="q")
    return Situation(kind="k", cure=lambda: at.job())


@gives("nothing_queued")
def an_empty_queue(at: Place) -> Situation:
    return Situation("star", cure=lambda: at.job())


@gives("nothing_queued")
def a_queue_in_which_all_is_done(at: Place) -> Situation:
    at.job()
    at.worker.complete(at.worker.job_claim())
    return Situation(cure=lambda: at.job())


@gives("nothing_queued")
def a_queue_with_other_kinds(at: Place) -> Situation:
    at.job("other")
    return Situation(kind="k", cure=lambda: at.job())


# Cases ----------------------------------------------------------------------------------------------------------


def claims(client: Client, kind: str | None) -> str:
    """Claim, and give the job's id, or nothing when the claim is empty or refused; the job is given back."""
    try:
        claim = client.job_claim(kind=kind)
    except ToolError:
        return ""
    if claim:
        client.release(claim)
    return claim.job_id or ""


@pytest.mark.parametrize("engine", REAL, indirect=True)
@pytest.mark.parametrize(
    ("reason", "build"), [pytest.param(*case, id=f"{case[0]}-{case[1].__name__}") for case in SITUATIONS]
)
def test_an_empty_claim_is_told_its_one_reason(queue: Queue, clock: Clock, reason: str, build: Build) -> None:
    at = Place(queue, clock)
    situation = build(at)
    with queue.connect(retry_seconds=0) as other:
        client = other.client(situation.client_id, holder="h")

        def told() -> tuple[str, str]:
            found = at.ops.explain_claim(situation.client_id, situation.kind, "h")
            assert found.message == CLAIM_REASONS[found.reason]
            assert found.claimable is (found.reason == "claimable") is bool(found.job_id)
            return found.reason, found.until

        before = queue.contents()
        expected = (reason, format_timestamp(situation.until) if situation.until else "")
        assert told() == expected
        assert queue.contents() == before
        assert bool(claims(client, situation.kind)) is (reason == "claimable")
        if situation.cure is None:
            return
        assert told() == expected  # an empty claim changes nothing
        situation.cure()
        assert told() == ("claimable", "")
        assert claims(client, situation.kind)


def test_every_reason_has_a_case() -> None:
    assert {reason for reason, _ in SITUATIONS} == set(CLAIM_REASONS)


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_a_claim_beyond_a_hundred_damaged_jobs_is_told_of_them(queue: Queue, clock: Clock) -> None:
    at = Place(queue, clock)
    mends = [at.break_job(at.job()) for _ in range(101)]
    last = at.job()
    assert at.ops.explain_claim("w").reason == "damaged"
    assert claims(at.worker, None) == last
    assert at.ops.explain_claim("w").job_id == last
    for mend in mends:
        mend()
    queue.shampoo.ops.expire()


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_the_pairs_of_a_claim_are_told_with_what_holds_each_back(queue: Queue, clock: Clock) -> None:
    at = Place(queue, clock)
    at.job("full"), at.job("full"), at.job("paused"), at.job("drained", "q"), at.job("delayed", delay_seconds=5.0)
    at.worker.job_claim(kind="full", lease_seconds=60)
    at.ops.limit_kind("full", 1)
    at.ops.pause_kind("paused")
    at.ops.drain("project", "q")
    found = at.ops.explain_claim("star")
    told = {(pair["project"], pair["kind"]): (pair["reason"], pair["due"], pair["later"]) for pair in found.pairs}
    assert told == {
        ("p", "full"): ("kind_full", 1, 1),
        ("p", "paused"): ("kind_paused", 1, 0),
        ("q", "drained"): ("project_drained", 1, 0),
        ("p", "delayed"): ("all_delayed", 0, 1),
    }
    assert (found.due, found.later, found.partial) == (3, 2, False)
    assert found.reason == "kind_full"  # what has stood longest


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_who_and_what_are_named_as_everywhere(queue: Queue) -> None:
    ops = Ops(queue)
    for client_id in ("", "x" * 129, "a\nb", None):
        with pytest.raises(InvalidArgument):
            ops.explain_claim(client_id)
    with pytest.raises(InvalidArgument):
        ops.explain_claim("w", "k" * (limit("project") + 1))
