"""The methods of a principal's client, of `registry` and of `ops`. Each is documented at its operation."""

from collections.abc import Sequence
from typing import cast

from shampoo_queue.client.binding import Async, AsyncExecute, Blocking, Method, SyncExecute
from shampoo_queue.client.claim_tracking import track_claims, track_tool_claims
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations import batch_loading, batches, lanes, schedules, tools
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.jobs import bulk, claims, creation, logs, values, waiting
from shampoo_queue.operations.jobs.workers import list_workers
from shampoo_queue.operations.manage.controls import Controls, ProfileOperations
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.manage.settings import Settings
from shampoo_queue.operations.queries import records, triage
from shampoo_queue.operations.queries.history import event_before
from shampoo_queue.operations.queries.lanes import LaneDetails, list_lanes, read_lane
from shampoo_queue.operations.queries.scope import list_grants
from shampoo_queue.operations.reports import stats
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.storage.keys import build_key
from shampoo_queue.storage.steps import Command, Operation
from shampoo_queue.transport import scripts


class _ClientMethods[Execute]:
    def __init__(self, caller: Caller, execute: Execute) -> None:
        self.caller = self._identity = caller
        self._execute = execute

    @property
    def principal(self) -> str:
        """The principal that makes the calls."""
        return str(self.caller.client_id)

    @property
    def holder(self) -> str:
        """The name of this process in the history."""
        return self.caller.holder

    @property
    def project(self) -> str | None:
        """The project that `enqueue` and `create_many` use for a job with neither a project nor a lane."""
        return self.caller.project

    call = Method(tools.call_tool, wrap=track_tool_claims)
    resend = Method(tools.resend, wrap=track_claims)
    grants = Method(list_grants)

    # The nine core tools (see docs/reference/tools.md)
    job_create = Method(creation.job_create)
    job_claim = Method(claims.job_claim, wrap=track_claims)
    job_complete = Method(claims.job_complete, wrap=track_claims)
    job_release = Method(claims.job_release, wrap=track_claims)
    lane_create = Method(lanes.lane_create)
    lane_list = Method(lanes.lane_list)
    lane_set_state = Method(lanes.lane_set_state)
    lane_review = Method(lanes.lane_review)
    lane_merge = Method(lanes.lane_merge)

    # Jobs
    enqueue = Method(creation.enqueue)
    job = Method(records.get_job)
    job_log = Method(logs.job_log)
    wait = Method(waiting.wait)
    result = Method(waiting.result)
    cancel = Method(tools.cancel)
    send = Method(values.send)
    retry = Method(tools.retry)

    # Batches
    batch_create = Method(batches.create_batch)
    batch_load = Method(batch_loading.load_lines)
    batch_close = Method(batches.close_batch)
    batch_cancel = Method(batches.cancel_batch)
    batch_wait = Method(batches.wait_for_batch)
    batch = Method(batches.get_batch)
    batches = Method(batches.list_batches)

    # Lanes and quorums
    lane = Method(lanes.get_lane)
    lane_note = Method(lanes.lane_note)
    quorum_open = Method(tools.quorum_open)
    quorum_close = Method(tools.quorum_close)
    quorum_set_participant = Method(tools.quorum_set_participant)

    # Claims
    claim_wait = Method(waiting.claim_wait, wrap=track_claims)
    renew = Method(claims.renew)
    progress = Method(claims.progress)
    append_log = Method(logs.append_log)
    complete = Method(claims.complete, wrap=track_claims)
    fail = Method(claims.fail, wrap=track_claims)
    release = Method(claims.release, wrap=track_claims)
    defer = Method(claims.defer, wrap=track_claims)

    # Bulk calls
    create_many = Method(bulk.create_many)
    claim_many = Method(bulk.claim_many, wrap=track_claims)
    renew_many = Method(bulk.renew_many)
    finish_many = Method(bulk.finish_many, wrap=track_claims)
    finish_and_claim = Method(bulk.finish_and_claim, wrap=track_claims)

    # Schedules
    add_schedule = Method(schedules.add_schedule)
    remove_schedule = Method(schedules.remove_schedule)
    pause_schedule = Method(schedules.pause_schedule)
    resume_schedule = Method(schedules.resume_schedule)
    run_schedule = Method(schedules.run_schedule)
    schedules = Method(schedules.list_schedules)


