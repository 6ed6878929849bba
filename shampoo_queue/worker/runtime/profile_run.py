"""The part of a worker's run that belongs to one profile: its state machine, calls, schedules and heartbeats.

Each profile has its own threads for these, so a node that does not reply delays no other profile.
"""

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
from shampoo_queue.worker.handles.worker import WorkerLeaseHandle
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.runtime.helper_threads import PeriodicThread
from shampoo_queue.worker.runtime.project_scope import ProjectScope, is_several
from shampoo_queue.worker.runtime.queue_calls import Post, QueueCalls
from shampoo_queue.worker.runtime.stacks import format_stack
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.machine import Settings, WorkerStateMachine
from shampoo_queue.worker.state.shared import SharedSlots
from shampoo_queue.worker.state.shutdown import Phase
from shampoo_queue.worker.telemetry import lifecycle_log, log_start, quote

HEARTBEAT_SECONDS = 10.0
# The minimum time between checks of the principal's grants. Checks run after a heartbeat, so in effect every 30 s.
GRANT_CHECK_SECONDS = 25.0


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
    overrides_projects: bool = False  # whether `projects` is an argument of this run, not the worker's default
    is_unnamed_app: bool = False  # whether this runs an `App` that names no project; see `ProjectScope`
    overrides_concurrency: bool = False  # whether `concurrency` is an argument of this run, not the worker's default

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
        # Jobs that a handler creates through `Job.client` must go through the enqueue hooks too.
        self._client.caller.enqueue_hooks = options.enqueue_hooks or shampoo.enqueue_hooks
        # Stop resending an unanswered call before Redis forgets its request ID, or the call could be applied twice.
        # Subtract `retry_seconds`, because the client may keep retrying the last resend for that long.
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
        self._scope = ProjectScope(self._client, options.projects, options.is_unnamed_app, shampoo.project)
        self._is_shared = is_several(options.projects)
        self.calls = QueueCalls(self._client, self.machine, self._scope, label, post, self._store_schedules)
        self.heartbeat = PeriodicThread("heartbeat", HEARTBEAT_SECONDS, self._tick, self._end_heartbeats)
        self._on_lost = partial(post, self.machine.jobs.lost)
        self._grants: set[str] | None = None  # the principal's grants at the latest check
        self._check_grants_at = now() + GRANT_CHECK_SECONDS

    def start(self) -> None:
        """Start the threads."""
        self.calls.start(self._announce)
        self.heartbeat.start()

    def create_job(self, lease: Lease) -> Job:
        """Return the job that a handler receives."""
        lease_handle = WorkerLeaseHandle(lease, self._client, self._on_lost, self.machine.shutdown)
        return Job.from_claim(lease.claim, self._shampoo.profile, lease_handle, self._is_shared, self._shampoo.url)

    def is_responsive(self) -> bool:
        """Return `Stats.responsive` for this profile."""
        # A stopped profile counts as responsive, because the worker lives on while other profiles finish their jobs.
        has_stopped = self.machine.shutdown.phase is Phase.STOPPED
        return has_stopped or self.calls.outage.active or now() < self.machine.polling.overdue_at

    def _announce(self) -> None:
        slots = self.machine.slots
        with suppress(ShampooError):  # the first claim tries again, and reports the error
            self._scope.resolve()
        log_start(self._shampoo, self._client, slots.handlers, self._scope.projects, slots.total)
        self._check_grants()

    def _tick(self) -> None:
        self._send_heartbeat()
        if now() >= self._check_grants_at:
            self._check_grants()

    def _check_grants(self) -> None:
        """Warn once of each missing grant. A claim without a grant gets no error: it just finds no jobs."""
        self._check_grants_at = now() + GRANT_CHECK_SECONDS
        try:
            grants = self._scope.read_grants()
        except ShampooError:  # if the problem lasts, a claim will run into it and report it
            return
        principal = self._client.principal
        projects = self.machine.slots.projects
        if projects is None and not self._scope.knows_all_grants:
            self._grants = grants  # a grant that is missing from a partial list may not be lost
        if self._grants is None and not (grants or projects):
            remedy = self._suggest(["principal", "grant"], [principal, self._shampoo.project])
            lifecycle_log.warning("principal %s has no grants and may not claim jobs; %s", quote(principal), remedy)
        for project in sorted(_find_lost_grants(projects, self._grants, grants)):
            message = "principal %s has no grant for project %s and may not claim its jobs; %s"
            remedy = self._suggest(["principal", "grant"], [principal, project])
            lifecycle_log.warning(message, quote(principal), quote(project), remedy)
        self._grants = grants
        self._scope.warn_of_skipped_jobs(self.machine.slots.handlers)

    def _suggest(self, subcommand: list[str], arguments: list[str]) -> str:
        if self._shampoo.remote:
            command = shlex.join(["shampoo", *subcommand, "--profile", self._shampoo.profile, *arguments])
            return f"with direct access to Redis, run: {command}"
        return f"to allow that, run: {self._shampoo.default_principal.format_command(subcommand, arguments)}"

    def _store_schedules(self) -> None:
        """Store the worker's schedules before its first claim, and start the scheduler.

        Raises `Denied` if the principal may not create a schedule's jobs.
        """
        if self._are_schedules_stored:
            return
        scheduler = self.scheduler
        if not scheduler.is_started:
            scheduler.poll(self._execute_schedules)
        if scheduler.denied:
            raise Denied(self._explain_denial(*scheduler.denied[0]))
        self._are_schedules_stored = scheduler.caught_up
        # A burst run starts no scheduler thread. If schedules kept creating jobs, the run might never end.
        if not (scheduler.is_started or self._burst):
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
            projects = self._scope.resolve()
            self._client.execute(
                send_heartbeat(self._client.caller, worker_id, slots.handlers, slots.total, running, projects=projects)
            )
            self.calls.outage.record_heartbeat()

    def _end_heartbeats(self) -> None:
        with suppress(ShampooError):
            self._client.execute(remove_worker(self._client.caller, self.machine.polling.waiter))
        if self._burst:  # its own jobs may have enqueued some since the last check
            self._scope.warn_of_skipped_jobs(self.machine.slots.handlers)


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
