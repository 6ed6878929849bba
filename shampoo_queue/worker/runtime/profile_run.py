"""The part of a worker's run that belongs to one profile: its state machine, calls, schedules and heartbeats.

Each profile has its own threads for these, so a node that does not reply delays no other profile.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.client.periodic import Scheduler
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import ConfigurationError, Denied, ShampooError
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHooks
from shampoo_queue.operations.jobs.waiting import new_waiter
from shampoo_queue.operations.jobs.workers import remove_worker, send_heartbeat
from shampoo_queue.util.clock import now
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.lease_handle import WorkerLeaseHandle
from shampoo_queue.worker.runtime.helper_threads import PeriodicThread
from shampoo_queue.worker.runtime.queue_calls import Post, QueueCalls
from shampoo_queue.worker.runtime.stacks import format_stack
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.machine import Settings, WorkerStateMachine
from shampoo_queue.worker.state.shared import SharedSlots
from shampoo_queue.worker.state.shutdown import Phase
from shampoo_queue.worker.telemetry import lifecycle_log, log_start, quote

HEARTBEAT_SECONDS = 10.0
GRANT_CHECK_SECONDS = 25.0  # so with every third heartbeat


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The settings of one run; see `Worker.run`."""

    concurrency: int | None
    grace_seconds: float
    schedules: Iterable[dict[str, Any]]
    projects: tuple[str, ...] | None = None
    principal: str | None = None
    holder: str | None = None
    burst: bool = False
    claim_ahead: bool = True
    enqueue_hooks: EnqueueHooks | None = None
    overrides_projects: bool = False  # whether `projects` was given for this run
    overrides_concurrency: bool = False  # whether `concurrency` was given for this run

    def __post_init__(self) -> None:
        if self.concurrency is not None and self.concurrency < 1:
            raise ConfigurationError("concurrency must be at least 1")
        if not self.grace_seconds >= 0:  # also rejects NaN
            raise ConfigurationError("grace_seconds must be at least 0")


