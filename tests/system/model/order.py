"""The model of claim order: which jobs a claim may return. Where the contract promises no order, there are several."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil, inf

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
    lane_id: str = ""
    after: Sequence[str] = ()
    after_any: Sequence[str] = ()
    blocked_by: list[str] = field(default_factory=list)
    queued_by: int = 0  # the position of the event that last queued it
    finished_by: int = 0  # the position of the event that last finished it
    is_held: bool = False  # whether it is kept only for its unfinished dependents
    state: str = "queued"
    owner: str = ""
    holder: str = ""
    attempts: int = 0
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
    start_by: int = 0  # when it fails unless it has used an attempt; 0 for never
    was_released: bool = False  # whether a release was what last queued it
    ready_tick: int = 0
    ready_order: int = 0  # among the jobs of one batch
    regrouped: bool = False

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

    def is_terminal(self) -> bool:
        return self.state in ("completed", "failed")

    def has_ended(self) -> bool:
        return self.is_terminal() or self.is_exhausted()

    def is_running(self) -> bool:
        return self.state == "claimed" and self.timer > 0

    def is_ready(self) -> bool:
        """Whether it is claimable, apart from concurrency and rate limits."""
        return not (self.is_terminal() or self.timer or self.blocked_by) and self.attempts < self.max_attempts

    def is_exhausted(self) -> bool:
        return not self.is_terminal() and not self.timer and self.attempts >= self.max_attempts


class ClaimOrder(Lanes):
    """Order is measured in ticks: one per call, and one per millisecond in which timers are due."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.jobs: dict[str, Job] = {}
        self.limits: dict[str, int] = {}
        self.group_delays: dict[tuple[str, str], int] = {}  # when they end, by project and group
        self.stopping: list[tuple[Job, int]] = []  # cancelled jobs that keep their group's slot, and until when
        self.rates: dict[str, int] = {}  # claims per RATE_PERIOD_MS, by kind
        self.rated_claims: list[tuple[Job, int, int]] = []  # job, fence and time
        self.past_claims: set[tuple[str, int]] = set()  # job ID and fence of those that have left the window once
        self.ended: list[tuple[int, str, str]] = []  # event count, job ID and status, until dependents have settled
        self.coverage = Counter[str]()  # how often each rule applied
        self.tick = 0
        self.rotation: dict[tuple[str, str], int] = {}  # when a (kind filter, project) last got work or was served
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
        for project, group in [name for name, ends_at in self.group_delays.items() if ends_at <= now]:
            del self.group_delays[project, group]
            self.last_change[project] = self.tick + 1
        for job, until in self.stopping:
            if before < until <= now:
                self.last_change[job.project] = self.tick + 1

    def note_end(self, job: Job) -> None:
        """If a job has ended, remember to settle its dependents."""
        if job.has_ended() and any(job.job_id in other.blocked_by for other in self.jobs.values()):
            self.ended.append((len(self.events), job.job_id, job.status))

    def find_overdue(self) -> list[Job]:
        """Return the jobs that have not started in time, in the order in which they fail."""
        unstarted = [job for job in self.jobs.values() if job.state == "queued" and not job.attempts]
        overdue = [job for job in unstarted if 0 < job.start_by <= self.now]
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
        job.regrouped = False
        self.last_change[job.project] = self.tick
        for kind in ("", job.kind):
            if [other for other in self._find_ready(kind) if other.project == job.project] == [job]:
                self.rotation[kind, job.project] = self.tick

    def find_legal_claims(self, kind: str, batch: list[Job], batch_size: int) -> list[Job | None]:
        """Return what the caller may get next, after the jobs already in its `batch`. None is an empty claim."""
        ready = [job for job in self._find_ready(kind) if self.principal.covers(job.project)]
        allowed, required = self._apply_limits(ready)
        first_rank = {job.project: job.rank for job in sorted(required, key=lambda job: job.rank, reverse=True)}
        front = min((self._latest_position(kind, project, ready) for project in first_rank), default=inf)
        projects = {job.project for job in allowed if self.rotation[kind, job.project] <= front}
        if batch:  # a project's share may come in one piece
            share, last = ceil(batch_size / max(1, len(first_rank))), batch[-1].project
            if sum(job.project == last for job in batch[-share:]) < share:
                projects.add(last)
        legal = [
            job for job in allowed if job.project in projects and job.best_rank <= first_rank.get(job.project, job.rank)
        ]
        return [*legal] if required else [None, *legal]

    def _find_ready(self, kind: str) -> list[Job]:
        return [job for job in self.jobs.values() if kind in ("", job.kind) and job.is_ready()]

    def _apply_limits(self, ready: list[Job]) -> tuple[list[Job], list[Job]]:
        """Return the jobs that may be claimed, and those of them that must not be passed over.

        They differ because a group stays in order: a job may have to wait behind one with a lower `group_limit`.
        """
        running = [job for job in self.jobs.values() if job.is_running()]
        by_kind, by_group = Counter(job.kind for job in running), Counter((job.project, job.group) for job in running)
        by_group.update((job.project, job.group) for job, until in self.stopping if until > self.now)
        blocked = [job for job in ready if job.group and by_group[job.project, job.group] >= job.group_limit]
        blocked += [job for job in ready if (job.project, job.group) in self.group_delays]
        allowed = [job for job in ready if job not in blocked and by_kind[job.kind] < self.limits.get(job.kind, inf)]
        throttled, maybe_throttled = self._find_throttled_kinds()
        self.coverage["rate limit holds a job"] += any(job.kind in throttled for job in allowed)
        self.coverage["rate limit holds a dependent"] += any(job.kind in throttled and job.after for job in allowed)
        allowed = [job for job in allowed if job.kind not in throttled]

        def is_behind(job: Job, other: Job) -> bool:
            return (job.project, job.group) == (other.project, other.group) and other.best_rank <= job.rank

        required = [job for job in allowed if not any(is_behind(job, other) for other in blocked)]
        return allowed, [job for job in required if job.kind not in maybe_throttled]

    def _find_throttled_kinds(self) -> list[set[str]]:
        """Return the kinds that are at their rate, and those that may be because the clock has stepped back."""
        recent = [(job, fence) for job, fence, at in self.rated_claims if at > self.now - RATE_PERIOD_MS]
        certain = Counter(job.kind for job, fence in recent if (job.job_id, fence) not in self.past_claims)
        possible = Counter(job.kind for job, _ in recent)
        return [{kind for kind, count in self.rates.items() if used[kind] >= count} for used in (certain, possible)]

    def _latest_position(self, kind: str, project: str, ready: list[Job]) -> int:
        """A project whose jobs all wait for groups may leave the rotation, and rejoin when one of its jobs changes."""
        ungrouped = [job.ready_tick for job in ready if job.project == project and not job.group]
        return max(self.rotation[kind, project], min(ungrouped, default=self.last_change[project]))
