"""Under a dense mix of job options, limits and clock steps, every claim returns a job that the model allows."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.queue import Queue
from tests.system.model.workload import PROJECTS, Workload


@pytest.mark.parametrize(
    "project_count", [1, *(pytest.param(count, marks=pytest.mark.integration) for count in (3, 20))]
)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
def test_random_workload_matches_the_model(queue: Queue, project_count: int, seed: int) -> None:
    workload = Workload(queue, project_count, seed)
    for _ in range(600):
        workload.step()
    workload.harness.compare_state()
    events = Counter(event["event"] for event in workload.model.events)
    assert events["job.claimed"] > 50 and events["job.reclaimed"] and events["job.deferred"] and events["job.requeued"]
    assert workload.model.coverage["call deletes jobs"] >= 3


@pytest.mark.parametrize("kind", [None, "build"])
def test_one_rotation_serves_every_project(queue: Queue, kind: str | None) -> None:
    harness = Workload(queue, len(PROJECTS)).harness
    for project in PROJECTS:
        harness.create_many("conductor", [{"kind": "build", "project": project}] * 2)
    claims = [harness.call("star", "job_claim", {"kind": kind}) for _ in PROJECTS]
    assert [harness.model.jobs[claim["job_id"]].project for claim in claims] == PROJECTS


def test_group_with_many_kinds_stays_in_order(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    jobs = [{"kind": f"k{n:02}", "project": "", "group": "g"} for n in reversed(range(40))]
    for job in harness.create_many("conductor", jobs):
        (claim,) = harness.finish_and_claim("star", (), 2, None, 60)
        assert claim["job_id"] == job["job_id"]
        harness.call("star", "job_complete", {"job_id": job["job_id"], "outcome": "completed"})


def test_claim_that_is_full_keeps_no_group_slot_for_its_kind(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    harness.create_many("conductor", [{"kind": kind, "project": "", "group": "g", "group_limit": 2} for kind in "aab"])
    for kind in "ab":
        assert harness.call("star", "job_claim", {"kind": kind})["claimed"]