class ProfileRun:
    """One profile of a run.

    Args:
        label: See `Settings.profile`.
    """

    def __init__(self, shampoo: Shampoo, label: str, options: RunOptions, shared: SharedSlots, post: Post) -> None:
        self._shampoo = shampoo
        self._burst = options.burst
        self._client = shampoo.client(... if options.principal is None else options.principal, holder=options.holder)
        self._client.caller.enqueue_hooks = options.enqueue_hooks or shampoo.enqueue_hooks  # for `Job.client`
        # A resent call, including its retries, must arrive while Redis still has the request ID.
        resend_seconds = limit("replay_library") / 1000 - shampoo.retry_seconds - 1
        settings = Settings(options.grace_seconds, options.burst, resend_seconds, label, options.claim_ahead)
        self.machine = WorkerStateMachine(shared, settings, new_waiter(), format_stack, now())
        declared = [{"project": shampoo.project} | schedule for schedule in options.schedules]
        self.scheduler = Scheduler(self._client.caller, shampoo.profile, declared)
        self._execute_schedules = partial(self._client.execute, projects=[each["project"] for each in declared])
        self._are_schedules_stored = False
        if not shampoo.remote:
            shampoo.default_principal.expect([*(options.projects or ()), *(each["project"] for each in declared)])
            if declared:
                shampoo.default_principal.has_schedules = True
        self.calls = QueueCalls(self._client, self.machine, label, post, before_claim=self._store_schedules)
        self.heartbeat = PeriodicThread("heartbeat", HEARTBEAT_SECONDS, self._tick, self._end_heartbeats)
        self._on_lost = partial(post, self.machine.jobs.lost)
        self._grants: set[str] | None = None  # at the latest check
        self._check_grants_at = now() + GRANT_CHECK_SECONDS

    def start(self) -> None:
        """Start the threads."""
        self.calls.start(self._announce)
        self.heartbeat.start()

    def create_job(self, lease: Lease) -> Job:
        """Return the job that a handler receives."""
        return Job.from_claim(lease.claim, self._shampoo.profile, WorkerLeaseHandle(lease, self._client, self._on_lost))

    def is_responsive(self) -> bool:
        """Return `Stats.responsive` for this profile."""
        has_stopped = self.machine.shutdown.phase is Phase.STOPPED  # others may still be in their grace period
        return has_stopped or self.calls.outage.active or now() < self.machine.polling.overdue_at

    def _announce(self) -> None:
        slots = self.machine.slots
        log_start(self._shampoo, self._client, slots.handlers, slots.projects, slots.total)
        self._check_grants()

    def _tick(self) -> None:
        self._send_heartbeat()
        if now() >= self._check_grants_at:
            self._check_grants()

    def _check_grants(self) -> None:
        """Warn once of each missing grant. Claims do not reveal one: they find nothing, as on an empty queue."""
        self._check_grants_at = now() + GRANT_CHECK_SECONDS
        try:
            grants = set(self._client.grants())
        except ShampooError:  # left to claims to report
            return
        principal = self._client.principal
        projects = self.machine.slots.projects
        if self._grants is None and not (grants or projects):
            remedy = self._suggest(["principal", "grant"], [principal, self._shampoo.project])
            lifecycle_log.warning("principal %s has no grants and may not claim jobs; %s", quote(principal), remedy)
        for project in sorted(_find_lost_grants(projects, self._grants, grants)):
            message = "principal %s has no grant for project %s and may not claim its jobs; %s"
            remedy = self._suggest(["principal", "grant"], [principal, project])
            lifecycle_log.warning(message, quote(principal), quote(project), remedy)
        self._grants = grants

    def _suggest(self, subcommand: list[str], arguments: list[str]) -> str:
        if self._shampoo.remote:
            command = shlex.join(["shampoo", *subcommand, "--profile", self._shampoo.profile, *arguments])
            return f"with direct access to Redis, run: {command}"
        return f"to allow that, run: {self._shampoo.default_principal.format_command(subcommand, arguments)}"

    def _store_schedules(self) -> None:
        """Make the first pass before the first claim. Raises `Denied` if a schedule could not be stored."""
        if self._are_schedules_stored:
            return
        scheduler = self.scheduler
        if not scheduler.is_started:
            scheduler.poll(self._execute_schedules)
        if scheduler.denied:
            raise Denied(self._explain_denial(*scheduler.denied[0]))
        self._are_schedules_stored = scheduler.caught_up
        if not (scheduler.is_started or self._burst):  # a burst fires them only once, so that the run ends
            scheduler.start(self._execute_schedules)

    def _explain_denial(self, project: str, schedule: str) -> str:
        principal = self._client.principal
        remedy = self._suggest(["init"], ["--as", principal, "--project", project])
        return (
            f"this worker's code has the schedule {schedule!r}, but principal {principal!r} may not create jobs in "
            f"project {project!r}; {remedy}"
        )

    def _send_heartbeat(self) -> None:
        """Stay in the list of live workers. Errors are left to claims and renewals to report."""
        slots = self.machine.slots
        running = len(self.machine.jobs.list_running())
        worker_id = self.machine.polling.waiter
        with suppress(ShampooError):
            self._client.execute(
                send_heartbeat(
                    self._client.caller, worker_id, slots.handlers, slots.total, running, projects=slots.projects
                )
            )
            self.calls.outage.record_heartbeat()

    def _end_heartbeats(self) -> None:
        with suppress(ShampooError):
            self._client.execute(remove_worker(self._client.caller, self.machine.polling.waiter))


def _find_lost_grants(projects: Iterable[str] | None, previous: set[str] | None, current: set[str]) -> set[str]:
    """Return the grants that a worker newly lacks. ``previous`` is None at the first check.

    A worker that names no projects serves all that its grants cover, so it misses any grant that it had.
    """
    if "*" in current:
        return set()
    if projects is None:
        return (previous or set()) - current
    missing = set(projects) - current
    if previous is None or "*" in previous:
        return missing
    return missing & previous
