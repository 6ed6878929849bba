"""The model of retention: which jobs a step deletes."""

from tests.system.model.order import Job
from tests.system.model.schedules import Schedules

EVENTS_PER_STEP = 100


def _is_kept_longer(job: Job) -> bool:
    """Whether a job has run, or is a step of a lane."""
    return bool(job.attempt_log or (job.lane_id and job.unique_key))


class Retention(Schedules):
    """Only the limits on the number of jobs are modeled."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.settings: dict[str, int] = {}
        self.deleted: list[str] = []

    def change_setting(self, name: str, value: int) -> bool:
        if self.settings.get(name) == value:
            return False
        self.settings[name] = value
        self.events.append({"event": "profile.set", "reason": name, "to": str(value), "at": self.now})
        return True

    def prune(self) -> int:
        """Run a step, and return how many jobs it deleted."""
        deleted_before = len(self.deleted)
        for state, setting in (("failed", "keep_failed"), ("completed", "keep_jobs")):
            for job in self._find_excess(state, self.settings[setting]):
                if self.has_readers(job.job_id) or (job.stops_at and job.has_dependents and state == "failed"):
                    self.coverage[f"{state} parent held"] += 1
                    job.is_held = True
                else:
                    self._delete(job)
        return len(self.deleted) - deleted_before

    def _find_excess(self, state: str, limit: int) -> list[Job]:
        jobs = [job for job in self.jobs.values() if job.state == state and not job.is_held]
        jobs.sort(key=lambda job: job.finished_by, reverse=True)
        reserved = [job.job_id for job in jobs if not _is_kept_longer(job)][: limit // 10]
        jobs.sort(key=lambda job: (job.job_id in reserved, _is_kept_longer(job)), reverse=True)
        return jobs[limit:]

    def _delete(self, job: Job) -> None:
        self.coverage[f"{job.state} job deleted"] += 1
        del self.jobs[job.job_id]
        self.deleted.append(job.job_id)
        if job.state == "failed":
            self.note_missing(job.job_id)
