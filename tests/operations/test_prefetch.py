"""The claim that an idle worker sends ahead, to run when it is woken."""

from __future__ import annotations

import pytest

from shampoo_queue import Client
from tests.operations.helpers import exchange
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


def prefetch(client: Client) -> list[str]:
    return exchange(client, "ab", 9, waiter="w", if_woken=True).job_ids


def test_prefetch_takes_one_job_per_wakeup(queue: Queue, client: Client) -> None:
    exchange(client, "ab", 9, waiter="w")
    assert prefetch(client) == []
    job_ids = queue.create(client, 3, kind="a")
    assert prefetch(client) == job_ids[:1]
    assert prefetch(client) == []


def test_prefetch_skips_the_kinds_that_were_full(client: Client) -> None:
    exchange(client, "ab", 9, free=(0, 1), waiter="w")
    client.enqueue(kind="a", priority=9)
    job_id = client.enqueue(kind="b").job_id
    assert prefetch(client) == [job_id]


def test_claim_uses_up_the_wakeup_of_a_later_prefetch(queue: Queue, client: Client) -> None:
    exchange(client, "ab", waiter="w")
    queue.create(client, 2, kind="a")
    assert exchange(client, "ab", waiter="w").claims
    assert prefetch(client) == []


@pytest.mark.parametrize(("crossed", "kinds"), [(True, "ab"), (False, "aab")])
def test_claim_that_crosses_a_prefetch_leaves_its_slot(queue: Queue, client: Client, crossed: bool, kinds: str) -> None:
    exchange(client, "ab", 3, free=(2, 1), waiter="w")
    queue.create(client, 5, kind="a")
    (job_id,) = prefetch(client)
    queue.create(client, 5, kind="b")
    reply = exchange(client, "ab", 3, free=(2, 1), waiter="w", prefetched=None if crossed else job_id)
    assert sorted(reply.kinds) == list(kinds)


def test_claim_for_the_slot_of_a_crossed_prefetch_is_repeated_soon(queue: Queue, client: Client) -> None:
    exchange(client, "ab", waiter="w")
    queue.create(client, 2, kind="a")
    assert prefetch(client)
    reply = exchange(client, "ab", waiter="w")
    assert (reply.claims, reply.poll_seconds) == ([], 0.1)


def test_prefetch_that_loses_the_race_leaves_the_waiter_unregistered(queue: Queue, client: Client) -> None:
    exchange(client, "ab", waiter="w")
    queue.create(client, kind="a")
    assert client.job_claim()
    assert prefetch(client) == []
    assert not Waiters(queue).is_registered("w")
