"""Random job operations, dense enough that options, limits and clock steps interact."""

import random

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
                if harness.operate("retry", job.job_id) == "job_not_retryable":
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
            {"max_attempts": rng.choice((1, 2, 3, 6, 100))},
            rng.choice(({"delay": 500}, {"run_at": self.model.now + rng.choice((-500, 0, 1, 1000))})),
        )

    def _generate_outcome(self, job: Job) -> Fields:
        outcome = self.rng.choice(list(OPERATIONS))
        options = {"released": [{"delay": 500}], "deferred": [{"delay": 500}, self.rng.choice(GROUPS)]}
        return {"job_id": job.job_id, "outcome": outcome, "fence": job.fence} | self._pick_some(
            *options.get(outcome, []), {"group_delay_seconds": self.rng.choice((1, 2))}
        )

    def _pick_some(self, *options: Fields) -> Fields:
        return {name: value for option in options if self.rng.random() < 0.4 for name, value in option.items()}


class SchedulingWorkload(Workload):
    """Adds unique keys, dependencies, rate limits, schedules, results, errors, progress, cancellation and pruning."""

    def __init__(self, queue: Queue, project_count: int, seed: int = 0) -> None:
        super().__init__(queue, project_count, seed)
        self.harness.operate("add_principal", "deputy", True, ["*", self.projects[0]])

    def step(self) -> None:
        super().step()
        rng, harness = self.rng, self.harness
        client_id = rng.choice(("conductor", "conductor", "deputy", *self.model.principals))
        schedule = {"project": rng.choice(self.projects), "name": rng.choice("ab")}
        recent = list(self.model.jobs.values())[-25:]
        claimed = [job for job in self.model.jobs.values() if job.state == "claimed"]
        match rng.randrange(24):
            case 0:
                harness.operate("rate_limit_kind", rng.choice(KINDS), rng.choice((1, 3, 6, None, None)))
            case 1:
                schedule_fields: Fields = {**schedule, "kind": rng.choice(KINDS), "period": rng.choice((1, 1, 2))}
                # With a shorter TTL, a job could be overdue when it is created. The model fails such a job at once,
                # but the queue only in a later call. tests/client/test_schedules.py covers that case.
                ttl = {"ttl": schedule_fields["period"] * 1000}
                options = self._pick_some({"unique_key": "u"}, {"priority": 1}, ttl, GROUPS[0])
                harness.call_method(client_id, "add_schedule", schedule_fields | options)
            case 2 if rng.random() < 0.3:
                harness.call_method(client_id, "remove_schedule", schedule)
            case 2:
                harness.operate("revoke", "conductor", schedule["project"])
                harness.fire_schedules(client_id)
                harness.operate("grant", "conductor", schedule["project"])
            case 3:
                harness.fire_schedules(client_id)
            case 4:
                harness.advance(1500)
            case 5 | 6 | 7:
                harness.call_method(client_id, "job_create", self._generate_job())
            case 8 | 9 if recent:
                job = rng.choice(list({job.status: job for job in recent + claimed}.values()))
                harness.call_method(client_id, "job_cancel", {"job_id": job.job_id, "reason": "stop"})
            case 10 | 11 if claimed:
                job = rng.choice(claimed)
                fields = {"job_id": job.job_id, "fraction": rng.choice((0.25, 1))}
                harness.call_method(job.owner, "job_progress", fields, job.fence - (rng.random() < 0.2))
                harness.call_method(client_id, "job_get", {"job_id": job.job_id})
            case 12 | 13 | 14 | 15 | 16 if claimed:
                job = rng.choice(claimed)
                outcome = {"job_id": job.job_id, "outcome": "completed", "result": str(job.fence)}
                harness.call_method(rng.choice((job.owner, client_id)), "job_complete", outcome, job.fence)
            case 17 if rng.random() < 0.5:
                harness.prune()
            case _ if recent:
                harness.call_method(client_id, "job_get", {"job_id": rng.choice(recent + claimed).job_id})

    def _generate_job(self) -> Fields:
        rng = self.rng
        job = super()._generate_job() | self._pick_some({"unique_key": rng.choice(("u", "é :"))}, {"max_attempts": 1})
        if "unique_key" in job and rng.random() < 0.3:
            job["unique_until"] = "started"
        if rng.random() < 0.25:
            job["ttl"] = rng.choice((1, 500, 1000, 3000))
        parents = [
            parent.job_id
            for parent in list(self.model.jobs.values())[-30:]
            if (parent.project == job["project"] and not parent.has_ended()) or rng.random() < 0.05
        ]
        for option, share in (("after", 0.4), ("after_any", 0.2)):
            if parents and rng.random() < share:
                job[option] = sorted(set(rng.choices(parents, k=rng.choice((1, 1, 3)))), key=parents.index)
        return job

    def _generate_outcome(self, job: Job) -> Fields:
        fields, text = super()._generate_outcome(job), str(self.rng.random())
        if fields["outcome"] == "deferred":
            return fields
        return fields | self._pick_some({"result" if fields["outcome"] == "completed" else "error": text})
