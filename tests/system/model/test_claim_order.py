"""Under a dense mix of job options, limits and clock steps, every claim returns a job that the model allows."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from tests.support.queue import Queue
from tests.system.model.harness import OPERATIONS, Harness
from tests.system.model.order import Job
from tests.system.model.registry import Fields

PROJECTS = ["p:1%", "", "é", *(f"p{n:02}" for n in range(87))]
KINDS = ("build", "a:b", "%3A")
GROUPS: list[Fields] = [{"group": "g"}, {"group": "b:g", "group_limit": 2}, {"group": "g", "group_limit": 3}]


class Workload:
    """Random job operations by clients with different grants."""

    def __init__(self, queue: Queue, project_count: int, seed: int = 0) -> None:
        self.harness, self.rng, self.projects = Harness(queue), random.Random(seed), PROJECTS[:project_count]
        self.model = self.harness.model
        grants = {"conductor": self.projects, "star": ["*"], "half": self.projects[::2], "untagged": [""]}
        for client_id, projects in grants.items():
            self.harness.operate("add_principal", client_id, client_id == "conductor", projects)

    def step(self) -> None:
        rng, harness = self.rng, self.harness
        client_id, kind = rng.choice(list(self.model.principals)), rng.choice((None, None, *KINDS))
        jobs = [job for job in self.model.jobs.values() if job.state != "completed"]
        claimed = [job for job in jobs if job.state == "claimed" and client_id in (job.owner, "conductor")]
        match rng.randrange(12):
            case 0 | 1 if sum(job.is_ready() for job in jobs) < 5 + 2 * len(self.projects):
                harness.create_many("conductor", [self._generate_job() for _ in range(rng.randint(1, 6))])
            case 2 | 3:
                harness.advance(rng.choice((1, 499, 500, 500, 1000, -1, -1000)))
            case 4:
                harness.operate("limit_kind", rng.choice(KINDS), rng.choice((1, 3, None, None)))
            case 5 if jobs:
                job = rng.choice(jobs)
                if harness.operate("requeue", job.job_id) == "job_not_requeueable":
                    harness.operate("cancel", job.job_id, "obsolete")
            case 6 if claimed:
                job = rng.choice(claimed)
                harness.call_method(job.owner, "job_renew", {"job_id": job.job_id, "lease_seconds": 1}, job.fence)
            case 7 | 8:
                harness.call(client_id, "job_claim", {"kind": kind, "lease_seconds": 1})
            case _:
                outcomes = [self._generate_outcome(job) for job in rng.choices(claimed, k=min(4, len(claimed)))]
                harness.finish_and_claim(client_id, outcomes, rng.choice((0, 1, 2, 7)), kind, rng.choice((1, 2)))

    def _generate_job(self) -> Fields:
        rng = self.rng
        return {"kind": rng.choice(KINDS), "project": rng.choice(self.projects)} | self._pick_some(
            rng.choice(GROUPS),
            {"priority": rng.choice((-100, -1, 1, 100))},
            {"max_attempts": rng.randint(1, 3)},
            rng.choice(({"delay": 500}, {"run_at": self.model.now + rng.choice((-500, 0, 1, 1000))})),
        )

    def _generate_outcome(self, job: Job) -> Fields:
        outcome = self.rng.choice(list(OPERATIONS))
        options = {"released": [{"delay": 500}], "deferred": [{"delay": 500}, self.rng.choice(GROUPS)]}
        return {"job_id": job.job_id, "outcome": outcome, "fence": job.fence} | self._pick_some(
            *options.get(outcome, []), {"group_delay": self.rng.choice((1, 2))}
        )

    def _pick_some(self, *options: Fields) -> Fields:
        return {name: value for option in options if self.rng.random() < 0.4 for name, value in option.items()}


@pytest.mark.parametrize("project_count", [1, 3, 20])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
def test_random_workload_matches_the_model(queue: Queue, project_count: int, seed: int) -> None:
    workload = Workload(queue, project_count, seed)
    for _ in range(600):
        workload.step()
    workload.harness.compare_state()
    events = Counter(event["event"] for event in workload.model.events)
    assert events["job.claimed"] > 50 and events["job.reclaimed"] and events["job.deferred"] and events["job.requeued"]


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
