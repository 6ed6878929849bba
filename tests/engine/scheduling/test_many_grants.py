"""Claims by a principal with many grants, which take a different path through the indexes."""

from __future__ import annotations

from tests.contract.helpers import claim_ids
from tests.support.queue import Clock, Queue

PROJECTS = [f"p{n:02}" for n in range(20)]


def test_ungranted_project_is_not_claimed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", *PROJECTS, "q", conductor=True), queue.principal("w", *PROJECTS)
    (foreign,) = queue.create(conductor, project="q")
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[-1])
    assert claim_ids(worker) == [own]
    assert not worker.job_claim(kind="k")
    assert claim_ids(conductor) == [foreign]


def test_paused_project_is_skipped(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    paused, other = (queue.create(conductor, project=project)[0] for project in PROJECTS[:2])
    queue.shampoo.ops.pause("project", PROJECTS[0])
    assert claim_ids(conductor) == [other]
    assert not conductor.job_claim(kind="k")
    queue.shampoo.ops.resume("project", PROJECTS[0])
    assert claim_ids(conductor) == [paused]


def test_paused_kind_is_skipped(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    (paused,) = queue.create(conductor, project=PROJECTS[0], kind="paused")
    clock.advance(1)
    (free,) = queue.create(conductor, project=PROJECTS[1])
    queue.shampoo.ops.pause("kind", "paused")
    assert claim_ids(conductor) == [free]
    queue.shampoo.ops.resume("kind", "paused")
    assert claim_ids(conductor) == [paused]


def test_projects_are_served_round_robin(queue: Queue, clock: Clock) -> None:
    conductor, first = queue.principal("c", *PROJECTS, conductor=True), queue.principal("f", PROJECTS[0])
    created = [queue.create(conductor, 3, project=project) for project in PROJECTS]
    assert claim_ids(conductor, 20) == [jobs[0] for jobs in created]
    assert claim_ids(first, 1) == [created[0][1]]
    assert claim_ids(conductor, 20) == [*(jobs[1] for jobs in created[1:]), created[0][2]]


def test_job_is_found_behind_hundreds_of_other_projects(queue: Queue, clock: Clock) -> None:
    others = [f"o{n}" for n in range(300)]
    conductor, worker = queue.principal("c", *PROJECTS, *others, conductor=True), queue.principal("w", *PROJECTS)
    conductor.create_many({"kind": "k", "project": project} for project in others)
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[0])
    assert claim_ids(worker) == [own]
