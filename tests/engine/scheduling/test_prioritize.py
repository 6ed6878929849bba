"""Changing the priority of jobs that are already waiting."""

from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import InvalidArgument, JobChanged, JobNotFound, JobNotWaiting
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", conductor=True)


def add(client: Client, names: str, **options: Any) -> list[str]:
    options.setdefault("kind", "k")
    return [client.enqueue(project="p", payload=name, **options).job_id for name in names]


def run_all(client: Client) -> str:
    order = ""
    while claim := client.job_claim():
        order += claim.payload
        client.complete(claim)
    return order


@pytest.mark.parametrize("options", [{}, {"group": "g"}])
@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_jobs_keep_their_order_of_arrival_within_the_new_priority(queue: Queue, client: Client, options: Any) -> None:
    ops = queue.shampoo.ops
    add(client, "x", kind="other", **options)
    a, _, c, d, e = add(client, "abcde", **options)
    for job_id, priority in ((d, 100), (c, 100), (a, -100), (e, 7), (e, 0)):
        ops.prioritize(job_id, priority)
    assert queue.problems() == []
    assert ops.job(d).priority == 100
    assert run_all(client) == "cdxbea"


def test_job_that_is_not_due_keeps_waiting_and_keeps_its_dependents(queue: Queue, client: Client, clock: Clock) -> None:
    (expired,) = add(client, "e")
    client.job_claim(lease_seconds=30)
    add(client, "ab")
    (delayed,) = add(client, "d", delay_seconds=60)
    (child,) = add(client, "c", after=[delayed])
    clock.advance(30)
    assert len(queue.shampoo.ops.prioritize_many([expired, delayed, child], 5).succeeded) == 3
    assert [queue.shampoo.ops.job(job_id).status for job_id in (delayed, child)] == ["delayed", "blocked"]
    clock.advance(30)
    assert run_all(client) == "edcab"


def test_job_moves_ahead_while_its_queue_waits_for_a_rate(queue: Queue, client: Client, clock: Clock) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="project")
    *_, last = add(client, "abc")
    assert run_all(client) == "a"
    queue.shampoo.ops.prioritize(last, 1)
    assert run_all(client) == ""
    clock.advance(3600)
    assert run_all(client) == "c"


def test_rejected_calls_change_nothing(queue: Queue, client: Client) -> None:
    ops = queue.shampoo.ops
    completed, running, exhausted, waiting = add(client, "crew", max_attempts=1)
    first, _, third = client.claim_many(3)
    client.complete(first)
    client.release(third)
    before = queue.contents()
    for job_id in (completed, running, exhausted):
        with pytest.raises(JobNotWaiting):
            ops.prioritize(job_id, 1)
    with pytest.raises(JobNotFound):
        ops.prioritize("missing", 1)
    with pytest.raises(JobChanged):
        ops.prioritize(waiting, 1, event=1)
    invalid: Any
    for invalid in (101, -101, 1.5, True, None):
        with pytest.raises(InvalidArgument, match="priority"):
            ops.prioritize(waiting, invalid)
        with pytest.raises(InvalidArgument, match="priority"):
            ops.prioritize_many([waiting], invalid)
    assert queue.contents() == before
