"""Kinds whose claimable jobs nobody is there to claim."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client
from shampoo_queue.operations.jobs.workers import remove_worker, send_heartbeat
from shampoo_queue.operations.reports.unserved import list_unserved
from tests.support.queue import Clock, Queue


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "a", "b", conductor=True)


def find(queue: Queue) -> dict[str, list[str]]:
    return {entry["kind"]: entry["projects"] for entry in queue.shampoo.ops.status().unserved}


def beat(client: Client, *kinds: str, projects: tuple[str, ...] | None = None) -> None:
    client.execute(send_heartbeat(client.caller, "1", kinds, 1, 1, projects=projects))


def test_status_and_explain_flag_claimable_jobs_within_the_grants(queue: Queue, boss: Client) -> None:
    job_id, _ = queue.create(boss, 2, project="a")
    queue.create(boss, project="b")
    later = boss.enqueue(kind="later", project="a", delay_seconds=60).job_id
    assert queue.shampoo.ops.status().unserved == ({"kind": "k", "projects": ["a", "b"], "jobs": 3},)
    tenant = queue.principal("tenant", "b")
    assert tenant.execute(list_unserved(tenant.caller)) == [{"kind": "k", "projects": ["b"], "jobs": 1}]
    explanation = queue.shampoo.ops.explain(job_id)
    assert explanation.claimable and explanation.unserved and "no live worker" in explanation.message
    assert not queue.shampoo.ops.explain(later).unserved


@pytest.mark.parametrize(
    ("grant", "kind", "projects", "unserved"),
    [
        ("*", "k", None, {}),
        ("*", "other", None, {"k": ["a", "b"]}),
        ("*", "k", ("a",), {"k": ["b"]}),
        ("b", "k", None, {"k": ["a"]}),
        ("b", "k", ("a",), {"k": ["a", "b"]}),
    ],
)
def test_a_busy_worker_serves_its_kinds_in_its_granted_projects(
    queue: Queue, boss: Client, grant: str, kind: str, projects: tuple[str, ...] | None, unserved: dict[str, list[str]]
) -> None:
    queue.create(boss, project="a")
    queue.create(boss, project="b")
    beat(queue.principal("w", grant), kind, projects=projects)
    assert find(queue) == unserved


@pytest.mark.parametrize(
    "stop",
    [
        lambda queue, clock, worker: clock.advance(31),
        lambda queue, clock, worker: worker.execute(remove_worker(worker.caller, "1")),
        lambda queue, clock, worker: queue.shampoo.ops.pause("principal", "w"),
    ],
    ids=["crashed", "stopped", "drained"],
)
def test_a_worker_that_cannot_claim_does_not_count(
    queue: Queue, clock: Clock, boss: Client, stop: Callable[[Queue, Clock, Client], object]
) -> None:
    queue.create(boss, project="a")
    worker = queue.principal("w", "a")
    beat(worker, "k")
    queue.create(boss, project="a")
    worker.complete(worker.job_claim())
    assert find(queue) == {}
    stop(queue, clock, worker)
    assert find(queue) == {"k": ["a"]}


@pytest.mark.parametrize("other_kinds", [0, 110], ids=["quiet", "the recent counts overflow"])
def test_a_plain_claim_counts_for_five_minutes(queue: Queue, clock: Clock, boss: Client, other_kinds: int) -> None:
    queue.create(boss, 2, project="a")
    queue.create(boss, project="b")
    agent = queue.principal("agent", "a")
    agent.complete(agent.job_claim())
    clock.advance(120)
    for number in range(other_kinds):
        boss.enqueue(kind=f"x{number}", project="a", delay_seconds=3_600)
    clock.advance(175)
    assert find(queue) == {"k": ["b"]}
    clock.advance(66)
    assert find(queue) == {"k": ["a", "b"]}


def test_a_long_run_counts_until_its_lease_expires(queue: Queue, clock: Clock, boss: Client) -> None:
    queue.create(boss, 2, project="a")
    boss.job_claim(lease_seconds=900)
    clock.advance(899)
    assert find(queue) == {}
    clock.advance(2)
    assert find(queue) == {"k": ["a"]}


def test_jobs_that_a_control_holds_back_are_not_flagged(queue: Queue, boss: Client) -> None:
    ops = queue.shampoo.ops
    for kind, project in (("paused", "a"), ("k", "b"), ("k", "a")):
        boss.enqueue(kind=kind, project=project)
    ops.pause("kind", "paused")
    ops.pause("project", "b")
    assert find(queue) == {"k": ["a"]}


@pytest.mark.parametrize("holds_a_job", [False, True])
def test_crashed_worker_stops_serving_with_its_heartbeat(
    queue: Queue, boss: Client, clock: Clock, holds_a_job: bool
) -> None:
    worker = queue.principal("w", "a")
    queue.create(boss, project="a")
    beat(worker, "k")
    claim = worker.job_claim()
    if not holds_a_job:
        worker.complete(claim)
    (job_id,) = queue.create(boss, project="a")
    clock.advance(29)
    assert find(queue) == {}
    clock.advance(2)
    beat(queue.principal("bystander", "a"), "other")
    assert find(queue) == {"k": ["a"]} and queue.shampoo.ops.explain(job_id).unserved

    clock.advance(30)
    poller = queue.principal("poller", "a")
    poller.complete(poller.job_claim())
    queue.create(boss, project="a")
    clock.advance(120)
    assert find(queue) == {}


def test_crash_of_another_kinds_worker_does_not_hide_a_poller(queue: Queue, boss: Client, clock: Clock) -> None:
    beat(queue.principal("w", "a"), "other")
    beat(queue.principal("stranger", "b"), "k")
    queue.create(boss, 2, project="a")
    boss.complete(boss.job_claim())
    clock.advance(120)
    assert find(queue) == {}
