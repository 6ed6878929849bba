"""The model of the job tools and operator actions. Checks run in the contract's order."""

from tests.system.model.order import Job
from tests.system.model.registry import Fields, Rejected, format_time, require
from tests.system.model.turns import Turns

OPTIONAL_FIELDS = ("payload", "priority", "max_attempts", "unique_key", "unique_until", "lane_id", "after", "after_any")
KEPT_ERRORS = 5
ENDINGS = {"failed": "failed", "exhausted": "is exhausted", "missing": "is missing"}


class Jobs(Turns):
    """The fields ``delay``, ``run_at`` and ``ttl`` are in milliseconds."""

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
        for parent_id in job.parents:
            require(self._get_visible_job({"job_id": parent_id}).project == project, "invalid_argument")
        if holder := self._find_key_holder(job):
            self.coverage[f"duplicate of a {holder.status} job"] += 1
            return {"job_id": holder.job_id, "state": "queued", "duplicate": True}
        job.blocked_by = [parent_id for parent_id in job.after if self.jobs[parent_id].state != "completed"]
        job.blocked_by += self._find_unended_parents(job)
        for parent_id in job.parents:
            self.jobs[parent_id].has_dependents = True
        assert self.new_id not in self.jobs
        self.jobs[self.new_id] = job
        self._enqueue(job, fields)
        if "ttl" in fields:
            job.start_by = max(self.now, job.timer) + fields["ttl"]
        self._record_job_event(job, "job.created", None)
        if ended := [parent_id for parent_id in job.blocked_by if self.jobs[parent_id].has_settled()]:
            self.coverage["parent had already failed"] += 1
            self._fail_dependent(job, ended[0], self.jobs[ended[0]].status)
        return {"job_id": job.job_id, "state": "queued"}

    def _find_unended_parents(self, job: Job) -> list[str]:
        """Return those that may end in any way."""
        stored = [parent_id for parent_id in job.after_any if parent_id in self.jobs and parent_id not in job.after]
        return [parent_id for parent_id in stored if not self.jobs[parent_id].has_settled()]

    def _find_key_holder(self, job: Job) -> Job | None:
        key = job.project, job.kind, job.unique_key
        rivals = [other for other in self.jobs.values() if (other.project, other.kind, other.unique_key) == key]
        if not (job.wants_key() and rivals):
            return None
        holders = [other for other in rivals if other.wants_key() and not other.has_ended()]
        assert len(holders) <= 1
        self.coverage[f"key freed: {rivals[-1].status}"] += not holders and rivals[-1] is not job
        return holders[0] if holders else None

    def settle_dependents(self) -> None:
        """Fail the overdue jobs. Then release or fail the dependents of the jobs that have ended, and theirs."""
        for job in self.find_overdue():
            was_deferred = job.fence and not job.attempts
            self.coverage["deferred job overdue" if was_deferred else f"{job.status} job overdue"] += 1
            previous = job.state
            self._finish(job, "failed", f"not {'retried' if job.attempts else 'started'} within its ttl_seconds")
            self._record_job_event(job, "job.failed", previous, "system", job.reason)
        while self.expired_stops:  # they count as ending after the overdue jobs
            self.note_end(self.expired_stops.pop())
        while self.ended:
            self.ended.sort()
            _, parent_id, status = self.ended.pop(0)
            dependents = [job for job in self.jobs.values() if parent_id in job.blocked_by]
            for job in sorted(dependents, key=lambda job: job.queued_by):
                self.coverage[f"parent {status}"] += job.state == "queued"
                if status == "completed" or parent_id not in job.after:
                    self.coverage["failure of a parent accepted"] += status != "completed"
                    job.blocked_by.remove(parent_id)
                    job.blocked_by = job.blocked_by or self._find_unended_parents(job)
                    if job.state == "queued" and not job.blocked_by and job.timer <= self.now:
                        self.make_ready(job)
                elif job.state == "queued":
                    parent = self.jobs.get(parent_id)
                    self.coverage["failure passed down a chain"] += bool(parent and parent.blocked_by)
                    self._fail_dependent(job, parent_id, status)

    def _fail_dependent(self, job: Job, parent_id: str, status: str) -> None:
        self._finish(job, "failed", f"dependency {parent_id} {ENDINGS[status]}")
        self._record_job_event(job, "job.failed", "queued", "system", job.reason)

    def job_claim(self, fields: Fields) -> Fields:
        """Take the job that the queue chose if that is legal. Otherwise take a legal one, so that results differ."""
        kind, chosen = fields.get("kind") or "", self.jobs.get(self.new_id)
        job = self.choose_job(kind, chosen, fields.get("batch", []), fields.get("batch_size", 1))
        if job is None:
            return {"claimed": False}
        if job.state == "claimed":
            self.record_event("job.reclaimed", job.job_id, job.project, self.client_id, reason=job.owner)
        previous = job.state
        job.state, job.owner, job.holder = "claimed", self.client_id, self.options["holder"]
        job.attempts += 1
        job.attempt_log.append((job.attempts, job.owner))
        job.fence = max(job.fence + 1, self.now)
        job.timer = job.lease_until = self.now + fields.get("lease_seconds", 300) * 1000
        job.progress = None
        if job.kind in self.rates:
            self.rated_claims.append((job, job.fence, self.now))
        self.coverage["dependent claimed"] += bool(job.after)
        self._record_job_event(job, "job.claimed", previous)
        counted = job.attempts - job.refunded
        result = {"job_id": job.job_id, "kind": job.kind, "payload": job.payload, "attempts": counted}
        return {"claimed": True, **result, "lease_until": format_time(job.lease_until)}

    def job_renew(self, fields: Fields) -> Fields:
        job = self._get_leased_job(fields)
        job.timer = job.lease_until = self.now + fields["lease_seconds"] * 1000
        return {"job_id": job.job_id, "lease_until": format_time(job.lease_until)}

    def job_progress(self, fields: Fields) -> None:
        self._get_leased_job(fields).progress = fields["fraction"]

    def job_cancel(self, fields: Fields) -> None:
        require(self.principal.conductor, "denied")
        job = self._get_visible_job(fields)
        require(job.project in self.principal.grants, "denied")
        self.coverage[f"cancel of a {job.status} job"] += 1
        self.cancel(job.job_id, fields["reason"], self.client_id)

    def job_get(self, fields: Fields) -> Fields:
        job = self._get_visible_job(fields)
        output = {"result": job.result, "errors": job.errors, "progress": job.progress if job.is_running() else None}
        self.coverage.update(f"{name} read" for name in output if output[name])
        return {"status": job.status, "reason": job.reason, **output}

    def job_defer(self, fields: Fields) -> Fields:
        job = self._get_leased_job(fields)
        if 0 < job.start_by <= self.now + fields.get("delay", 0):
            verb = "retried" if fields.get("delay") or job.attempts > 1 else "started"
            return self._record_outcome(job, "failed", {"reason": f"not {verb} within its ttl_seconds"})
        job.attempts -= 1
        job.attempt_log.pop()
        if "group" in fields and (fields["group"], fields.get("group_limit", 1)) != (job.group, job.group_limit):
            self.rated_claims = [claim for claim in self.rated_claims if claim[:2] != (job, job.fence)]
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
        if job.is_terminal():
            require(job.state == outcome and (is_owner or is_conductor) and same_fence, "job_already_terminal")
            if outcome == "failed" and (self.fence is not None or is_owner):
                self._end_stopping(job)
            return {"job_id": job.job_id, "state": outcome, "idempotent": True}
        require(job.state == "claimed", "job_not_claimed")
        require(same_fence, "lease_expired")
        require(is_conductor or is_owner, "job_not_claimed")
        require(is_conductor or job.is_running(), "lease_expired")
        return self._record_outcome(job, outcome, fields)

    def _end_stopping(self, job: Job) -> None:
        """End a cancelled job and free its group's slot: its handler has reported a failure, and so has stopped."""
        if job.stops_at:
            self.coverage["stop reported"] += 1
            self.end_stop(job)
            self.note_end(job)
        if self.stopping.pop((job.job_id, job.fence), None):
            self.last_change[job.project] = self.tick + 1

    def _record_outcome(self, job: Job, outcome: str, fields: Fields) -> Fields:
        self._finish(job, outcome, fields.get("reason", ""))
        self._delay_group(job, fields)
        self._store_error(job, fields)
        job.result_ref, job.result = fields.get("result_ref", ""), fields.get("result", "")
        self._record_job_event(job, f"job.{outcome}", "claimed", reason=job.reason)
        return {"job_id": job.job_id, "state": outcome}

    def job_release(self, fields: Fields) -> Fields:
        job = self._get_visible_job(fields)
        require(job.state == "claimed", "job_not_claimed")
        require(self.fence in (None, job.fence), "lease_expired")
        require(job.owner == self.client_id or self.principal.conductor, "job_not_claimed")
        if "error" in fields and job.attempts < job.max_attempts > 5 and job.is_running():
            self.coverage["error refunded"] += 1
            job.refunded += 1
        if "error" in fields and not job.has_attempts_left():
            self.coverage["error on the last attempt"] += 1
            return self._record_outcome(job, "failed", fields)
        if "error" in fields and 0 < job.start_by <= self.now + fields.get("delay", 0):
            return self._record_outcome(job, "failed", fields | {"reason": "not retried within its ttl_seconds"})
        self._enqueue(job, fields)
        job.was_released = True
        self._store_error(job, fields)
        self._record_job_event(job, "job.released", "claimed", reason=fields.get("reason", ""))
        return {"job_id": job.job_id, "state": "queued"}

    def _store_error(self, job: Job, fields: Fields) -> None:
        if "error" in fields:
            job.errors = [*job.errors, (job.attempts, fields["error"])][-KEPT_ERRORS:]

    def _enqueue(self, job: Job, fields: Fields) -> None:
        job.state, job.lease_until, job.owner, job.holder, job.reason = "queued", 0, "", "", ""
        group, group_limit = job.group, job.group_limit
        if "group" in fields:
            job.group, job.group_limit = fields["group"], fields.get("group_limit", 1)
        job.timer = fields.get("run_at", self.now + fields.get("delay", 0))
        job.queued_by = len(self.events)
        job.was_released = False
        if job.blocked_by:  # its time is only compared with the clock once its parents have completed
            job.timer = job.timer if fields.keys() & {"delay", "run_at"} else 0
        elif job.timer <= self.now or not job.has_attempts_left():
            self.make_ready(job)
            job.regrouped = job.fence > 0 and (job.group != group or job.group_limit < group_limit)
        self._delay_group(job, fields)

    def _delay_group(self, job: Job, fields: Fields) -> None:
        if job.group and "group_delay_seconds" in fields:
            name, ends_at = (job.project, job.group), self.now + fields["group_delay_seconds"] * 1000
            self.group_delays[name] = max(ends_at, self.group_delays.get(name, 0))

    def _finish(self, job: Job, state: str, reason: str) -> None:
        job.first_run_at = 0
        if not job.fence and job.timer > self.now:
            job.first_run_at = job.timer
        job.state, job.lease_until, job.timer, job.reason = state, 0, 0, reason
        job.finished_by = len(self.events)
        for parent_id in job.parents:
            if parent_id in self.jobs and not self.has_readers(parent_id):
                self.coverage["held parent released"] += self.jobs[parent_id].is_held
                self.jobs[parent_id].is_held = False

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
        self.note_end(job)
        self.note_group_rivals()

    def retry(self, job_id: str) -> Fields:
        job = self._get_job(job_id)
        result: Fields = {"job_id": job_id, "state": "queued"}
        if job.state != "failed" and not job.is_exhausted():
            require(job.is_revived, "job_not_retryable")
            job.is_revived, job.start_by = False, 0
            return result
        if obstacle := self._find_obstacle(job):
            raise Rejected(obstacle)
        job.start_by = 0
        self._requeue(job, "operator")
        if statuses := self._revive_dependents(job):
            held_back = {dependent: status for dependent, status in statuses.items() if status}
            result |= {"dependents_retried": len(statuses) - len(held_back), "dependents_held_back": held_back}
        return result

    def _find_obstacle(self, job: Job) -> str:
        """Return why a job cannot be requeued, or ''."""
        needed = [self.jobs.get(parent_id) for parent_id in job.blocked_by if parent_id in job.after]
        if any(parent is None or parent.has_settled() for parent in needed):
            self.coverage["requeue finds a failed parent"] += 1
            return "parent_failed"
        if self._find_key_holder(job):
            self.coverage["requeue finds its key taken"] += 1
            return "unique_key_in_use"
        return ""

    def _revive_dependents(self, root: Job) -> dict[str, str]:
        """Requeue the jobs that failed only because of a parent, level by level. Return what held each one back."""
        statuses = {}
        parents = [root.job_id]
        for parent_id in parents:
            failed = [job for job in self.jobs.values() if job.reason.startswith("dependency ")]
            dependents = [job for job in failed if parent_id in job.blocked_by and parent_id in job.after]
            for job in sorted(dependents, key=lambda job: job.finished_by):
                statuses[job.job_id] = "ttl_expired" if 0 < job.start_by <= self.now else self._find_obstacle(job)
                if not statuses[job.job_id]:
                    self.coverage["dependent revived"] += 1
                    self._requeue(job, "system")
                    job.is_revived = True
                    parents.append(job.job_id)
        return statuses

    def _requeue(self, job: Job, actor: str) -> None:
        job.is_held = job.is_revived = False
        job.blocked_by = [parent_id for parent_id in job.blocked_by if parent_id in job.after]
        job.blocked_by += self._find_unended_parents(job)
        self.coverage["requeue blocks a dependent again"] += bool(job.blocked_by)
        previous, job.attempts, job.refunded, job.result_ref = job.state, 0, 0, ""
        schedule = {"run_at": job.first_run_at} if job.first_run_at > self.now else {}
        if job.stops_at:
            self.coverage["retry waits for a stop"] += 1
            schedule = {"run_at": job.stops_at}
        job.first_run_at = 0
        self._enqueue(job, schedule)
        self._record_job_event(job, "job.requeued", previous, actor)

    def cancel(self, job_id: str, reason: str, actor: str = "operator") -> None:
        job = self._get_job(job_id)
        require(not job.is_terminal(), "job_already_terminal")
        previous = job.state
        if job.is_running():
            job.stops_at = job.lease_until
        if job.group and job.is_running():
            self.stopping[job.job_id, job.fence] = (job, job.lease_until)
        self._finish(job, "failed", reason)
        self._record_job_event(job, "job.failed", previous, actor, reason)
        self.events[-1]["cancelled"] = True

    def limit_kind(self, kind: str, limit: int | None) -> bool:
        previous = self.limits.get(kind)
        if limit is None:
            self.limits.pop(kind, None)
        else:
            self.limits[kind] = limit
        if previous and not limit:
            self.note_limit_removed(kind)
        self.note_group_rivals()
        return previous != limit and self.record_event(
            "kind.limited", kind, **{"from": str(previous or ""), "to": str(limit or "")}
        )

    def rate_limit_kind(self, kind: str, count: int | None) -> bool:
        previous = self.rates.pop(kind, None)
        if count is None:
            self.rated_claims = [claim for claim in self.rated_claims if claim[0].kind != kind]
        else:
            self.rates[kind] = count
        if previous and not count:
            self.note_limit_removed(kind)
        self.note_group_rivals()
        return previous != count and self.record_event("kind.rate_limited", kind)

    def _get_job(self, job_id: str) -> Job:
        require(job_id in self.jobs, "job_not_found")
        return self.jobs[job_id]
