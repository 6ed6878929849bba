"""What the order of claims depends on: the jobs, their timers, the limits, and each project's place in line."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from tests.system.model.lanes import Lanes

RATE_PERIOD_MS = 2000


@dataclass
class Job:
    job_id: str
    kind: str
    project: str
    payload: str = ""
    priority: int = 0
    max_attempts: int = 5
    group: str = ""
    group_limit: int = 0
    unique_key: str = ""
    unique_until: str = ""
    lane_id: str = ""
    after: Sequence[str] = ()
    after_any: Sequence[str] = ()
    blocked_by: list[str] = field(default_factory=list)
    queued_by: int = 0  # the position of the event that last queued it
    finished_by: int = 0  # the position of the event that last finished it
    is_revived: bool = False  # whether a parent's retry requeued it, and it was not retried itself since
    is_held: bool = False  # whether it is kept only for its unfinished dependents
    state: str = "queued"
    owner: str = ""
    holder: str = ""
    attempts: int = 0
    refunded: int = 0  # the attempts that `job_claim` does not count
    attempt_log: list[tuple[int, str]] = field(default_factory=list)  # each attempt's number and owner
    fence: int = 0
    lease_until: int = 0
    result_ref: str = ""
    result: str = ""
    errors: list[tuple[int, str]] = field(default_factory=list)  # attempt and message
    progress: float | None = None
    reason: str = ""
    timer: int = 0  # when its delay or lease ends; 0 once that has happened, whatever the clock does later
    first_run_at: int = 0  # the timer that it had when it failed, if it was never claimed
    start_by: int = 0  # from when it fails instead of waiting for an attempt; 0 for never
    stops_at: int = 0  # if it was cancelled while it ran and has not stopped: when that lease ends
    has_dependents: bool = False
    was_released: bool = False  # whether a release was what last queued it
    ready_tick: int = 0
    ready_order: int = 0  # among the jobs of one batch
    regrouped: bool = False
    rivals: dict[str, int] = field(default_factory=dict)  # the kinds that its group may reserve a slot for, until when

    @property
    def rank(self) -> tuple[int, int, int]:
        """Within a project, lower ranks go first."""
        return -self.priority, self.ready_tick, self.ready_order

    @property
    def best_rank(self) -> tuple[int, int, int]:
        """A job that changed its group may go ahead of any other of its priority."""
        return (-self.priority, 0, 0) if self.regrouped else self.rank

    @property
    def parents(self) -> list[str]:
        return list(dict.fromkeys([*self.after, *self.after_any]))

    @property
    def due_at(self) -> int:
        return self.timer if self.state == "queued" else 0

    @property
    def status(self) -> str:
        if self.is_terminal() or self.is_running():
            return self.state
        if self.is_exhausted():
            return "exhausted"
        if self.state == "claimed":
            return "expired"
        if self.blocked_by:
            return "blocked"
        if not self.timer:
            return "queued"
        return "retrying" if self.was_released else "delayed"

    def may_be_behind(self, other: Job) -> bool:
        """Whether both are in one group, and the other job may be first."""
        same_group = self.group != "" and (self.project, self.group) == (other.project, other.group)
        return same_group and other.best_rank <= self.rank

    def wants_key(self) -> bool:
        return self.unique_key != "" and not (self.unique_until == "started" and self.fence)

    def is_terminal(self) -> bool:
        return self.state in ("completed", "failed")

    def has_ended(self) -> bool:
        return self.is_terminal() or self.is_exhausted()

    def has_settled(self) -> bool:
        """Whether it has ended for its dependents, which wait while it is stopping."""
        return self.has_ended() and not (self.stops_at and self.state == "failed")

    def is_running(self) -> bool:
        return self.state == "claimed" and self.timer > 0

    def has_attempts_left(self) -> bool:
        return self.attempts < self.max_attempts and self.attempts - self.refunded < 5

    def is_ready(self) -> bool:
        """Whether it is claimable, apart from concurrency and rate limits."""
        return not (self.is_terminal() or self.timer or self.blocked_by) and self.has_attempts_left()

    def is_exhausted(self) -> bool:
        return not self.is_terminal() and not self.timer and not self.has_attempts_left()


class ClaimOrder(Lanes):
    """Order is measured in ticks: one per call, and one per millisecond in which timers are due."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.jobs: dict[str, Job] = {}
        self.limits: dict[str, int] = {}
        self.group_delays: dict[tuple[str, str], int] = {}  # when they end, by project and group
        # By job ID and fence: the cancelled jobs that keep their group's slot, and until when.
        self.stopping: dict[tuple[str, int], tuple[Job, int]] = {}
        self.rates: dict[str, int] = {}  # claims per RATE_PERIOD_MS, by kind
        self.rated_claims: list[tuple[Job, int, int]] = []  # job, fence and time
        self.past_claims: set[tuple[str, int]] = set()  # job ID and fence of those that have left the window once
        self.ended: list[tuple[int, str, str]] = []  # event count, job ID and status, until dependents have settled
        self.coverage = Counter[str]()  # how often each rule applied
        self.expired_stops: list[Job] = []  # cancelled jobs whose lease has ended, until dependents have settled
        self.tick = 0
        self.rotation: dict[tuple[str, str], int] = {}  # when a (kind filter, project) last got work or was served
        self.maybe_moved: dict[tuple[str, str], int] = {}  # the same for turns that may have been another rotation's
        self.limit_removed: dict[str, int] = {}  # by kind
        self.last_change: dict[str, int] = {}  # by project

    def set_time(self, now: int) -> None:
        """Set the clock, and end the delays and leases that are over."""
        before = self.now
        self.now, previous = now, 0
        self.past_claims |= {(job.job_id, fence) for job, fence, at in self.rated_claims if at <= now - RATE_PERIOD_MS}
        due = [job for job in self.jobs.values() if 0 < job.timer <= now and not job.blocked_by]
        for job in sorted(due, key=lambda job: job.timer):
            if job.timer != previous:
                self.tick, previous = self.tick + 1, job.timer
            self.make_ready(job)
            self.note_end(job)
        for job in sorted(self.jobs.values(), key=lambda job: (job.stops_at, job.job_id)):
            if 0 < job.stops_at <= now:
                self.end_stop(job)
                self.expired_stops.append(job)
        for project, group in [name for name, ends_at in self.group_delays.items() if ends_at <= now]:
            del self.group_delays[project, group]
            self.last_change[project] = self.tick + 1
        for job, until in self.stopping.values():
            if before < until <= now:
                self.last_change[job.project] = self.tick + 1

    def end_stop(self, job: Job) -> None:
        """End a job that was cancelled while it ran."""
        job.stops_at = 0
        if job.state == "failed":
            job.is_held = job.is_held and self.has_readers(job.job_id)

    def note_end(self, job: Job) -> None:
        """If a job has ended, remember to settle its dependents."""
        if job.has_settled() and any(job.job_id in other.blocked_by for other in self.jobs.values()):
            self.ended.append((len(self.events), job.job_id, job.status))

    def find_overdue(self) -> list[Job]:
        """Return the jobs whose next attempt has not started in time, in the order in which they fail."""
        waiting = [job for job in self.jobs.values() if not (job.has_ended() or job.is_running())]
        overdue = [job for job in waiting if 0 < job.start_by <= self.now]
        return sorted(overdue, key=lambda job: (job.start_by, job.job_id))

    def note_missing(self, parent_id: str) -> None:
        """Remember to fail the jobs that wait for a deleted one."""
        self.ended.append((len(self.events), parent_id, "missing"))

    def has_readers(self, parent_id: str) -> bool:
        readers = [job for job in self.jobs.values() if parent_id in job.parents and not job.is_terminal()]
        return any(self.jobs[parent_id].state != "failed" or parent_id not in job.after for job in readers)

    def make_ready(self, job: Job) -> None:
        """Put a job at the back of its priority, and its project at the back of each rotation that it is not in."""
        job.timer, job.ready_tick, job.ready_order = 0, self.tick, len(self.events)
        job.regrouped, job.rivals = False, {}
        self.last_change[job.project] = self.tick
        for kind in ("", job.kind):
            if [other for other in self.find_ready(kind) if other.project == job.project] == [job]:
                self.rotation[kind, job.project] = self.tick

    def find_ready(self, kind: str) -> list[Job]:
        return [job for job in self.jobs.values() if kind in ("", job.kind) and job.is_ready()]

    def is_limited(self, kind: str) -> bool:
        return kind in self.limits or kind in self.rates

    def count_kind_slots(self, kind: str) -> tuple[float, float]:
        """Return how many claims a kind's limits allow, at least and at most. These differ after a clock step."""
        if not self.is_limited(kind):
            return inf, inf
        free = self.limits.get(kind, inf) - sum(job.kind == kind and job.is_running() for job in self.jobs.values())
        start, rate = self.now - RATE_PERIOD_MS, self.rates.get(kind, inf)
        recent = [(job.job_id, fence) for job, fence, at in self.rated_claims if job.kind == kind and at > start]
        return min(free, rate - len(recent)), min(free, rate - len(set(recent) - self.past_claims))

    def count_group_slots(self, job: Job) -> float:
        """Return how many slots of its group are free, by the job's own `group_limit`."""
        if not job.group:
            return inf
        if (job.project, job.group) in self.group_delays:
            return 0
        users = [other for other in self.jobs.values() if other.is_running()]
        users += [other for other, until in self.stopping.values() if until > self.now]
        return job.group_limit - sum((other.project, other.group) == (job.project, job.group) for other in users)

    def apply_limits(self, ready: list[Job], reserved_ids: set[str]) -> tuple[list[Job], list[Job]]:
        """Return the jobs that may be claimed, and those of them that must not be passed over.

        They differ because a slot may be reserved for another job, as for `reserved_ids`, and because a group stays in
        order: a job may have to wait behind one with a lower `group_limit`.
        """
        slots = {kind: self.count_kind_slots(kind) for kind in {job.kind for job in ready}}
        blocked = [job for job in ready if self.count_group_slots(job) <= 0]
        unblocked = [job for job in ready if job not in blocked]
        throttled = [job for job in unblocked if slots[job.kind][1] <= 0 and job.kind not in self.limits]
        self.coverage["rate limit holds a job"] += bool(throttled)
        self.coverage["rate limit holds a dependent"] += any(job.after for job in throttled)
        allowed = [job for job in unblocked if slots[job.kind][1] > 0]
        reserved = [job for job in ready if job.job_id in reserved_ids]
        required = [
            job
            for job in allowed
            if slots[job.kind][0] > 0
            and job not in reserved
            and not any(job.may_be_behind(other) for other in blocked)
            and not any(job.may_be_behind(other) for other in reserved if other.kind == job.kind)
        ]
        return allowed, required

    def find_latest_position(self, rotation: str, project: str) -> int:
        """Return the last tick at which a project may have gone to the back of a rotation.

        A project may leave a rotation while all its jobs wait for groups, and rejoin when one of its jobs changes.
        It may also leave the rotation for any kind while all its jobs are of limited kinds.
        """
        ungrouped = [job for job in self.find_ready(rotation) if job.project == project and not job.group]
        ticks = [job.ready_tick for job in ungrouped]
        if not rotation:
            unlimited = [job for job in ungrouped if not self.is_limited(job.kind)]
            ticks = [max(job.ready_tick, self.limit_removed.get(job.kind, 0)) for job in unlimited]
        joined = min(ticks, default=self.last_change[project])
        return max(joined, self.rotation[rotation, project], self.maybe_moved.get((rotation, project), 0))

    def find_projects_maybe_ahead(self, kind: str, project: str) -> set[str]:
        others = {job.project for job in self.find_ready(kind)} - {project}
        position = self.find_latest_position(kind, project)
        return {other for other in others if self.rotation[kind, other] <= position}

    def find_projects_surely_ahead(self, kind: str, project: str) -> set[str]:
        others = {job.project for job in self.find_ready(kind) if not job.group}
        return {other for other in others if self.find_latest_position(kind, other) < self.rotation[kind, project]}

    def note_limit_removed(self, kind: str) -> None:
        self.limit_removed[kind] = self.tick
        for job in self.find_ready(kind):
            self.last_change[job.project] = self.tick
