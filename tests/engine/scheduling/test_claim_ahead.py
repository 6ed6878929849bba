"""Which jobs a claim takes beyond its free slots, and how they go back."""

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.errors import InvalidArgument
from tests.operations.helpers import WorkerReply, worker_claim
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", "acme", "globex", conductor=True)


def enqueue(client: Client, count: int = 1, kind: str = "email", **options: Any) -> list[str]:
    return [client.enqueue(kind=kind, **options).job_id for _ in range(count)]


def claim_ahead(client: Client, slots: int = 0, ahead: int = 10) -> WorkerReply:
    """Claim jobs of the kind `email`."""
    return worker_claim(client, ["email"], slots, free={"email": slots}, ahead={"email": ahead})


@pytest.mark.parametrize(("slots", "ahead", "claimed"), [(2, 3, 5), (0, 3, 3), (2, 0, 2), (8, 200, 100), (100, 9, 100)])
def test_claim_fills_the_slots_and_then_goes_on_in_order(client: Client, slots: int, ahead: int, claimed: int) -> None:
    job_ids = enqueue(client, 110)
    assert claim_ahead(client, slots, ahead).job_ids == job_ids[:claimed]


def test_each_kind_has_its_own_allowance(client: Client) -> None:
    kinds = ["email", "render", "sync"]
    for kind in kinds:
        enqueue(client, 9, kind)
    reply = worker_claim(client, kinds, 0, full=kinds, ahead={"email": 2, "sync": 5})
    assert sorted(reply.kinds) == ["email"] * 2 + ["sync"] * 5


def released(client: Client, _clock: Clock) -> None:
    client.enqueue(kind="email")
    client.release(client.job_claim())


def expired(client: Client, clock: Clock) -> None:
    client.enqueue(kind="email")
    client.job_claim(lease_seconds=1)
    clock.advance(1)


def sent_back(client: Client, _clock: Clock) -> None:
    client.enqueue(kind="email")
    client.finish_many([JobOutcome(client.job_claim(), "deferred", keep_place=True)])


def with_options(**options: Any) -> Callable[[Client, Clock], object]:
    return lambda client, _clock: client.enqueue(kind="email", **options)


@pytest.mark.parametrize(
    "add_obstacle",
    [
        released,
        expired,
        sent_back,
        pytest.param(with_options(max_attempts=1), id="one attempt"),
        pytest.param(with_options(group="g", group_limit=9), id="group"),
        pytest.param(with_options(ttl_seconds=3600), id="ttl"),
    ],
)
def test_claim_stops_at_a_job_that_may_not_wait(
    client: Client, clock: Clock, add_obstacle: Callable[[Client, Clock], object]
) -> None:
    add_obstacle(client, clock)
    before = enqueue(client, 2, priority=1)
    behind = enqueue(client, 2)
    assert claim_ahead(client).job_ids == before
    assert claim_ahead(client).job_ids == []
    _obstacle, *others = claim_ahead(client, slots=1).job_ids
    assert others == behind


@pytest.mark.parametrize("options", [{"max_attempts": 2}, {"priority": 5}, {"unique_key": "u"}])
def test_other_options_do_not_keep_a_job_from_waiting(client: Client, options: dict[str, Any]) -> None:
    job_ids = enqueue(client, **options)
    assert claim_ahead(client).job_ids == job_ids


@pytest.mark.parametrize("limit", ["concurrency", "rate"])
def test_kind_with_a_limit_gets_only_the_free_slots(queue: Queue, client: Client, limit: str) -> None:
    if limit == "rate":
        queue.shampoo.ops.rate_limit_kind("email", "100/60s")
    else:
        queue.shampoo.ops.limit_kind("email", 100)
    job_ids = enqueue(client, 5)
    assert claim_ahead(client, slots=2).job_ids == job_ids[:2]


@pytest.mark.parametrize("options", [{"max_attempts": 1}, {"group": "g"}])
def test_other_projects_do_not_pass_a_job_that_may_not_wait(client: Client, options: dict[str, Any]) -> None:
    first = enqueue(client, project="acme", **options)
    enqueue(client, 5, project="globex")
    assert claim_ahead(client).job_ids == []
    assert claim_ahead(client, slots=1, ahead=0).job_ids == first


@pytest.mark.parametrize(("own_slots", "claimed"), [(1, 0), (0, 3)], ids=["lacks a shared slot", "is full"])
def test_slow_kind_is_passed_only_if_its_own_slots_are_full(client: Client, own_slots: int, claimed: int) -> None:
    enqueue(client, kind="slow")
    enqueue(client, 3)
    reply = worker_claim(client, ["email", "slow"], 0, free={"slow": own_slots}, ahead={"email": 10})
    assert reply.kinds == ["email"] * claimed


@pytest.mark.parametrize("urgent_slots", [0, 4], ids=["fills the worker", "shares the worker"])
@pytest.mark.parametrize("allowed", [0, 3])
def test_urgent_kind_is_not_passed_when_enough_of_its_jobs_wait(
    client: Client, urgent_slots: int, allowed: int
) -> None:
    enqueue(client, 9)
    enqueue(client, 9, "urgent", priority=1)
    free = {"email": 4, "urgent": urgent_slots}
    reply = worker_claim(client, ["email", "urgent"], 0, free=free, ahead={"email": 9, "urgent": allowed})
    assert reply.kinds == ["urgent"] * allowed


@pytest.mark.parametrize(("before_the_stop", "rival"), [(0, 1), (3, 7), (15, 31)])
def test_project_gets_about_twice_as_much_at_most_as_one_that_stops_the_claim(
    client: Client, before_the_stop: int, rival: int
) -> None:
    enqueue(client, 60, project="acme")
    enqueue(client, before_the_stop, project="globex")
    enqueue(client, project="globex", max_attempts=1)
    projects = claim_ahead(client, ahead=100).projects
    assert (projects.count("acme"), projects.count("globex")) == (rival, before_the_stop)


def test_worker_with_a_slot_left_for_another_kind_still_becomes_idle(client: Client) -> None:
    enqueue(client, 9)
    free = {"email": 1, "render": 2}
    reply = worker_claim(client, ["email", "render"], 3, free=free, ahead={"email": 4, "render": 4}, waiter="w")
    assert (reply.kinds, reply.cursor, reply.poll_seconds) == (["email"] * 5, None, 8.0)


@pytest.mark.parametrize("priority", [-1, 0, 1])
def test_jobs_that_go_back_keep_their_place_and_their_attempts(client: Client, priority: int) -> None:
    job_ids = enqueue(client, 5, priority=priority)
    claims = claim_ahead(client, ahead=3).claims
    urgent = enqueue(client, priority=priority + 1)
    client.finish_many([JobOutcome(claim, "deferred", keep_place=True) for claim in reversed(claims)])
    again = client.claim_many(6)
    assert [(claim.job_id, claim.attempts) for claim in again] == [(job_id, 1) for job_id in urgent + job_ids]


def test_only_a_deferred_job_keeps_its_place(client: Client) -> None:
    enqueue(client)
    (error,) = client.finish_many([JobOutcome(client.job_claim(), "released", keep_place=True)])
    assert isinstance(error, InvalidArgument)
