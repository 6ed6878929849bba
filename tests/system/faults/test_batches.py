"""A batch is hurt in the middle: no move of it is made twice and none is lost."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import ToolError
from shampoo_queue.contract.errors import NotDurable, Unavailable
from shampoo_queue.operations import batches
from shampoo_queue.operations.batches import JobOutcome
from tests.conftest import REAL
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Clock, Queue
from tests.support.servers import SentinelTrio
from tests.system.faults.cases import Stage
from tests.system.faults.conftest import Open, Start
from tests.system.faults.flavours import Asyncio, Blocking

Connect = Callable[..., Blocking | Asyncio]

COUNT = 40
every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)
hurt = pytest.mark.parametrize(
    "kind",
    [Kind.LOSE_REPLY, Kind.LOSE_REQUEST, Kind.CUT_REPLY, Kind.CUT_REQUEST],
    ids=lambda kind: kind.name,
)


@pytest.fixture(autouse=True)
def together(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a batch of forty travel in four scripts."""
    monkeypatch.setattr(batches, "MAX_JOBS_PER_SCRIPT", COUNT // 4)


@pytest.fixture
def stage(queue: Queue, clock: Clock) -> Stage:
    stage = Stage(queue)
    stage.load_scripts()
    return stage


def states(found: list[Any]) -> list[str]:
    return [each.code if isinstance(each, ToolError) else getattr(each, "state", "renewed") for each in found]


def jobs(count: int = COUNT) -> list[dict[str, str]]:
    return [{"kind": "k", "project": "p", "payload": f"{n}"} for n in range(count)]


@every_engine
@hurt
@pytest.mark.parametrize("nth", [1, 2, 4])
def test_creations_cut_anywhere_make_each_job_once(
    kind: Kind, nth: int, stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    mode = connect(stage.queue, proxy.url)
    cut = proxy.plan(kind, nth=nth)
    created = mode.library("c", "create_many", jobs())
    assert cut.triggered.is_set()
    assert states(created) == ["queued"] * COUNT
    assert stage.queue.events().count("job.created") == COUNT
    payloads = [stage.queue.shampoo.ops.payload(each.job_id) for each in created]
    assert payloads == [f"{n}" for n in range(COUNT)]


@every_engine
@hurt
def test_creations_cut_while_a_replica_is_waited_for_make_each_job_once(
    kind: Kind, stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    mode = connect(stage.queue, proxy.url, durability="replicated:1", durability_seconds=0.01)
    cut = proxy.plan(kind, nth=2)
    created = mode.library("c", "create_many", jobs())
    assert cut.triggered.is_set()
    assert [type(one) for one in created] == [NotDurable] * COUNT
    assert stage.queue.events().count("job.created") == COUNT


@every_engine
@hurt
def test_creations_cut_while_others_are_on_their_way_make_each_job_once(
    kind: Kind, stage: Stage, proxy: Proxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scripts are sent before those ahead of them have answered."""
    monkeypatch.setattr(batches, "MAX_JOBS_PER_SCRIPT", 2)
    mode = connect(stage.queue, proxy.url)
    cut = proxy.plan(kind, nth=13)
    created = mode.library("c", "create_many", jobs())
    assert cut.triggered.is_set()
    assert states(created) == ["queued"] * COUNT
    assert stage.queue.events().count("job.created") == COUNT
    payloads = [stage.queue.shampoo.ops.payload(each.job_id) for each in created]
    assert payloads == [f"{n}" for n in range(COUNT)]


@every_engine
def test_one_broken_connection_costs_a_long_batch_no_more_than_that(
    stage: Stage, proxy: Proxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was not sent yet goes on over another connection, and not one by one until the time is over."""
    monkeypatch.setattr(batches, "MAX_JOBS_PER_SCRIPT", 1)
    mode = connect(stage.queue, proxy.url, retry_seconds=1.0)
    cut = proxy.plan(Kind.LOSE_REPLY, nth=5)
    created = mode.library("c", "create_many", jobs(600))
    assert cut.triggered.is_set()
    assert states(created) == ["queued"] * 600


@every_engine
@hurt
@pytest.mark.parametrize("nth", [1, 2, 4])
def test_claims_cut_anywhere_give_each_job_once(
    kind: Kind, nth: int, stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    stage.conductor.create_many(jobs())
    mode = connect(stage.queue, proxy.url)
    cut = proxy.plan(kind, nth=nth)
    claims = mode.library("w", "claim_many", COUNT)
    assert cut.triggered.is_set()
    assert len({claim.job_id for claim in claims}) == COUNT
    assert {claim.attempts for claim in claims} == {1}
    assert stage.queue.events().count("job.claimed") == COUNT
    assert stage.worker.claim_many(5) == []
    assert states(stage.worker.complete_many((claim, None) for claim in claims)) == ["completed"] * COUNT


@every_engine
@hurt
@pytest.mark.parametrize("nth", [1, 2, 4])
def test_endings_cut_anywhere_are_made_once(kind: Kind, nth: int, stage: Stage, proxy: Proxy, connect: Connect) -> None:
    stage.conductor.create_many(jobs())
    claims = stage.worker.claim_many(COUNT)
    mode = connect(stage.queue, proxy.url)
    cut = proxy.plan(kind, nth=nth)
    outcomes = ("completed", "failed", "released", "released")
    endings = [
        JobOutcome(claim, outcomes[n % 4], "r", "why", 0.0 if n % 4 == 2 else 60.0)  # type: ignore[arg-type]
        for n, claim in enumerate(claims)
    ]
    ended = mode.library("w", "finish_many", endings)
    assert cut.triggered.is_set()
    assert states(ended) == ["completed", "failed", "queued", "queued"] * (COUNT // 4)
    events = stage.queue.events()
    assert [events.count(f"job.{what}") for what in ("completed", "failed", "released")] == [10, 10, 20]
    assert len(stage.worker.claim_many(COUNT)) == 10


@every_engine
@hurt
def test_a_turn_cut_anywhere_ends_each_claim_and_makes_the_next_once(
    kind: Kind, stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    stage.conductor.create_many(jobs(10))
    claims = stage.worker.claim_many(5)
    mode = connect(stage.queue, proxy.url)
    cut = proxy.plan(kind)
    ended, following = mode.library("w", "finish_and_claim", [JobOutcome(claim, "completed") for claim in claims], 5)
    assert cut.triggered.is_set()
    assert states(ended) == ["completed"] * 5
    assert len({claim.job_id for claim in (*claims, *following)}) == 10
    events = stage.queue.events()
    assert (events.count("job.completed"), events.count("job.claimed")) == (5, 10)


@every_engine
@hurt
def test_renewals_cut_anywhere_all_hold(kind: Kind, stage: Stage, proxy: Proxy, connect: Connect, clock: Clock) -> None:
    stage.conductor.create_many(jobs())
    claims = stage.worker.claim_many(COUNT, lease_seconds=10)
    mode = connect(stage.queue, proxy.url)
    clock.advance(9)
    cut = proxy.plan(kind, nth=COUNT // 2)
    assert states(mode.library("w", "renew_many", claims, lease_seconds=10)) == ["renewed"] * COUNT
    assert cut.triggered.is_set()
    clock.advance(9)
    assert stage.worker.claim_many(1) == []


@every_engine
def test_without_patience_those_without_an_answer_say_so_and_can_be_asked_again(
    stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    """Each error carries the request id under which its own move can be repeated."""
    mode = connect(stage.queue, proxy.url, retry_seconds=0)
    proxy.plan(Kind.LOSE_REPLY, nth=4)
    created = mode.library("c", "create_many", jobs())
    assert states(created[:30]) == ["queued"] * 30
    for n, each in enumerate(created[30:], 30):
        assert isinstance(each, Unavailable)
        assert each.outcome_unknown
        again = mode.tool("c", "job_create", **jobs()[n], request_id=each.request_id)
        assert again["state"] == "queued"
    assert stage.queue.events().count("job.created") == COUNT


@every_engine
def test_a_batch_that_the_network_held_back_makes_nothing_that_was_asked_for_again(
    stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    mode = connect(stage.queue, proxy.url, retry_seconds=0)
    stale = proxy.plan(Kind.HOLD_REQUEST)
    created = mode.library("c", "create_many", jobs(3))
    assert states(created) == ["unavailable"] * 3
    for n, each in enumerate(created):
        mode.tool("c", "job_create", **jobs(3)[n], request_id=each.request_id)
    assert stale.deliver()
    assert stage.queue.events().count("job.created") == 3


@every_engine
def test_a_copy_of_a_batch_of_creations_makes_nothing_however_late_it_comes(
    stage: Stage, clock: Clock, proxy: Proxy, connect: Connect
) -> None:
    stale = proxy.plan(Kind.HOLD_REQUEST)
    connect(stage.queue, proxy.url).library("c", "create_many", jobs(3))
    stage.worker.claim_many(2)
    clock.advance(3600)
    before = stage.queue.events()
    assert stale.deliver()
    assert stage.queue.events() == before


@every_engine
def test_a_copy_of_a_batched_move_that_the_network_held_back_changes_nothing(
    stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    stage.conductor.create_many(jobs())
    mode = connect(stage.queue, proxy.url)
    stale = proxy.plan(Kind.HOLD_REQUEST, nth=2)
    claims = mode.library("w", "claim_many", COUNT)
    assert len(claims) == COUNT
    mode.library("w", "complete_many", [(claim, None) for claim in claims])
    before = stage.queue.contents()
    assert stale.deliver()
    assert stage.queue.contents() == before


def test_batches_ride_through_a_restart_of_the_server(start: Start, opened: Open, connect: Connect) -> None:
    server = start("--appendonly", "yes", "--appendfsync", "always")
    queue = opened(server.url)
    stage, mode = Stage(queue), connect(queue, server.url)
    created = mode.library("c", "create_many", jobs(250))
    server.kill()
    server.revive()
    claims = mode.library("w", "claim_many", 250)
    server.kill()
    server.revive()
    assert states(mode.library("w", "renew_many", claims)) == ["renewed"] * 250
    assert states(mode.library("w", "complete_many", [(claim, None) for claim in claims])) == ["completed"] * 250
    assert {claim.job_id for claim in claims} == {each.job_id for each in created}
    assert stage.events_after(0).count("job.claimed") == 250


def test_batches_ride_through_a_failover(trio: SentinelTrio, opened: Open, connect: Connect) -> None:
    queue = opened(trio.url)
    stage, mode = Stage(queue), connect(queue, trio.url)
    created = mode.library("c", "create_many", jobs(120))
    trio.failover()
    claims = mode.library("w", "claim_many", 120)
    assert {claim.job_id for claim in claims} == {each.job_id for each in created}
    assert states(mode.library("w", "complete_many", [(claim, None) for claim in claims])) == ["completed"] * 120
    assert stage.events_after(0).count("job.completed") == 120


@every_engine
def test_an_unanswered_batch_of_claims_can_be_asked_for_by_the_id_of_its_first(
    stage: Stage, proxy: Proxy, connect: Connect
) -> None:
    """It holds also where there were fewer jobs than were asked for."""
    job_ids = [each.job_id for each in stage.conductor.create_many(jobs(3))]  # type: ignore[union-attr]
    mode = connect(stage.queue, proxy.url, retry_seconds=0)
    proxy.plan(Kind.LOSE_REPLY)
    with pytest.raises(Unavailable) as unanswered:
        mode.library("w", "claim_many", 10)
    assert unanswered.value.outcome_unknown
    again = mode.tool("w", "job_claim", request_id=unanswered.value.request_id)
    assert again["job_id"] == job_ids[0]
    assert stage.queue.events().count("job.claimed") == 3
