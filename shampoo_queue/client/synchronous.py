"""The blocking API, generated from `asynchronous.py` by `make generate`. Do not edit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from types import EllipsisType
from typing import Any, Unpack

from shampoo_queue import contract
from shampoo_queue.client.binding import Namespace, SyncExecute, bind_sync
from shampoo_queue.client.connection import SyncConnection
from shampoo_queue.contract import (
    AttemptError,
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobInfo,
    JobOptions,
    JobReleaseResult,
    JobRenewResult,
    LaneCreateResult,
    LaneListResult,
    LaneMergeResult,
    LaneReviewResult,
    LaneSetStateResult,
    ToolResult,
)
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.contract.results import JobRecord, LaneInfo, LaneRecord, LaneSummary, QuorumResult
from shampoo_queue.operations import batches, extensions, jobs, lanes, queries, schedules, stats, waiting
from shampoo_queue.operations.arguments import check_progress, encode_payload
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.controls import Controls
from shampoo_queue.operations.explain import ClaimExplanation, JobExplanation, explain_claim, explain_job
from shampoo_queue.operations.history import Event, event_before, events_after
from shampoo_queue.operations.jobs import JobOutcome
from shampoo_queue.operations.registry import RegistryOperations
from shampoo_queue.operations.schedules import FireResult, Schedule
from shampoo_queue.operations.settings import Settings
from shampoo_queue.operations.tools import call_tool, resume
from shampoo_queue.operations.workers import Workers, list_workers
from shampoo_queue.storage.commands import Operation, T
from shampoo_queue.transport import scripts


class Shampoo(SyncConnection):
    """One profile of a queue. Open it with `connect`, and close it with `close` or use it as a context manager."""

    def client(self, client_id: str | EllipsisType = ..., *, holder: str | None = None) -> Client:
        """Return a client that calls the tools as one principal.

        Args:
            client_id: The principal. The server checks it on every call, not here. Defaults to `principal`. If none
                is configured, the first call on `embedded://` or `memory://` registers it, with access to all jobs.
            holder: The name of this process in the history. Defaults to SHAMPOO_HOLDER, or else `host/pid`.
        """
        holder = self._environment.holder if holder is None else holder
        # The default is not None, so that an application's missing user ID cannot select the default principal.
        if client_id is not ...:
            return Client(Caller(client_id, holder, remote=self.remote), self.execute, self._environment.project)
        caller = Caller(self.principal, holder, remote=self.remote)
        if self.remote:
            return Client(caller, self.execute, self.project)
        return Client(caller, self.execute, self.project, self._with_setup)

    @cached_property
    def registry(self) -> Registry:
        """Management of principals, tokens, quorums and tasks."""
        return Registry(self.operator, self.profile, self._execute_fully)

    @cached_property
    def ops(self) -> Ops:
        """Queries and controls for operators."""
        return Ops(self.operator, self.profile, self._execute_fully)

    def history(self, entity_id: str | None = None, after: int | str | None = None, limit: int = 100) -> list[Event]:
        """Return one page of events, oldest first.

        Args:
            entity_id: A job, lane, principal, quorum or task. Defaults to the whole profile.
            after: The `id` of the last event already read.
            limit: The page size, at most 1,000.
        """
        return self.execute(events_after(self.operator, entity_id, after, limit))


class Client:
    """The nine tools, and helpers built on them, called as one principal. Safe for concurrent use.

    Besides the errors it lists, any method can raise `Unauthenticated`, `InvalidArgument`, `Unavailable` or
    `Internal`. Batch methods return an item's error in its position in the result instead of raising it.

    Tools that write accept a `request_id`, an idempotency key of up to 128 visible ASCII characters that is generated
    if omitted. Repeating a call with the same ID returns the original result; using it for a different call raises
    `RequestIdReused`. If an error has `outcome_unknown` set, pass it to `resume` instead of making a new call.

    Attributes:
        caller: The identity to pass to low-level operations.
        project: The project that `enqueue` and `create_many` use for a job with neither a project nor a lane.
    """

    def __init__(
        self,
        caller: Caller,
        execute: SyncExecute,
        project: str | None = None,
        setup: Callable[[Operation[Any], Sequence[object]], Operation[Any]] | None = None,
    ) -> None:
        self.caller = caller
        self.project = project
        self._execute = execute
        self._setup = setup

    def execute(self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation. `projects` are those that it creates in, which the local principal is granted."""
        return self._execute(self._setup(operation, projects) if self._setup else operation)

    @property
    def client_id(self) -> str:
        """The principal that makes the calls."""
        return str(self.caller.client_id)

    @property
    def holder(self) -> str:
        """The name of this process in the history."""
        return self.caller.holder

    def call(
        self,
        tool: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
    ) -> ToolResult:
        """Call one of the nine tools, or an extension tool, by name.

        Args:
            tool: The tool's name, such as `"job_claim"`.
            arguments: The tool's arguments. A value of `None` counts as omitted.
            request_id: The idempotency key.
            fence: The claim's fencing token, for a tool that acts on a claim.
            holder: Overrides the client's holder for this call.

        Returns:
            The tool's JSON result as a dict, with the fence and request ID in its `meta` attribute.

        Raises:
            CallError: The tool does not exist or rejected the call.
        """
        return self.execute(call_tool(self.caller, tool, arguments, request_id=request_id, fence=fence, holder=holder))

    # The nine tools

    def job_create(
        self,
        *,
        kind: str,
        lane_id: str | None = None,
        payload: str | None = None,
        project: str | None = None,
        request_id: str | None = None,
        delay_seconds: float | None = None,
    ) -> JobCreateResult:
        """Create a queued job. `enqueue` does the same with more options.

        Args:
            kind: The type of work, up to 64 characters. Claims can filter by it.
            lane_id: The lane the job belongs to. The job inherits the lane's project.
            payload: Opaque text for the executor, up to 1 MiB of UTF-8.
            project: The job's project. Without a project or a lane, the job is untagged.
            request_id: The idempotency key.
            delay_seconds: How long until the job becomes claimable, up to a year.

        Raises:
            Denied: The caller is not a conductor or has no explicit grant for the project. `*` is not enough.
            LaneNotFound: The lane does not exist.
            ProjectMismatch: `project` differs from the lane's project.
            QuotaExceeded: The project or the payload exceeds a limit set by an operator.
        """
        arguments = {"kind": kind, "lane_id": lane_id, "payload": payload, "project": project}
        options = {} if delay_seconds is None else {"delay_seconds": delay_seconds}
        return self.execute(jobs.create(self.caller, arguments, options, request_id), [project])

    def job_claim(
        self, *, kind: str | None = None, lease_seconds: int | None = None, request_id: str | None = None
    ) -> JobClaimResult:
        """Claim one job that is queued or whose lease has expired, without waiting.

        Only projects within the caller's grants are considered. Each claim uses one of the job's attempts.

        Args:
            kind: Claim only jobs of this kind.
            lease_seconds: The lease duration, from 1 to 3,600. Defaults to 300.
            request_id: The idempotency key.

        Returns:
            The claim, which is falsy if no job was available.
        """
        arguments = {"kind": kind, "lease_seconds": lease_seconds}
        return self.execute(jobs.CLAIM.run(self.caller, arguments, request_id=request_id))

    def job_complete(
        self,
        *,
        job_id: str,
        outcome: str,
        result_ref: str | None = None,
        request_id: str | None = None,
        fence: int | None = None,
    ) -> JobCompleteResult:
        """Record the final outcome of a claimed job.

        The owner needs an unexpired lease; a conductor may complete any claimed job within its grants. Repeating the
        same outcome succeeds with `idempotent` set.

        Args:
            job_id: The claimed job.
            outcome: `"completed"` or `"failed"`.
            result_ref: An opaque reference to the job's output, up to 2,048 bytes of UTF-8.
            request_id: The idempotency key.
            fence: The claim's fencing token. It stops a late call from affecting a newer claim.

        Raises:
            JobNotFound: The job is missing or outside the caller's grants.
            JobAlreadyTerminal: The job finished with a different outcome or owner.
            JobNotClaimed: The job is queued or belongs to another principal.
            LeaseExpired: The lease has expired or the fence is stale.
        """
        arguments = {"job_id": job_id, "outcome": outcome, "result_ref": result_ref}
        return self.execute(jobs.COMPLETE.run(self.caller, arguments, request_id=request_id, fence=fence))

    def job_release(self, *, job_id: str, request_id: str | None = None, fence: int | None = None) -> JobReleaseResult:
        """Return a claimed job to the queue, as its owner or a conductor. The attempt still counts.

        Args:
            job_id: The claimed job.
            request_id: The idempotency key.
            fence: The claim's fencing token. It stops a late call from affecting a newer claim.

        Raises:
            JobNotFound: The job is missing or outside the caller's grants.
            JobNotClaimed: The job is not claimed or belongs to another principal.
            LeaseExpired: The fence is stale.
        """
        arguments = {"job_id": job_id}
        return self.execute(jobs.RELEASE.run(self.caller, arguments, request_id=request_id, fence=fence))

    def lane_create(
        self,
        *,
        quorum_id: str,
        assignee_client_id: str | None = None,
        base_ref: str | None = None,
        branch: str | None = None,
        depends_on: str | None = None,
        repo: str | None = None,
        task_id: str | None = None,
        worktree: str | None = None,
        request_id: str | None = None,
    ) -> LaneCreateResult:
        """Create a lane, a reviewable stream of work.

        Args:
            quorum_id: An open quorum. The lane inherits its project.
            assignee_client_id: The principal that may submit the lane for review.
            base_ref: The Git ref the work starts from.
            branch: The Git branch.
            depends_on: Another lane of the same quorum.
            repo: The Git repository.
            task_id: The task the lane works on.
            worktree: The path of the Git worktree.
            request_id: The idempotency key.

        Raises:
            Denied: The caller is not a conductor or has no explicit grant for the project.
            UnknownLane: The quorum is missing or outside the caller's grants.
            QuorumNotOpen: The quorum is closed.
            UnknownClient: The assignee is missing or disabled.
            TaskNotFound: The task is missing or closed.
            DependencyNotInQuorum: `depends_on` is not a lane of this quorum.
        """
        arguments = {
            "quorum_id": quorum_id,
            "assignee_client_id": assignee_client_id,
            "base_ref": base_ref,
            "branch": branch,
            "depends_on": depends_on,
            "repo": repo,
            "task_id": task_id,
            "worktree": worktree,
        }
        return self.execute(lanes.CREATE.run(self.caller, arguments, request_id=request_id))

    def lane_list(
        self,
        *,
        limit: int | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        state: str | None = None,
    ) -> LaneListResult:
        """List the lanes visible to the caller, newest first.

        Args:
            limit: The page size, clamped to between 1 and 100. Defaults to 50.
            project: Only lanes of this project; `""` selects untagged lanes.
            quorum_id: Only lanes of this quorum.
            state: Only lanes in this execution state.
        """
        arguments = {"limit": limit, "project": project, "quorum_id": quorum_id, "state": state}
        return self.execute(lanes.LIST.run(self.caller, arguments))

    def lane_set_state(self, *, lane_id: str, state: str, request_id: str | None = None) -> LaneSetStateResult:
        """Change a lane's execution state.

        A lane goes from `open` to `in_progress`, and then to `done` or `failed`. Until then it can be `cancelled`.

        Raises:
            Denied: The caller is not a conductor.
            UnknownLane: The lane or the state does not exist.
            IllegalLaneTransition: The lane cannot reach `state` from its current state.
        """
        arguments = {"lane_id": lane_id, "state": state}
        return self.execute(lanes.SET_STATE.run(self.caller, arguments, request_id=request_id))

    def lane_review(self, *, lane_id: str, decision: str, request_id: str | None = None) -> LaneReviewResult:
        """Submit a lane for review, or decide a pending review.

        Args:
            lane_id: The lane.
            decision: `"submit"` (assignee or conductor), `"approve"` or `"request-changes"` (conductor only).
            request_id: The idempotency key.

        Raises:
            Denied: The caller may not make this decision.
            UnknownLane: The lane is missing or not visible to the caller.
            ReviewClosed: The lane was submitted while its review is pending or approved.
            NothingUnderReview: There is no pending review to decide.
        """
        arguments = {"lane_id": lane_id, "decision": decision}
        return self.execute(lanes.REVIEW.run(self.caller, arguments, request_id=request_id))

    def lane_merge(
        self, *, lane_id: str, outcome: str, result_commit: str | None = None, request_id: str | None = None
    ) -> LaneMergeResult:
        """Record the outcome of merging a lane. This does not run Git.

        Args:
            lane_id: The lane.
            outcome: `"merged"` (the lane must be done and approved), `"conflicted"` (in progress or done) or
                `"skipped"` (not done).
            result_commit: The resulting commit. Required for `"merged"`.
            request_id: The idempotency key.

        Raises:
            Denied: The caller is not a conductor.
            UnknownLane: The lane does not exist.
            LaneNotMergeable: The outcome's conditions are not met, or the lane is already merged.
        """
        arguments = {"lane_id": lane_id, "outcome": outcome, "result_commit": result_commit}
        return self.execute(lanes.MERGE.run(self.caller, arguments, request_id=request_id))

    # Creating a job with options

    def enqueue(
        self,
        *,
        kind: str,
        project: str | None = None,
        payload: str | dict[str, Any] | list[Any] | None = None,
        lane_id: str | None = None,
        request_id: str | None = None,
        **options: Unpack[JobOptions],
    ) -> JobCreateResult:
        """Create a queued job with scheduling options. Rights, result and errors are those of `job_create`.

        Args:
            kind: The type of work, up to 64 characters.
            project: The job's project. Defaults to the lane's, or else the client's `project`. `""` means untagged.
            payload: Text for the executor, or a dict or list to send as JSON. Up to 1 MiB of UTF-8.
            lane_id: The lane the job belongs to.
            request_id: The idempotency key.
            **options: Any of `JobOptions`, such as `priority`, `delay_seconds` or `unique_key`.
        """
        if project is None and lane_id is None:
            project = self.project
        arguments = {"kind": kind, "lane_id": lane_id, "payload": encode_payload(payload), "project": project}
        return self.execute(jobs.create(self.caller, arguments, options, request_id), [project])

    def cancel(self, job_id: str, *, reason: str = "cancelled") -> None:
        """Mark an unfinished job as failed, with a reason of 1 to 512 characters. A worker then stops its handler.

        Raises:
            Denied: The caller may not create jobs in the job's project.
            JobNotFound: The job is missing or outside the caller's grants.
            JobAlreadyTerminal: The job has already finished.
        """
        self.execute(extensions.CANCEL.run(self.caller, {"job_id": job_id, "reason": reason}))

    def retry(self, job_id: str) -> None:
        """Queue a failed, cancelled or exhausted job again, with all its attempts. Rights are as for `cancel`.

        Raises:
            JobNotRequeueable: The job is neither failed nor exhausted.
            UniqueKeyInUse: Another unfinished job now has its unique key.
        """
        self.execute(extensions.RETRY.run(self.caller, {"job_id": job_id}))

    # Lanes and quorums

    def lane_get(self, lane_id: str) -> LaneInfo:
        """Return a lane with its job counts. This reads every job of the lane; `job(job_id).lane` does not.

        Raises:
            UnknownLane: The lane is missing, or the caller neither sees it nor holds a live lease on one of its jobs.
        """
        return self.execute(lanes.get_lane(self.caller, lane_id))

    def quorum_open(
        self, project: str, participants: list[str] | None = None, *, request_id: str | None = None
    ) -> QuorumResult:
        """Open a quorum for a project's lanes, with up to 1,000 principals as participants.

        Raises:
            Denied: The caller is not a conductor or has no explicit grant for the project.
            UnknownPrincipal: A participant does not exist.
        """
        arguments = {"project": project, "participants": participants}
        return self.execute(extensions.OPEN_QUORUM.run(self.caller, arguments, request_id=request_id), [project])

    def quorum_close(self, quorum_id: str) -> QuorumResult:
        """Close a quorum to new lanes. Rights are as for `quorum_open`; a hidden quorum raises `UnknownQuorum`."""
        return self.execute(extensions.CLOSE_QUORUM.run(self.caller, {"quorum_id": quorum_id}))

    def quorum_set_participant(self, quorum_id: str, client_id: str, *, participant: bool = True) -> QuorumResult:
        """Add a principal to a quorum, or remove it. Errors are those of `quorum_open` and `quorum_close`."""
        arguments = {"quorum_id": quorum_id, "client_id": client_id, "participant": participant}
        return self.execute(extensions.SET_PARTICIPANT.run(self.caller, arguments))

    # Working with a claim

    def renew(self, claim: JobClaimResult, *, lease_seconds: int | None = None) -> JobRenewResult:
        """Restart the lease of a claim that has not expired. No event is recorded. Errors are as for `job_complete`.

        Args:
            claim: The caller's current claim.
            lease_seconds: The duration from now, from 1 to 3,600. Defaults to the claim's original duration.
        """
        return self.execute(jobs.renew(self.caller, claim, lease_seconds))

    def progress(self, claim: JobClaimResult, fraction: float, message: str = "") -> None:
        """Store an attempt's progress, which `job` returns. No event is recorded. Errors are as for `renew`.

        Args:
            claim: The caller's current claim.
            fraction: How much is done, from 0 to 1.
            message: The current step, truncated to 512 characters.
        """
        (error,) = self.execute(jobs.report_progress(self.caller, [(claim, check_progress(fraction, message))]))
        if error:
            raise error

    def complete(
        self, claim: JobClaimResult, *, result: str | None = None, result_ref: str | None = None
    ) -> JobCompleteResult:
        """Mark a job as completed by calling `job_complete` with the claim's fence. A repeat keeps the first result.

        Args:
            claim: The caller's current claim.
            result: The job's output, as JSON text of up to 1 MiB.
            result_ref: An opaque reference to output that is stored elsewhere.

        Raises:
            QuotaExceeded: Redis has no memory left for a large result. The job stays claimed.
        """
        return self.execute(jobs.finish(self.caller, JobOutcome(claim, "completed", result_ref, result=result)))

    def fail(
        self,
        claim: JobClaimResult,
        *,
        reason: str = "",
        result_ref: str | None = None,
        error: AttemptError | None = None,
    ) -> JobCompleteResult:
        """Mark a job as failed by calling `job_complete` with the claim's fence. To retry it, use `release` instead.

        Args:
            claim: The caller's current claim.
            reason: Stored with the job, truncated to 512 characters.
            result_ref: An opaque reference to the job's output.
            error: What went wrong in this attempt. `job` returns it in `errors`.
        """
        return self.execute(jobs.finish(self.caller, JobOutcome(claim, "failed", result_ref, reason, error=error)))

    def release(
        self, claim: JobClaimResult, *, delay_seconds: float = 0.0, reason: str = "", error: AttemptError | None = None
    ) -> JobReleaseResult:
        """Return a job to the queue by calling `job_release` with the claim's fence.

        Args:
            claim: The caller's current claim.
            delay_seconds: How long until the job is claimable again, up to a year. Rounded up to a millisecond.
            reason: Recorded in the history, truncated to 512 characters.
            error: What went wrong in this attempt. `job` returns it in `errors`.
        """
        outcome = JobOutcome(claim, "released", reason=reason, delay_seconds=delay_seconds, error=error)
        return self.execute(jobs.return_to_queue(self.caller, outcome))

    def defer(
        self,
        claim: JobClaimResult,
        *,
        delay_seconds: float = 0.0,
        group: str | None = None,
        group_limit: int | None = None,
        reason: str = "",
    ) -> JobReleaseResult:
        """Return a job to the queue and get the attempt back. Only the owner of the live lease may do this.

        Errors are as for `job_complete`.

        Args:
            claim: The caller's current claim.
            delay_seconds: How long until the job is claimable again, up to a year.
            group: Moves the job to this concurrency group (see `enqueue`). By default it keeps its group and limit.
            group_limit: The limit for `group`. Defaults to 1.
            reason: Recorded in the `job.deferred` event, truncated to 512 characters.
        """
        outcome = JobOutcome(claim, "deferred", None, reason, delay_seconds, group, group_limit)
        return self.execute(jobs.return_to_queue(self.caller, outcome))

    # Reading and waiting

    def grants(self) -> list[str]:
        """Return the sorted projects that this principal has grants for, including `*` for star scope."""
        return self.execute(queries.list_grants(self.caller))

    def job(self, job_id: str) -> JobInfo:
        """Return a job's current state.

        Raises:
            JobNotFound: The job is missing or outside the caller's grants.
        """
        return self.execute(jobs.get_job(self.caller, job_id))

    def wait(self, job_id: str, *, timeout: float | None = None) -> JobInfo:
        """Wait for the notification that a job has ended, and return it.

        Its `status` is then `completed`, `failed`, `exhausted` (out of attempts) or `damaged` (quarantined).

        Raises:
            TimeoutError: The job did not finish within `timeout` seconds.
            JobNotFound: The job is missing or outside the caller's grants.
        """
        return self.execute(waiting.wait_until_finished(self.caller, job_id, timeout))

    def result(self, job_id: str, *, timeout: float | None = None) -> Any:
        """Wait like `wait`, and return the job's parsed JSON result. Without one, return its `result_ref` or None.

        Raises:
            JobFailed: The job failed, was cancelled, ran out of attempts or was quarantined.
        """
        return waiting.unwrap_result(self.wait(job_id, timeout=timeout))

    def claim_wait(
        self, kind: str | Sequence[str] | None = None, *, lease_seconds: int | None = None, timeout: float | None = None
    ) -> JobClaimResult:
        """Claim a job, waiting until one is available.

        If the call is cancelled just as it claims a job, that job is deferred. A caller that crashes may have claimed
        at most one job, which becomes claimable again when its lease expires.

        Args:
            kind: One kind, several kinds to serve round-robin across calls, or `None` for any.
            lease_seconds: The lease duration, from 1 to 3,600. Defaults to 300.
            timeout: The longest wait in seconds, or `None` to wait indefinitely.

        Returns:
            The claim, which is falsy after a timeout.
        """
        return self.execute(waiting.claim_wait(self.caller, kind, lease_seconds, timeout))

    # Batches

    def create_many(self, jobs: Iterable[Mapping[str, Any]]) -> list[JobCreateResult | ToolError]:
        """Create many jobs in few round trips. Each job succeeds or fails independently.

        If any error has `outcome_unknown` set, pass it to `resume`. Creating those jobs again could duplicate them.

        Args:
            jobs: For each job, a mapping with the arguments of `enqueue`, except `request_id`.

        Returns:
            One result or error per job, in order.
        """
        copies = batches.copy_jobs(jobs, self.project)
        projects = [job.get("project") if isinstance(job, dict) else None for job in copies]
        return self.execute(batches.create_many(self.caller, copies), projects)

    def claim_many(
        self, count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> list[JobClaimResult]:
        """Claim up to `count` jobs (at most 10,000), each with its own lease and fence.

        All leases start now, so claim only as many jobs as you can work on at once.

        Raises:
            ToolError: A round trip failed or was `NotDurable`. `error.result` holds the valid claims made so far.
        """
        return self.execute(batches.claim_many(self.caller, count, kind, lease_seconds))

    def renew_many(
        self, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
    ) -> list[JobRenewResult | ToolError]:
        """Renew many claims like `renew`, and return one result or error per claim, in order."""
        return self.execute(batches.renew_many(self.caller, claims, lease_seconds))

    def complete_many(self, done: Iterable[tuple[JobClaimResult, str | None]]) -> list[JobCompleteResult | ToolError]:
        """Complete `(claim, result_ref)` pairs, and return one result or error per pair, in order."""
        return self.execute(batches.complete_many(self.caller, done))

    def finish_many(self, outcomes: Iterable[JobOutcome]) -> list[JobCompleteResult | JobReleaseResult | ToolError]:
        """Complete, fail, release or defer many claims, and return one result or error per outcome, in order."""
        return self.execute(batches.finish_many(self.caller, outcomes))

    def finish_and_claim(
        self, outcomes: Iterable[JobOutcome], count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> tuple[list[JobCompleteResult | JobReleaseResult | ToolError], list[JobClaimResult]]:
        """Record outcomes and claim up to `count` more jobs (at most 100), normally in one round trip.

        If a round trip fails, the error is returned for each of its outcomes. If it had none, the error is raised,
        with the pair of results so far in `error.result`.

        Returns:
            The results of `finish_many` and `claim_many`, as a pair.
        """
        return self.execute(batches.finish_and_claim(self.caller, outcomes, count, kind, lease_seconds))

    # Recovering from an outage

    def resume(self, error: ToolError) -> Any:
        """Continue a call that failed with `Unavailable`, without applying anything twice.

        This works for single calls and batches that create, claim or finish jobs, and for the lane tools. Call it
        within 60 seconds of the original call, while the server still has its request ID.

        Args:
            error: The error that the call raised, or any `Unavailable` among a batch's results.

        Returns:
            What the original method returns: for a batch, the results of all its items, including earlier ones.
            It can also fail in the same way, and the new error can be resumed in turn.

        Raises:
            InvalidArgument: The error did not come from such a call.
        """
        return self.execute(resume(error))

    # Building blocks for workers

    def wait_for_work(self, waiter: str, kinds: Sequence[str], timeout: float) -> bool:
        """Wait for a notification that a job may be claimable, without claiming it.

        Args:
            waiter: An ID from `operations.waiting.new_waiter`. Concurrent waits need different IDs.
            kinds: The kinds to wait for; empty for any.
            timeout: The longest wait in seconds.

        Returns:
            Whether a claim is worth trying; false after a timeout.
        """
        return self.execute(waiting.wait_for_work(self.caller, waiter, kinds, timeout))

    def wait_and_claim(
        self,
        waiter: str,
        kinds: Sequence[str],
        timeout: float,
        lease_seconds: int | None,
        before_send: Callable[[], object] | None = None,
    ) -> JobClaimResult | bool:
        """Wait like `wait_for_work`, and have the server claim the job as soon as the notification arrives.

        Args:
            waiter: An ID from `operations.waiting.new_waiter`.
            kinds: The kinds to wait for; empty for any.
            timeout: The longest wait in seconds.
            lease_seconds: The lease duration, or `None` for the default.
            before_send: Called before each claim is sent. The lease starts after the last such call.

        Returns:
            The claim if there is one, and otherwise whether a claim is worth trying.
        """
        return self.execute(waiting.wait_and_claim(self.caller, waiter, kinds, timeout, lease_seconds, before_send))

    def stop_waiting(self, waiter: str) -> None:
        """Unregister a waiter, and wake it if it is blocked in another thread or task."""
        self.execute(waiting.stop_waiting(self.caller, waiter))

    # Schedules

    def add_schedule(
        self,
        name: str,
        cron: str,
        *,
        timezone: str = "UTC",
        kind: str | None = None,
        project: str | None = None,
        payload: Any = "",
        **options: Unpack[JobOptions],
    ) -> bool:
        """Create or replace a schedule, and return whether anything changed. It fires with the caller's rights.

        Args:
            name: Identifies the schedule within its project.
            cron: Five fields, such as `"0 9 * * 1-5"`, or six with the seconds first.
            timezone: An IANA name, such as `"Europe/Berlin"`.
            kind: The kind of the jobs. Defaults to `name`.
            project: The project of the jobs. The default is the same as for `enqueue`.
            payload: Their payload, as for `enqueue`, up to 16 KiB.
            **options: As for `enqueue`, except `run_at` and `after`.

        Raises:
            Denied: The caller may not call `job_create` in the project.
            QuotaExceeded: The project already has 500 schedules.
        """
        project = (self.project or "") if project is None else project
        job = {"kind": name if kind is None else kind, "project": project, "payload": payload, **options}
        return self.execute(
            schedules.add_schedule(self.caller, name, {"cron": cron, "timezone": timezone, **job}), [project]
        )

    def remove_schedule(self, name: str, *, project: str | None = None) -> bool:
        """Remove a schedule, and return whether it existed. Raises `Denied` as `add_schedule` does."""
        project = (self.project or "") if project is None else project
        return self.execute(schedules.remove_schedule(self.caller, name, project), [project])

    def fire_schedules(self, declared: Sequence[Mapping[str, Any]] = (), *, replace: bool = False) -> FireResult:
        """Create the jobs of the due schedules in the caller's projects. Workers and servers do this themselves.

        Args:
            declared: The schedules in this process's code, each as the arguments of `Worker.schedule`.
            replace: Override other versions of them even if those are still in use, as a starting worker does.
        """
        return self.execute(schedules.fire_schedules(self.caller, declared, replace))

    def schedules(self) -> list[Schedule]:
        """Return the schedules in the caller's projects."""
        return self.execute(schedules.list_schedules(self.caller))


class Registry(Namespace[SyncExecute]):
    """Manages principals, tokens, quorums and tasks. Changes take effect on the next call.

    Any method can raise `OperatorError`, `InvalidArgument` or `Unavailable`.
    """

    add_principal = bind_sync(RegistryOperations, RegistryOperations.add_principal)
    ensure_principal = bind_sync(RegistryOperations, RegistryOperations.ensure_principal)
    grant = bind_sync(RegistryOperations, RegistryOperations.grant)
    revoke = bind_sync(RegistryOperations, RegistryOperations.revoke)
    set_conductor = bind_sync(RegistryOperations, RegistryOperations.set_conductor)
    disable_principal = bind_sync(RegistryOperations, RegistryOperations.disable_principal)
    enable_principal = bind_sync(RegistryOperations, RegistryOperations.enable_principal)
    principals = bind_sync(RegistryOperations, RegistryOperations.principals)
    principals_page = bind_sync(RegistryOperations, RegistryOperations.principals_page)
    open_quorum = bind_sync(RegistryOperations, RegistryOperations.open_quorum)
    close_quorum = bind_sync(RegistryOperations, RegistryOperations.close_quorum)
    add_participant = bind_sync(RegistryOperations, RegistryOperations.add_participant)
    remove_participant = bind_sync(RegistryOperations, RegistryOperations.remove_participant)
    quorums = bind_sync(RegistryOperations, RegistryOperations.quorums)
    add_task = bind_sync(RegistryOperations, RegistryOperations.add_task)
    close_task = bind_sync(RegistryOperations, RegistryOperations.close_task)
    tasks = bind_sync(RegistryOperations, RegistryOperations.tasks)
    issue_token = bind_sync(RegistryOperations, RegistryOperations.issue_token)
    rotate_token = bind_sync(RegistryOperations, RegistryOperations.rotate_token)
    revoke_token = bind_sync(RegistryOperations, RegistryOperations.revoke_token)
    tokens = bind_sync(RegistryOperations, RegistryOperations.tokens)
    tokens_page = bind_sync(RegistryOperations, RegistryOperations.tokens_page)


class Ops(Namespace[SyncExecute]):
    """Queries and controls for operators. They cover the whole profile, regardless of grants."""

    requeue = bind_sync(Controls, Controls.requeue)
    cancel = bind_sync(Controls, Controls.cancel)
    run_now = bind_sync(Controls, Controls.run_now)
    expire = bind_sync(Controls, Controls.expire)

    requeue_many = bind_sync(Controls, Controls.requeue_many)
    cancel_many = bind_sync(Controls, Controls.cancel_many)

    limit_kind = bind_sync(Controls, Controls.limit_kind)
    kind_limits = bind_sync(Controls, Controls.kind_limits)
    rate_limit_kind = bind_sync(Controls, Controls.rate_limit_kind)
    rate_limits = bind_sync(Controls, Controls.rate_limits)
    pause_kind = bind_sync(Controls, Controls.pause_kind)
    resume_kind = bind_sync(Controls, Controls.resume_kind)
    pause_profile = bind_sync(Controls, Controls.pause_profile)
    resume_profile = bind_sync(Controls, Controls.resume_profile)
    drain = bind_sync(Controls, Controls.drain)
    resume = bind_sync(Controls, Controls.resume)
    drained = bind_sync(Controls, Controls.drained)
    paused_kinds = bind_sync(Controls, Controls.paused_kinds)
    held_by = bind_sync(Controls, Controls.held_by)
    release = bind_sync(Controls, Controls.release)

    settings = bind_sync(Settings, Settings.settings)
    change_setting = bind_sync(Settings, Settings.change_setting)
    reset_setting = bind_sync(Settings, Settings.reset_setting)
    project_settings = bind_sync(Settings, Settings.project_settings)
    change_project_setting = bind_sync(Settings, Settings.change_project_setting)
    reset_project_setting = bind_sync(Settings, Settings.reset_project_setting)

    def job(self, job_id: str) -> JobRecord | None:
        """Return a job without its payload, or `None` if it does not exist."""
        detail = self.execute(queries.or_none(queries.get_job(self.operator, job_id)))
        return detail.job if detail else None

    def payload(self, job_id: str) -> str:
        """Return a job's payload, or an empty string if the job has none or does not exist."""
        query = queries.get_job(self.operator, job_id, payload_bytes=contract.limit("payload"))
        detail = self.execute(queries.or_none(query))
        return detail.payload if detail else ""

    def lane(self, lane_id: str) -> LaneRecord | None:
        """Return a lane, or `None` if it does not exist."""
        detail = self.execute(queries.or_none(queries.get_lane(self.operator, lane_id)))
        return detail.lane if detail else None

    def jobs(
        self,
        *,
        status: str | None = None,
        kind: str | None = None,
        project: str | None = None,
        lane_id: str | None = None,
        owner: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> queries.Page[JobRecord]:
        """Return one page of jobs, most recently changed first.

        Args:
            status: `queued`, `delayed`, `blocked`, `claimed`, `expired`, `exhausted`, `completed`, `failed` or
                `damaged`.
            kind: Only jobs of this kind.
            project: Only jobs of this project; `""` selects untagged jobs.
            lane_id: Only jobs of this lane, ordered by creation instead.
            owner: Only jobs that this principal owns or finished.
            limit: The page size, at most 100.
            cursor: The previous page's cursor. Continue until it is empty, even after a short page.
        """
        filters = {"status": status, "kind": kind, "project": project, "lane_id": lane_id, "owner": owner}
        return self.execute(queries.list_jobs(self.operator, limit=limit, cursor=cursor, **filters))

    def lanes(
        self,
        *,
        state: str | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        assignee: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> queries.Page[LaneSummary]:
        """Return one page of lanes, newest first. Filters and paging work as in `jobs`."""
        filters = {"state": state, "project": project, "quorum_id": quorum_id, "assignee": assignee}
        return self.execute(queries.list_lanes(self.operator, limit=limit, cursor=cursor, **filters))

    def workers(self) -> Workers:
        """Return the live workers, idle ones included, and any other process that holds a lease."""
        return self.execute(list_workers(self.operator))

    def explain(self, job_id: str) -> JobExplanation:
        """Explain whether a job can be claimed now and, if not, why.

        Raises:
            JobNotFound: The job does not exist.
        """
        return self.execute(explain_job(self.operator, job_id))

    def explain_claim(self, client_id: str, kind: str | None = None, holder: str | None = None) -> ClaimExplanation:
        """Explain what a principal's claim would return now, optionally for one kind or as one holder."""
        return self.execute(explain_claim(self.operator, client_id, kind, holder))

    def event_before(self, since: str) -> str:
        """Return the event ID to pass to `history(after=...)` to read from a point in time.

        Args:
            since: A duration such as `15m` or `7d`, an ISO 8601 timestamp (UTC by default), or `0` for the start.
        """
        return self.execute(event_before(self.operator, since))

    def profile_exists(self) -> bool:
        """Return whether the profile has ever recorded an event."""
        return self.execute(stats.profile_exists(self.profile))

    def status(self, *, thorough: bool = True) -> stats.Status:
        """Return job counts, throughput, active controls and server health.

        Args:
            thorough: Count all combinations of project and kind instead of the first 5,000.
        """
        return self.execute(stats.read_status(self.operator, self.profile, scripts.digest(), thorough=thorough))
