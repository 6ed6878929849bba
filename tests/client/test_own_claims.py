"""A client remembers its claims' fences, so its late call without one leaves a successor's run alone."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, Client, JobOutcome, Shampoo, errors
from shampoo_queue.operations.calls import own_claims
from tests.client.helpers import JOB
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue

Act = Callable[[Any, str], Any]

CLAIMS: dict[str, Callable[[Client], object]] = {
    "job_claim": lambda client: client.job_claim(),
    "call": lambda client: client.call(name="job_claim"),
    "claim_wait": lambda client: client.claim_wait(timeout=5),
    "claim_many": lambda client: client.claim_many(2),
    "finish_and_claim": lambda client: client.finish_and_claim([], 2),
}
ACTS: dict[str, Act] = {
    "complete": lambda client, job_id: client.job_complete(job_id=job_id, outcome="failed"),
    "release": lambda client, job_id: client.job_release(job_id=job_id),
    "call": lambda client, job_id: client.call("job_release", {"job_id": job_id}),
    "finish": lambda client, job_id: client.call("job_finish", {"job_id": job_id, "outcome": "released"}),
    "defer": lambda client, job_id: client.call("job_defer", {"job_id": job_id}),
    "renew": lambda client, job_id: client.call("job_renew", {"job_id": job_id, "lease_seconds": 1}),
}
each_act = pytest.mark.parametrize("act", ACTS.values(), ids=ACTS)


@pytest.fixture(params=["direct", "http"])
def slow(request: pytest.FixtureRequest, queue: Queue, clock: Clock) -> Iterator[Client]:
    """A client of the principal ``w``."""
    client = queue.principal("w", "p")
    with ExitStack() as stack:
        if request.param == "http":
            server = stack.enter_context(RunningServer(queue.engine.url))
            token = queue.shampoo.registry.issue_token("w").token
            client = stack.enter_context(Shampoo.connect(server.url, token=token)).client()
        yield client


@pytest.fixture
def job_id(client: Client) -> str:
    return client.job_create(kind="k", project="p").job_id


def take_over(queue: Queue, clock: Clock, principal: str = "w") -> Any:
    clock.advance(301)
    claim = queue.shampoo.client(principal).job_claim()
    assert claim
    return claim


def attempt(act: Act, client: Client, job_id: str) -> Any:
    try:
        return dict(act(client, job_id)).keys() - {"meta"}
    except errors.ToolError as error:
        return error.code


def test_every_late_call_is_refused(queue: Queue, clock: Clock, slow: Client, job_id: str) -> None:
    slow.job_claim()
    successor = take_over(queue, clock)
    before = slow.job(job_id).model_dump()
    assert [attempt(act, slow, job_id) for act in ACTS.values()] == ["lease_expired"] * len(ACTS)
    assert slow.job(job_id).model_dump() == before
    assert slow.job_release(job_id=job_id, fence=successor.fence).state == "queued"


@pytest.mark.parametrize("claim", CLAIMS.values(), ids=CLAIMS)
def test_every_claim_is_remembered(
    queue: Queue, clock: Clock, slow: Client, job_id: str, claim: Callable[[Client], object]
) -> None:
    claim(slow)
    take_over(queue, clock)
    with pytest.raises(errors.LeaseExpired):
        slow.job_release(job_id=job_id)


def test_async_conductor_spares_another_principals_run(queue: Queue, clock: Clock, job_id: str) -> None:
    queue.principal("w", "p")

    async def act_late() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            conductor = shampoo.client("c")
            await conductor.job_claim()
            take_over(queue, clock)
            with pytest.raises(errors.LeaseExpired):
                await conductor.job_complete(job_id=job_id, outcome="completed")
            with pytest.raises(errors.JobNotClaimed):  # even a conductor defers only its own claims
                await conductor.call("job_defer", {"job_id": job_id})

    asyncio.run(act_late())


@pytest.mark.parametrize("state", ["claimed", "queued", "failed", "completed"])
def test_other_answers_are_those_of_a_client_that_remembers_nothing(
    queue: Queue, clock: Clock, slow: Client, job_id: str, state: str
) -> None:
    slow.job_claim()
    successor = take_over(queue, clock, "c" if state == "claimed" else "w")
    fresh = queue.shampoo.client("w")
    if state != "claimed":
        fresh.finish_many([JobOutcome(successor, "released" if state == "queued" else state)])  # type: ignore[arg-type]
    answers = [attempt(act, slow, job_id) for act in ACTS.values()]
    assert answers == [attempt(act, fresh, job_id) for act in ACTS.values()]
    assert "lease_expired" not in answers


@each_act
def test_latest_claim_needs_no_fence(queue: Queue, clock: Clock, job_id: str, act: Act) -> None:
    worker = queue.principal("w", "p")
    worker.job_claim()
    clock.advance(301)
    assert worker.job_claim().attempts == 2
    assert act(worker, job_id)


@pytest.mark.parametrize(
    "end",
    [
        lambda client, claim: client.job_release(job_id=claim.job_id),
        lambda client, claim: client.call("job_defer", {"job_id": claim.job_id}),
        lambda client, claim: client.release(claim),
        lambda client, claim: client.finish_many([JobOutcome(claim, "deferred")]),
    ],
)
def test_claim_that_the_client_has_ended_is_forgotten(
    queue: Queue, clock: Clock, slow: Client, job_id: str, end: Callable[[Client, Any], object]
) -> None:
    end(slow, slow.job_claim())
    take_over(queue, clock)
    assert slow.job_complete(job_id=job_id, outcome="failed").state == "failed"


def test_retry_is_replayed_and_forgets_no_later_claim(queue: Queue, clock: Clock, slow: Client, job_id: str) -> None:
    slow.job_claim()
    slow.job_release(job_id=job_id, request_id="once")
    assert slow.job_release(job_id=job_id, request_id="once").replayed
    slow.job_claim()
    assert slow.job_release(job_id=job_id, request_id="once").replayed
    take_over(queue, clock)
    with pytest.raises(errors.LeaseExpired):
        slow.job_release(job_id=job_id)


def test_job_that_is_released_and_claimed_in_one_call_is_remembered(
    queue: Queue, clock: Clock, slow: Client, job_id: str
) -> None:
    _, (claim,) = slow.finish_and_claim([JobOutcome(slow.job_claim(), "released")], 1)
    take_over(queue, clock)
    with pytest.raises(errors.LeaseExpired):
        slow.job_release(job_id=claim.job_id)


def test_ending_a_claim_keeps_one_that_another_thread_has_made_meanwhile() -> None:
    claims = own_claims.OwnClaims()
    claims.remember("job", 1)
    sent_at = claims.tick()
    claims.remember("job", 2)
    claims.forget("job", sent_at)
    assert claims.find_fence("job") == 2


def test_oldest_open_claim_is_forgotten_at_the_limit(
    queue: Queue, clock: Clock, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_claims, "MAX_OWN_CLAIMS", 2)
    client.create_many([JOB] * 3)
    oldest, *others = client.claim_many(3)
    clock.advance(301)
    assert len(queue.shampoo.client("c").claim_many(3)) == 3
    assert [attempt(ACTS["release"], client, claim.job_id) for claim in others] == ["lease_expired"] * 2
    assert client.job_release(job_id=oldest.job_id).state == "queued"