class Client(_ClientMethods[SyncExecute], Blocking):
    """The nine tools, and helpers built on them, called as one principal. Safe for concurrent use.

    Besides the errors it lists, any method can raise `Unauthenticated`, `InvalidArgument`, `Unavailable` or
    `Internal`. Bulk methods that act on claims return an item's error in its position instead of raising it.

    Tools that write accept a `request_id`, an idempotency key of up to 128 visible ASCII characters that is generated
    if omitted. Repeating a call with the same ID returns the original result; using it for a different call raises
    `RequestIdReused`. If an error has `outcome_unknown` set, pass it to `resend` instead of making a new call.

    A client remembers the fences of its latest 10,000 open claims. A call without a `fence` that would end or renew
    a later claim of such a job raises `LeaseExpired`.

    Attributes:
        caller: The identity to pass to low-level operations.
    """

    def execute[T](self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation. `projects` are those that it creates in, which the local principal is granted."""
        return self._execute(self.caller.with_setup(operation, projects))


class AsyncClient(_ClientMethods[AsyncExecute], Async):
    """The methods of `Client`, as coroutines."""

    async def execute[T](self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation, like `Client.execute`."""
        return await self._execute(self.caller.with_setup(operation, projects))


class _Queries(ProfileOperations):
    """The queries whose public form differs from their operation."""

    def lane(self, lane_id: str, *, notes_after: int = 0) -> Operation[LaneDetails]:
        """Return a lane, with `note_count` and `notes` as in `Client.lane`. Raises `UnknownLane` if it is missing."""
        lane = yield from read_lane(self._operator, lane_id, notes_after=notes_after)
        return cast(LaneDetails, lane)

    def failures(
        self,
        *,
        status: JobStatus | None = None,
        kind: str | None = None,
        project: str | None = None,
        batch_id: str | None = None,
    ) -> Operation[triage.Failures]:
        """Group retrying, exhausted and failed jobs by kind and error, reading up to 5,000 of each status.

        Args:
            status: Only `retrying`, `exhausted` or `failed` jobs.
            kind: Only jobs of this kind.
            project: Only jobs of this project; `""` selects untagged jobs.
            batch_id: Only jobs of this batch.
        """
        return triage.group_failures(self._operator, status=status, kind=kind, project=project, batch_id=batch_id)

    def profile_exists(self) -> Operation[bool]:
        """Return whether the profile has ever recorded an event."""
        return bool((yield Command(("EXISTS", build_key(self._profile, "history")))))

    def status(self, *, thorough: bool = True) -> Operation[stats.Status]:
        """Return job counts, throughput, active controls and server health.

        Args:
            thorough: Count all combinations of project and kind instead of the first 5,000.
        """
        return stats.read_status(self._operator, self._profile, scripts.library().digest, thorough=thorough)


class Namespace[Execute]:
    """A set of methods that run as one operator on one profile."""

    def __init__(self, operator: Operator, profile: str, execute: Execute) -> None:
        self.operator = self._identity = operator
        self.profile = profile
        self.execute = execute


class _RegistryMethods[Execute](Namespace[Execute]):
    add_principal = Method(RegistryOperations.add_principal, RegistryOperations)
    ensure_principal = Method(RegistryOperations.ensure_principal, RegistryOperations)
    grant = Method(RegistryOperations.grant, RegistryOperations)
    revoke = Method(RegistryOperations.revoke, RegistryOperations)
    set_conductor = Method(RegistryOperations.set_conductor, RegistryOperations)
    disable_principal = Method(RegistryOperations.disable_principal, RegistryOperations)
    enable_principal = Method(RegistryOperations.enable_principal, RegistryOperations)
    principals = Method(RegistryOperations.principals, RegistryOperations)
    quorum_open = Method(RegistryOperations.quorum_open, RegistryOperations)
    quorum_close = Method(RegistryOperations.quorum_close, RegistryOperations)
    quorum_set_participant = Method(RegistryOperations.quorum_set_participant, RegistryOperations)
    quorums = Method(RegistryOperations.quorums, RegistryOperations)
    add_task = Method(RegistryOperations.add_task, RegistryOperations)
    close_task = Method(RegistryOperations.close_task, RegistryOperations)
    tasks = Method(RegistryOperations.tasks, RegistryOperations)
    issue_token = Method(RegistryOperations.issue_token, RegistryOperations)
    rotate_token = Method(RegistryOperations.rotate_token, RegistryOperations)
    revoke_token = Method(RegistryOperations.revoke_token, RegistryOperations)
    tokens = Method(RegistryOperations.tokens, RegistryOperations)


class _OpsMethods[Execute](Namespace[Execute]):
    job = Method(records.get_job)
    job_log = Method(logs.job_log)
    lane = Method(_Queries.lane, _Queries)
    jobs = Method(records.list_jobs)
    batch = Method(batches.get_batch)
    lanes = Method(list_lanes)
    failures = Method(_Queries.failures, _Queries)
    workers = Method(list_workers)
    explain = Method(explain_job)
    explain_claim = Method(explain_claim)
    event_before = Method(event_before)
    profile_exists = Method(_Queries.profile_exists, _Queries)
    status = Method(_Queries.status, _Queries)

    retry = Method(Controls.retry, Controls)
    cancel = Method(Controls.cancel, Controls)
    send = Method(Controls.send, Controls)
    prioritize = Method(Controls.prioritize, Controls)
    prioritize_many = Method(Controls.prioritize_many, Controls)
    run_now = Method(Controls.run_now, Controls)
    expire = Method(Controls.expire, Controls)

    retry_many = Method(Controls.retry_many, Controls)
    cancel_many = Method(Controls.cancel_many, Controls)
    run_now_many = Method(Controls.run_now_many, Controls)
    run_retrying_now = Method(Controls.run_retrying_now, Controls)

    batch_close = Method(batches.close_batch)
    batch_cancel = Method(batches.cancel_batch)
    batches = Method(batches.list_batches)

    limit_kind = Method(Controls.limit_kind, Controls)
    controls = Method(Controls.controls, Controls)
    rate_limit_kind = Method(Controls.rate_limit_kind, Controls)
    pause_profile = Method(Controls.pause_profile, Controls)
    resume_profile = Method(Controls.resume_profile, Controls)
    pause = Method(Controls.pause, Controls)
    resume = Method(Controls.resume, Controls)
    held_by = Method(Controls.held_by, Controls)
    release = Method(Controls.release, Controls)

    settings = Method(Settings.settings, Settings)
    change_setting = Method(Settings.change_setting, Settings)
    reset_setting = Method(Settings.reset_setting, Settings)


class Registry(_RegistryMethods[SyncExecute], Blocking):
    """Manages principals, tokens, quorums and tasks. Changes take effect on the next call.

    Any method can raise `OperatorError`, `InvalidArgument` or `Unavailable`.
    """


class AsyncRegistry(_RegistryMethods[AsyncExecute], Async):
    """The methods of `Registry`, as coroutines."""


class Ops(_OpsMethods[SyncExecute], Blocking):
    """Queries and controls for operators. They cover the whole profile, regardless of grants."""


class AsyncOps(_OpsMethods[AsyncExecute], Async):
    """The methods of `Ops`, as coroutines."""
