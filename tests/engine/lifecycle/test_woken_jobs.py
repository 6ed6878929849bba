"""A job that a message or its batch wakes keeps its place in the queue."""

from typing import Any

import pytest

from shampoo_queue import Client
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


def enqueue(client: Client, **options: Any) -> str:
    return client.enqueue(kind="k", project="p", **options).job_id


def drain(client: Client) -> list[str]:
    job_ids = []
    while claim := client.job_claim(kind="k"):
        job_ids.append(client.complete(claim).job_id)
    return job_ids


def test_woken_jobs_go_before_younger_ones_of_their_priority(client: Client) -> None:
    first, second = ask(client), ask(client)
    younger, urgent = enqueue(client), enqueue(client, priority=1)
    for job_id in (second, first):
        client.send(job_id, "approval", True)
    assert drain(client) == [urgent, first, second, younger]


@pytest.mark.parametrize("options", [{}, {"group": "g"}])
@pytest.mark.parametrize("ends", ["before the deferral", "after it"])
@pytest.mark.parametrize("wait", ["message", "delay", "batch"])
def test_place_is_kept_whenever_the_wait_ends(client: Client, wait: str, ends: str, options: dict[str, Any]) -> None:
    job_id, younger = enqueue(client, **options), enqueue(client, **options)
    fence = client.job_claim().fence
    deferral: dict[str, Any] = {"waiting_for": "approval"} if wait == "message" else {"delay_seconds": 60}
    if wait == "batch":
        filler = {"from_job": job_id, "fence": fence}
        batch_id = client.call("batch_create", {"name": "pages", **filler})["batch_id"]
        client.call("job_enqueue", {"kind": "page", "batch_id": batch_id, **filler})
        client.call("batch_close", {"batch_id": batch_id, **filler})
        deferral = {"waiting_for": batch_id}

    if ends == "after it":
        client.call("job_defer", {"job_id": job_id, "fence": fence, **deferral})
    if wait == "batch":
        client.complete(client.job_claim(kind="page"))
    else:
        client.send(job_id, "approval", True)
    if ends == "before the deferral":
        client.call("job_defer", {"job_id": job_id, "fence": fence, **deferral})
    assert drain(client) == [job_id, younger]


def test_job_whose_wait_is_ended_otherwise_goes_to_the_back(queue: Queue, client: Client, clock: Clock) -> None:
    timed_out, hurried = ask(client, timeout=1), ask(client)
    younger = enqueue(client)
    clock.advance(1)
    queue.shampoo.ops.run_now(hurried)
    assert drain(client) == [younger, timed_out, hurried]
