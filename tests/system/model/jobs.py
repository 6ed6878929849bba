"""The model of the job tools and operator actions. Checks run in the contract's order."""

from __future__ import annotations

from dataclasses import dataclass

from tests.system.model.lanes import Lanes
from tests.system.model.registry import Fields, Rejected, format_time, require


@dataclass
class Job:
    job_id: str
    kind: str
    payload: str
    project: str
    ready_at: int
    state: str = "queued"
    owner: str = ""
    holder: str = ""
    attempts: int = 0
    fence: int = 0
    lease_until: int = 0
    result_ref: str = ""
    reason: str = ""
    due_at: int = 0

    def claimable_at(self) -> int:
        return self.lease_until if self.state == "claimed" else self.ready_at

    def is_terminal(self) -> bool:
        return self.state in ("completed", "failed")

    def is_exhausted(self, now: int) -> bool:
        return self.attempts == 5 and not self.is_running(now) and not self.is_terminal()

    def is_running(self, now: int) -> bool:
        return self.state == "claimed" and now < self.lease_until

    def finish(self, state: str, reason: str = "") -> None:
        self.state, self.lease_until, self.due_at, self.reason = state, 0, 0, reason

    def release(self, now: int, delay: int = 0) -> None:
        self.state, self.lease_until, self.owner, self.holder, self.reason = "queued", 0, "", "", ""
        self.schedule(now, delay)

    def schedule(self, now: int, delay: int) -> None:
        """Make the job claimable after `delay` milliseconds."""
        self.ready_at, self.due_at = now + delay, now + delay if delay else 0


