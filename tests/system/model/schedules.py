"""The model of cron schedules, for expressions that tick every few seconds."""

from dataclasses import dataclass

from tests.system.model.jobs import Jobs
from tests.system.model.order import Job
from tests.system.model.registry import Fields, require


@dataclass
class Schedule:
    owner: str
    fields: Fields  # its name, its period in seconds, and the arguments of its jobs
    next_at: int
    last_at: int = 0


class Schedules(Jobs):
    """Each project's schedule names are separate."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.schedules: dict[tuple[str, str], Schedule] = {}

    def add_schedule(self, fields: Fields) -> bool:
        require(self._may_create(self.client_id, fields["project"]), "denied")
        key, new = (fields["project"], fields["name"]), Schedule(self.client_id, fields, self._next_tick(fields))
        old, self.schedules[key] = self.schedules.get(key), new
        if old:
            new.last_at = old.last_at
            if old.fields["period"] == fields["period"]:
                new.next_at = old.next_at if new.next_at <= old.last_at else min(old.next_at, new.next_at)
            if (old.owner, old.fields) == (new.owner, fields):
                return False
        return self._record_change("profile.scheduled", fields)

    def remove_schedule(self, fields: Fields) -> bool:
        require(self._may_create(self.client_id, fields["project"]), "denied")
        removed = self.schedules.pop((fields["project"], fields["name"]), None)
        return removed is not None and self._record_change("profile.unscheduled", fields)

    def fire_schedules(self, fields: Fields) -> list[str]:
        """Return the new jobs. ``fired`` has the queue's job IDs by schedule, and ``order`` the order it chose."""
        fired, job_ids = fields["fired"], []
        due = [
            key for key, each in self.schedules.items() if each.next_at <= self.now and self.principal.covers(key[0])
        ]
        for project, name in sorted(due, key=[*fields["order"], *due].index):
            schedule = self.schedules[project, name]
            if not self._may_create(schedule.owner, project):
                self.coverage["tick without rights"] += 1
                continue
            self.client_id, self.principal = schedule.owner, self.principals[schedule.owner]
            self.new_id, self.options = fired.get((project, name), f"missing {project} {name}"), {}
            if schedule.next_at > schedule.last_at:  # a tick never fires again after the clock has stepped back
                arguments: Fields = schedule.fields | {"payload": name}
                if "ttl" in arguments:  # it counts from the newest tick
                    arguments["ttl"] -= self.now % (schedule.fields["period"] * 1000)
                result = self.job_create(arguments)
                duplicate = "duplicate" in result
                self._end_backoff(self.jobs[result["job_id"]])
                job_ids += [] if duplicate else [self.new_id]
                self.coverage["tick finds its key taken" if duplicate else "tick"] += 1
                self.coverage["missed ticks"] += self.now >= schedule.next_at + schedule.fields["period"] * 1000
            schedule.next_at, schedule.last_at = self._next_tick(schedule.fields), self.now
        return job_ids

    def _end_backoff(self, job: Job) -> None:
        if job.status == "retrying":
            self.coverage["tick ends a backoff"] += 1
            self._enqueue(job, {})
            self._record_job_event(job, "job.expedited", "queued")

    def _next_tick(self, fields: Fields) -> int:
        period_ms: int = fields["period"] * 1000
        return (self.now // period_ms + 1) * period_ms

    def _may_create(self, client_id: str, project: str) -> bool:
        principal = self.principals[client_id]
        return principal.live and principal.conductor and project in principal.grants

    def _record_change(self, event: str, fields: Fields) -> bool:
        self.events.append({"event": event, "project": fields["project"], "actor": self.client_id, "at": self.now})
        return True
