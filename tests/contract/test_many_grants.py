"""``job_claim`` by a principal with more than a few grants: another way through the indexes, to the same answers."""

from __future__ import annotations

import pytest

from tests.conftest import REAL
from tests.contract.test_job_claim import claims
from tests.support.queue import Clock, Queue

PROJECTS = [f"p{n:02}" for n in range(20)]

real = pytest.mark.parametrize("engine", REAL, indirect=True)


@real
def test_what_no_grant_covers_is_not_claimed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", *PROJECTS, "q", conductor=True), queue.principal("w", *PROJECTS)
    (foreign,) = queue.create(conductor, project="q")
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[-1])
    assert claims(worker) == [own]
    assert not worker.job_claim(kind="k")
    assert claims(conductor) == [foreign]


@real
def test_a_drained_project_is_passed_over(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    drained, other = (queue.create(conductor, project=project)[0] for project in PROJECTS[:2])
    queue.shampoo.ops.drain("project", PROJECTS[0])
    assert claims(conductor) == [other]
    assert not conductor.job_claim(kind="k")
    queue.shampoo.ops.resume("project", PROJECTS[0])
    assert claims(conductor) == [drained]


@real
def test_a_paused_kind_is_passed_over(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    (paused,) = queue.create(conductor, project=PROJECTS[0], kind="paused")
    clock.advance(1)
    (free,) = queue.create(conductor, project=PROJECTS[1])
    queue.shampoo.ops.pause_kind("paused")
    assert claims(conductor) == [free]
    queue.shampoo.ops.resume_kind("paused")
    assert claims(conductor) == [paused]


@real
def test_projects_take_turns_by_when_they_were_served(queue: Queue, clock: Clock) -> None:
    conductor, first = queue.principal("c", *PROJECTS, conductor=True), queue.principal("f", PROJECTS[0])
    created = [queue.create(conductor, 3, project=project) for project in PROJECTS]
    assert claims(conductor, 20) == [jobs[0] for jobs in created]
    assert claims(first, 1) == [created[0][1]]
    assert claims(conductor, 20) == [*(jobs[1] for jobs in created[1:]), created[0][2]]


@real
def test_work_is_found_behind_that_of_hundreds_of_projects(queue: Queue, clock: Clock) -> None:
    others = [f"o{n}" for n in range(300)]
    conductor, worker = queue.principal("c", *PROJECTS, *others, conductor=True), queue.principal("w", *PROJECTS)
    conductor.create_many({"kind": "k", "project": project} for project in others)
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[0])
    assert claims(worker) == [own]
