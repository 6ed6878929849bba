"""The methods of `registry` and of `ops`. Each is documented at its operation.

This module is imported on first use, so that executors start faster.
"""

from typing import cast

from shampoo_queue.client.binding import Async, AsyncExecute, Blocking, Method, SyncExecute
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations import batches
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.jobs import logs
from shampoo_queue.operations.jobs.workers import list_workers
from shampoo_queue.operations.manage.controls import Controls, ProfileOperations
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.manage.settings import Settings
from shampoo_queue.operations.queries import records, triage
from shampoo_queue.operations.queries.history import event_before
from shampoo_queue.operations.queries.lanes import LaneDetails, list_lanes, read_lane
from shampoo_queue.operations.reports import stats
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.storage.keys import build_key
from shampoo_queue.storage.protocol import Command, Operation
from shampoo_queue.transport import scripts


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