class Jobs(Lanes):
    """Jobs in creation order."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.jobs: dict[str, Job] = {}
        self.last_served: dict[str, int] = {}  # project to the number of the claim that last served it
        self.claim_count = 0
        self.limits: dict[str, int] = {}

    def job_create(self, fields: Fields) -> Fields:
        project = fields.get("project", "")
        require(self.principal.conductor, "denied")
        if "lane_id" in fields:
            require(fields["lane_id"] in self.lanes, "lane_not_found")
            lane_project = self.lanes[fields["lane_id"]]["project"]
            require(project in ("", lane_project), "project_mismatch")
            project = lane_project
        require(project in self.principal.grants, "denied")
        job = Job(self.new_id, fields["kind"], fields.get("payload", ""), project, self.now)
        job.schedule(self.now, fields.get("delay", 0))
        assert self.new_id not in self.jobs
        self.jobs[self.new_id] = job
        self._record_job_event(job, "job.created", None)
        return {"job_id": job.job_id, "state": "queued"}

    def job_claim(self, fields: Fields) -> Fields:
        """Take the oldest claimable job of the least recently served project."""
        kind = fields.get("kind")
        matching = [
            job for job in self.jobs.values() if kind in (None, job.kind) and self.principal.covers(job.project)
        ]
        matching = [job for job in matching if not self._is_at_limit(job.kind)]
        earliest: dict[str, Job] = {}
        for job in sorted((job for job in matching if self._is_claimable(job)), key=Job.claimable_at):
            earliest.setdefault(job.project, job)
        if not earliest:
            return {"claimed": False}
        considered = list(earliest)[:64] if "*" in self.principal.grants else list(earliest)
        job = earliest[min(considered, key=lambda project: (self.last_served.get(project, 0), project.encode()))]
        if job.state == "claimed":
            self.record_event("job.reclaimed", job.job_id, job.project, self.client_id, reason=job.owner)
        previous = job.state
        job.state, job.owner, job.holder, job.due_at = "claimed", self.client_id, self.options["holder"], 0
        job.attempts += 1
        job.fence, job.lease_until = max(job.fence + 1, self.now), self.now + fields.get("lease_seconds", 300) * 1000
        self._record_job_event(job, "job.claimed", previous)
        self.claim_count += 1
        self.last_served[job.project] = self.claim_count
        result = {"job_id": job.job_id, "kind": job.kind, "payload": job.payload, "attempts": job.attempts}
        return {"claimed": True, **result, "lease_until": format_time(job.lease_until)}

    def _is_claimable(self, job: Job) -> bool:
        return not job.is_terminal() and job.attempts < 5 and job.claimable_at() <= self.now

    def _is_at_limit(self, kind: str) -> bool:
        running = sum(job.kind == kind and job.is_running(self.now) for job in self.jobs.values())
        return running >= self.limits.get(kind, len(self.jobs) + 1)

    def job_renew(self, fields: Fields) -> Fields:
        job = self._get_visible_job(fields)
        require(not job.is_terminal(), "job_already_terminal")
        require(job.state == "claimed", "job_not_claimed")
        require(self.fence == job.fence, "lease_expired")
        require(job.owner == self.client_id, "job_not_claimed")
        require(job.is_running(self.now), "lease_expired")
        job.lease_until = self.now + fields["lease_seconds"] * 1000
        return {"job_id": job.job_id, "lease_until": format_time(job.lease_until)}

    def job_complete(self, fields: Fields) -> Fields:
        job, outcome = self._get_visible_job(fields), fields["outcome"]
        is_owner, is_conductor, same_fence = (
            job.owner == self.client_id,
            self.principal.conductor,
            self.fence in (None, job.fence),
        )
        result = {"job_id": job.job_id, "state": outcome}
        if job.is_terminal():
            require(job.state == outcome and (is_owner or is_conductor) and same_fence, "job_already_terminal")
            return result | {"idempotent": True}
        require(job.state == "claimed", "job_not_claimed")
        require(same_fence, "lease_expired")
        require(is_conductor or is_owner, "job_not_claimed")
        require(is_conductor or self.now < job.lease_until, "lease_expired")
        job.finish(outcome, fields.get("reason", ""))
        job.result_ref = fields.get("result_ref", "")
        self._record_job_event(job, f"job.{outcome}", "claimed", reason=job.reason)
        return result

    def job_release(self, fields: Fields) -> Fields:
        job = self._get_visible_job(fields)
        require(job.state == "claimed", "job_not_claimed")
        require(self.fence in (None, job.fence), "lease_expired")
        require(job.owner == self.client_id or self.principal.conductor, "job_not_claimed")
        job.release(self.now, fields.get("delay", 0))
        self._record_job_event(job, "job.released", "claimed", reason=fields.get("reason", ""))
        return {"job_id": job.job_id, "state": "queued"}

    def _get_visible_job(self, fields: Fields) -> Job:
        job = self.jobs.get(fields["job_id"])
        if job is None or not self.principal.covers(job.project):
            raise Rejected("job_not_found")
        return job

    def _record_job_event(self, job: Job, event: str, previous: str | None, actor: str = "", reason: str = "") -> None:
        fields = {"from": previous, "attempts": job.attempts, "fence": job.fence} if previous else {}
        self.record_event(
            event, job.job_id, job.project, actor or self.client_id, to=job.state, reason=reason, **fields
        )

    def requeue(self, job_id: str) -> None:
        job = self._get_job(job_id)
        require(job.state == "failed" or job.is_exhausted(self.now), "job_not_requeueable")
        previous, job.attempts, job.result_ref = job.state, 0, ""
        job.release(self.now)
        self._record_job_event(job, "job.requeued", previous, "operator")

    def cancel(self, job_id: str, reason: str) -> None:
        job = self._get_job(job_id)
        require(not job.is_terminal(), "job_already_terminal")
        previous = job.state
        job.finish("failed", reason)
        self._record_job_event(job, "job.failed", previous, "operator", reason)

    def limit_kind(self, kind: str, limit: int | None) -> bool:
        previous = self.limits.get(kind)
        if limit is None:
            self.limits.pop(kind, None)
        else:
            self.limits[kind] = limit
        return previous != limit and self.record_event(
            "kind.limited", kind, **{"from": str(previous or ""), "to": str(limit or "")}
        )

    def expire(self) -> tuple[int, int]:
        """Return the numbers of expired and exhausted jobs."""
        jobs = self.jobs.values()
        expired = sum(job.state == "claimed" and self._is_claimable(job) for job in jobs)
        return expired, sum(job.is_exhausted(self.now) for job in jobs)

    def _get_job(self, job_id: str) -> Job:
        require(job_id in self.jobs, "job_not_found")
        return self.jobs[job_id]
