"""The model of the job tools and operator actions. Checks run in the contract's order."""

from __future__ import annotations

from tests.system.model.order import ClaimOrder, Job
from tests.system.model.registry import Fields, Rejected, format_time, require

OPTIONAL_FIELDS = ("payload", "priority", "max_attempts")


class Jobs(ClaimOrder):
    """The fields ``delay`` and ``run_at`` are in milliseconds."""

    def job_create(self, fields: Fields) -> Fields:
        project = fields.get("project", "")
        require(self.principal.conductor, "denied")
        if "lane_id" in fields:
            require(fields["lane_id"] in self.lanes, "lane_not_found")
            lane_project = self.lanes[fields["lane_id"]]["project"]
            require(project in ("", lane_project), "project_mismatch")
            project = lane_project
        require(project in self.principal.grants, "denied")
        job = Job(
            self.new_id, fields["kind"], project, **{name: fields[name] for name in OPTIONAL_FIELDS if name in fields}
        )
        assert self.new_id not in self.jobs
        self.jobs[self.new_id] = job
        self._enqueue(job, fields)
        self._record_job_event(job, "job.created", None)
        return {"job_id": job.job_id, "state": "queued"}

    def job_claim(self, fields: Fields) -> Fields:
        """Take the job that the queue chose if that is legal. Otherwise take a legal one, so that results differ."""
        kind, chosen = fields.get("kind") or "", self.jobs.get(self.new_id)
        legal = self.find_legal_claims(kind, fields.get("batch", []), fields.get("batch_size", 1))
        job = chosen if chosen in legal else legal[0]
        if job is None:
            return {"claimed": False}
        self.tick += 1
        if job.state == "claimed":
            self.record_event("job.reclaimed", job.job_id, job.project, self.client_id, reason=job.owner)
        previous = job.state
        job.state, job.owner, job.holder = "claimed", self.client_id, self.options["holder"]
        job.attempts += 1
        job.fence = max(job.fence + 1, self.now)
        job.timer = job.lease_until = self.now + fields.get("lease_seconds", 300) * 1000
        self._record_job_event(job, "job.claimed", previous)
        self.rotation[kind, job.project] = self.tick
        result = {"job_id": job.job_id, "kind": job.kind, "payload": job.payload, "attempts": job.attempts}
        return {"claimed": True, **result, "lease_until": format_time(job.lease_until)}

    def job_renew(self, fields: Fields) -> Fields:
        job = self._get_leased_job(fields)
        job.timer = job.lease_until = self.now + fields["lease_seconds"] * 1000
        return {"job_id": job.job_id, "lease_until": format_time(job.lease_until)}

    def job_defer(self, fields: Fields) -> Fields:
        job = self._get_leased_job(fields)
        job.attempts -= 1
        self._enqueue(job, fields)
        self._record_job_event(job, "job.deferred", "claimed", reason=fields.get("reason", ""))
        return {"job_id": job.job_id, "state": "queued"}

    def _get_leased_job(self, fields: Fields) -> Job:
        job = self._get_visible_job(fields)
        require(not job.is_terminal(), "job_already_terminal")
        require(job.state == "claimed", "job_not_claimed")
        require(self.fence == job.fence, "lease_expired")
        require(job.owner == self.client_id, "job_not_claimed")
        require(job.is_running(), "lease_expired")
        return job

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
        require(is_conductor or job.is_running(), "lease_expired")
        self._finish(job, outcome, fields.get("reason", ""))
        self._delay_group(job, fields)
        job.result_ref = fields.get("result_ref", "")
        self._record_job_event(job, f"job.{outcome}", "claimed", reason=job.reason)
        return result

    def job_release(self, fields: Fields) -> Fields:
        job = self._get_visible_job(fields)
        require(job.state == "claimed", "job_not_claimed")
        require(self.fence in (None, job.fence), "lease_expired")
        require(job.owner == self.client_id or self.principal.conductor, "job_not_claimed")
        self._enqueue(job, fields)
        self._record_job_event(job, "job.released", "claimed", reason=fields.get("reason", ""))
        return {"job_id": job.job_id, "state": "queued"}

    def _enqueue(self, job: Job, fields: Fields) -> None:
        job.state, job.lease_until, job.owner, job.holder, job.reason = "queued", 0, "", "", ""
        group, group_limit = job.group, job.group_limit
        if "group" in fields:
            job.group, job.group_limit = fields["group"], fields.get("group_limit", 1)
        job.timer = fields.get("run_at", self.now + fields.get("delay", 0))
        if job.timer <= self.now or job.attempts >= job.max_attempts:
            self.make_ready(job)
            job.regrouped = job.fence > 0 and (job.group != group or job.group_limit < group_limit)
        self._delay_group(job, fields)

    def _delay_group(self, job: Job, fields: Fields) -> None:
        if job.group and "group_delay" in fields:
            name, ends_at = (job.project, job.group), self.now + fields["group_delay"] * 1000
            self.group_delays[name] = max(ends_at, self.group_delays.get(name, 0))

    def _finish(self, job: Job, state: str, reason: str) -> None:
        job.state, job.lease_until, job.timer, job.reason = state, 0, 0, reason

    def _get_visible_job(self, fields: Fields) -> Job:
        job = self.jobs.get(fields["job_id"])
        if job is None or not self.principal.covers(job.project):
            raise Rejected("job_not_found")
        return job

    def _record_job_event(self, job: Job, event: str, previous: str | None, actor: str = "", reason: str = "") -> None:
        self.last_change[job.project] = self.tick
        fields = {"from": previous, "attempts": job.attempts, "fence": job.fence} if previous else {}
        self.record_event(
            event, job.job_id, job.project, actor or self.client_id, to=job.state, reason=reason, **fields
        )

    def requeue(self, job_id: str) -> None:
        job = self._get_job(job_id)
        require(job.state == "failed" or job.is_exhausted(), "job_not_requeueable")
        previous, job.attempts, job.result_ref = job.state, 0, ""
        self._enqueue(job, {})
        self._record_job_event(job, "job.requeued", previous, "operator")

    def cancel(self, job_id: str, reason: str) -> None:
        job = self._get_job(job_id)
        require(not job.is_terminal(), "job_already_terminal")
        previous = job.state
        self._finish(job, "failed", reason)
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

    def _get_job(self, job_id: str) -> Job:
        require(job_id in self.jobs, "job_not_found")
        return self.jobs[job_id]
