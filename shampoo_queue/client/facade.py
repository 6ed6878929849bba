"""The library's typed surface, blocking and asyncio, over the operations that both share.

Generated from the contract table and the operations' signatures: change those, then run ``make generate``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

from shampoo_queue import contract
from shampoo_queue.admin.doctor import DoctorPage
from shampoo_queue.admin.export import ExportPage
from shampoo_queue.admin.verify import Verified
from shampoo_queue.contract import (
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobInfo,
    JobReleaseResult,
    JobRenewResult,
)
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.batches import JobOutcome
from shampoo_queue.operations.claims import ClaimOperations, delayed
from shampoo_queue.operations.job_controls import Expired
from shampoo_queue.operations.registry import IssuedToken, Principal, Quorum, RegistryOperations, Task, Token
from shampoo_queue.operations.retention import EventsPage, Gone, JobsPage, Keeping
from shampoo_queue.operations.seen import Bulk, ClaimExplained, Explained, Holders, Page, Status
from shampoo_queue.operations.settings import Value
from shampoo_queue.operations.tools import Caller, ToolResult
from shampoo_queue.ops import OpsOperations
from shampoo_queue.storage.commands import Operation

T = TypeVar("T")
R = TypeVar("R", bound=contract.Result)


class Run(Protocol):
    """Run an operation on blocking connections."""

    def __call__(self, operation: Operation[T], /) -> T: ...


class AsyncRun(Protocol):
    """Run an operation on asyncio connections."""

    async def __call__(self, operation: Operation[T], /) -> T: ...


class Client:
    """The nine tools in the name of one principal.

    Safe to share between threads and tasks. ``client_id`` names a principal, ``holder`` this process of it.
    """

    def __init__(self, caller: Caller, run: Run) -> None:
        self._caller, self._run, self._operations = caller, run, ClaimOperations(caller)

    @property
    def client_id(self) -> str:
        return str(self._caller.client_id)

    @property
    def holder(self) -> str:
        return self._caller.holder

    def call(
        self,
        tool: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
    ) -> ToolResult:
        """Call a tool by name: a plain dict in, the contract's result object out.

        ``None`` beside the arguments means not given. Raises `ToolError`, always with ``request_id``: for
        `Unavailable` with ``outcome_unknown``, repeat the call under that id to learn what became of it.
        """
        operation = self._caller.call(tool, arguments, request_id=request_id, fence=fence, holder=holder)
        return self._run(operation)

    def job_claim(
        self,
        *,
        kind: str | None = None,
        lease_seconds: int | None = None,
        request_id: str | None = None,
    ) -> contract.JobClaimResult:
        """Take one queued or expired job under a lease that only one caller can win.

        queued, or claimed with an expired lease, to claimed: the caller owns it, attempts rise by one, the fence
        rises. A takeover also records job.reclaimed, naming the former owner.

        kind: claim only this kind.
        lease_seconds: length of the lease; 300 when absent.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`.
        """
        arguments = {"kind": kind, "lease_seconds": lease_seconds}
        operation = self._caller.typed(contract.JobClaimResult, "job_claim", arguments, request_id=request_id)
        return self._run(operation)

    def job_complete(
        self,
        *,
        job_id: str,
        outcome: str,
        result_ref: str | None = None,
        request_id: str | None = None,
        fence: int | None = None,
    ) -> contract.JobCompleteResult:
        """End a claimed job as completed or failed, and keep a pointer at what came of it.

        claimed to completed or failed, for good. The same outcome again succeeds with idempotent:true and changes
        nothing. A lane never moves because a job ended.

        job_id: an id; any text that was not made here names nothing.
        result_ref: opaque pointer at the artifact or verdict, kept as given.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`, `JobNotFound`,
        `JobAlreadyTerminal`, `JobNotClaimed`, `LeaseExpired`.
        """
        arguments = {"job_id": job_id, "outcome": outcome, "result_ref": result_ref}
        operation = self._caller.typed(
            contract.JobCompleteResult, "job_complete", arguments, request_id=request_id, fence=fence
        )
        return self._run(operation)

    def job_create(
        self,
        *,
        kind: str,
        lane_id: str | None = None,
        payload: str | None = None,
        project: str | None = None,
        request_id: str | None = None,
        delay_seconds: float = 0.0,
    ) -> contract.JobCreateResult:
        """Create one durable job that an executor or the pump can claim.

        The job begins as queued, with no owner.

        kind: what sort of work this is; claims may ask for one kind.
        lane_id: the lane this job belongs to; its project is inherited.
        payload: opaque text for the executor, kept byte for byte.
        project: the project; absent or empty means untagged.
        delay_seconds: not claimable before that time is over; the library's own.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `LaneNotFound`, `ProjectMismatch`, `QuotaExceeded`.
        """
        arguments = {"kind": kind, "lane_id": lane_id, "payload": payload, "project": project}
        operation = self._caller.typed(
            contract.JobCreateResult, "job_create", arguments, request_id=request_id, also=delayed(delay_seconds)
        )
        return self._run(operation)

    def job_release(
        self,
        *,
        job_id: str,
        request_id: str | None = None,
        fence: int | None = None,
    ) -> contract.JobReleaseResult:
        """Give a claimed job back, so that another executor can claim it.

        claimed to queued: owner and lease are cleared, attempts are kept.

        job_id: an id; any text that was not made here names nothing.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`, `JobNotFound`,
        `JobNotClaimed`, `LeaseExpired`.
        """
        arguments = {"job_id": job_id}
        operation = self._caller.typed(
            contract.JobReleaseResult, "job_release", arguments, request_id=request_id, fence=fence
        )
        return self._run(operation)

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
    ) -> contract.LaneCreateResult:
        """Create one lane, a reviewable stream of work, under an open quorum.

        The lane begins as open, with no review and no merge; it inherits the quorum's project for good. Links are
        checked now and never again.

        quorum_id: an id; any text that was not made here names nothing.
        assignee_client_id: a live principal who may submit the lane for review.
        depends_on: a lane of the same quorum.
        task_id: a live task.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `QuorumNotOpen`, `UnknownClient`, `TaskNotFound`, `DependencyNotInQuorum`.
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
        operation = self._caller.typed(contract.LaneCreateResult, "lane_create", arguments, request_id=request_id)
        return self._run(operation)

    def lane_list(
        self,
        *,
        limit: int | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        state: str | None = None,
    ) -> contract.LaneListResult:
        """List the lanes the caller may see, newest first.

        Reads only; nothing is recorded.

        limit: page size, clamped to 1..100; 50 when absent.
        project: only this project; empty means untagged lanes.
        quorum_id: only this quorum.
        state: only this execution state.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`.
        """
        arguments = {"limit": limit, "project": project, "quorum_id": quorum_id, "state": state}
        operation = self._caller.typed(contract.LaneListResult, "lane_list", arguments)
        return self._run(operation)

    def lane_merge(
        self,
        *,
        lane_id: str,
        outcome: str,
        result_commit: str | None = None,
        request_id: str | None = None,
    ) -> contract.LaneMergeResult:
        """Record how merging a lane ended; nothing is executed.

        Records the outcome, and the commit when one is given. Execution and review state stay.

        lane_id: an id; any text that was not made here names nothing.
        result_commit: commit pointer; merged needs one.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `LaneNotMergeable`.
        """
        arguments = {"lane_id": lane_id, "outcome": outcome, "result_commit": result_commit}
        operation = self._caller.typed(contract.LaneMergeResult, "lane_merge", arguments, request_id=request_id)
        return self._run(operation)

    def lane_review(
        self,
        *,
        lane_id: str,
        decision: str,
        request_id: str | None = None,
    ) -> contract.LaneReviewResult:
        """Submit a lane for review, approve it, or ask for changes.

        Empty or changes_requested to pending on submit; pending to approved or changes_requested on a verdict.
        Execution state stays.

        lane_id: an id; any text that was not made here names nothing.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `ReviewClosed`, `NothingUnderReview`.
        """
        arguments = {"lane_id": lane_id, "decision": decision}
        operation = self._caller.typed(contract.LaneReviewResult, "lane_review", arguments, request_id=request_id)
        return self._run(operation)

    def lane_set_state(
        self,
        *,
        lane_id: str,
        state: str,
        request_id: str | None = None,
    ) -> contract.LaneSetStateResult:
        """Move one lane along its execution axis.

        open to in_progress; in_progress to done or failed; open or in_progress to cancelled. done, failed and
        cancelled never change.

        lane_id: an id; any text that was not made here names nothing.
        state: open, in_progress, done, failed or cancelled.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `IllegalLaneTransition`.
        """
        arguments = {"lane_id": lane_id, "state": state}
        operation = self._caller.typed(contract.LaneSetStateResult, "lane_set_state", arguments, request_id=request_id)
        return self._run(operation)

    def renew(self, claim: JobClaimResult, *, lease_seconds: int | None = None) -> JobRenewResult:
        """Hold a claimed job for ``lease_seconds`` (1 to 3,600) from now on; unless given, as long as at first.

        Only the current claim of its owner, while its lease is live, can be renewed. No event tells of it. Raises
        `JobNotFound`, `JobAlreadyTerminal`, `JobNotClaimed`, `LeaseExpired`, `Unauthenticated`, `InvalidArgument` or
        `Unavailable`.
        """
        return self._run(self._operations.renew(claim, lease_seconds=lease_seconds))

    def complete(self, claim: JobClaimResult, *, result_ref: str | None = None) -> JobCompleteResult:
        """End the claimed job as completed, under the fence of this claim. Raises as ``job_complete``."""
        return self._run(self._operations.complete(claim, result_ref=result_ref))

    def fail(self, claim: JobClaimResult, *, reason: str = "", result_ref: str | None = None) -> JobCompleteResult:
        """End the claimed job as failed and keep the reason, under the fence of this claim. Raises as ``job_complete``.

        A reason is cut to 512 characters; what cannot be UTF-8 in it is replaced.
        """
        return self._run(self._operations.fail(claim, reason=reason, result_ref=result_ref))

    def release(self, claim: JobClaimResult, *, delay_seconds: float = 0.0, reason: str = "") -> JobReleaseResult:
        """Give the claimed job back, not claimable before the delay is over, under the fence of this claim.

        ``delay_seconds`` is from 0 to 31,536,000 (a year), in steps of a millisecond. Raises as ``job_release``.
        """
        return self._run(self._operations.release(claim, delay_seconds=delay_seconds, reason=reason))

    def renew_many(
        self, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
    ) -> list[JobRenewResult | ToolError]:
        """Renew claims as `renew`; give in order the result of each, or the error that it alone met."""
        return self._run(self._operations.renew_many(claims, lease_seconds=lease_seconds))

    def claim_wait(
        self, kind: str | Sequence[str] | None = None, *, lease_seconds: int | None = None, timeout: float | None = None
    ) -> JobClaimResult:
        """Claim a job, waiting for one for ``timeout`` seconds, or for ever; false when the time is over.

        ``kind`` is one kind, several, or None for any. The wait itself takes no job: ending it early loses nothing,
        but for a claim made in that very moment. A caller that vanishes while it waits takes one job at most; it comes
        back when its lease expires. Raises as ``job_claim``.
        """
        return self._run(self._operations.claim_wait(kind, lease_seconds=lease_seconds, timeout=timeout))

    def wait_for_work(self, waiter: str, kinds: Sequence[str], timeout: float) -> bool:
        """Wait until work of these kinds (none: any) may be claimable, or ``timeout`` seconds; tell whether it may be.

        ``waiter`` is a name from `new_waiter`, one for each caller that waits. Raises as ``job_claim``.
        """
        return self._run(self._operations.wait_for_work(waiter, kinds, timeout))

    def leave(self, waiter: str) -> None:
        """Take back what `wait_for_work` registered, and end one that waits in another thread or loop."""
        self._run(self._operations.leave(waiter))

    def job(self, job_id: str) -> JobInfo:
        """Tell how a job stands. Raises `JobNotFound` also when the caller does not cover its project."""
        return self._run(self._operations.job(job_id))

    def wait(self, job_id: str, *, timeout: float | None = None) -> JobInfo:
        """Wait until a job has ended, looking at least once a second, and tell how.

        Raises `TimeoutError` when ``timeout`` seconds are over, and otherwise as `job`.
        """
        return self._run(self._operations.wait(job_id, timeout=timeout))

    def create_many(self, jobs: Iterable[Mapping[str, Any]]) -> list[JobCreateResult | ToolError]:
        """Create jobs, each given by the arguments of ``job_create`` and, if wanted, ``delay_seconds``.

        Gives in order each job's result, or the error that it alone met. When the outcome is unknown, ``job_create``
        can be asked again by the ``request_id`` of each, in their order. `RequestIdReused` then tells of one that was
        refused, and not made.
        """
        return self._run(self._operations.create_many(jobs))

    def claim_many(
        self, count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> list[JobClaimResult]:
        """Claim up to ``count`` jobs, each under a lease and a fence of its own.

        Raises as ``job_claim`` when no claim succeeded. A claim that was not as safe in time as was asked is given all
        the same; its ``durability`` tells. The leases begin at about the same time: claim no more than
        can be worked on at once.
        """
        return self._run(self._operations.claim_many(count, kind=kind, lease_seconds=lease_seconds))

    def end_many(self, endings: Iterable[JobOutcome]) -> list[JobCompleteResult | JobReleaseResult | ToolError]:
        """Let go of claims; give in order the result of each, or the error that it alone met."""
        return self._run(self._operations.end_many(endings))

    def complete_many(self, done: Iterable[tuple[JobClaimResult, str | None]]) -> list[JobCompleteResult | ToolError]:
        """Complete claims, each with its ``result_ref``; give in order the result of each, or the error that it met."""
        return self._run(self._operations.complete_many(done))

    def turn(
        self, endings: Iterable[JobOutcome], count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> tuple[list[JobCompleteResult | JobReleaseResult | ToolError], list[JobClaimResult]]:
        """Let go of claims and claim up to ``count`` jobs, at most 25, in their place: in one round trip.

        Gives as `end_many` and `claim_many`. Raises as ``job_claim`` only where there is nothing to end: otherwise the
        endings tell what went wrong, and there are no claims.
        """
        return self._run(self._operations.turn(endings, count, kind=kind, lease_seconds=lease_seconds))


class Registry:
    """What the tools check against: principals, tokens, quorums, tasks."""

    def __init__(self, operations: RegistryOperations, run: Run) -> None:
        self._operations, self._run = operations, run

    def add_principal(self, client_id: str, *, conductor: bool = False, grants: Iterable[str] = ()) -> bool:
        """Register a principal; give whether it is new.

        Adding one again with the very same facts changes nothing; with others it raises `PrincipalExists`.
        """
        return self._run(self._operations.add_principal(client_id, conductor=conductor, grants=grants))

    def grant(self, client_id: str, project: str) -> bool:
        """Grant a project, ``""`` for untagged work, ``"*"`` for star scope; give whether it is new."""
        return self._run(self._operations.grant(client_id, project))

    def revoke(self, client_id: str, project: str) -> bool:
        """Take a grant; give whether it was held."""
        return self._run(self._operations.revoke(client_id, project))

    def set_conductor(self, client_id: str, conductor: bool = True) -> bool:
        """Give or take the conductor role; give whether that changed anything."""
        return self._run(self._operations.set_conductor(client_id, conductor))

    def disable_principal(self, client_id: str) -> bool:
        """Let every call of a principal be refused as unauthenticated; give whether it was live."""
        return self._run(self._operations.disable_principal(client_id))

    def enable_principal(self, client_id: str) -> bool:
        """Let a disabled principal call again; give whether it was disabled."""
        return self._run(self._operations.enable_principal(client_id))

    def principals(self) -> list[Principal]:
        """List every principal, in the order in which they were added."""
        return self._run(self._operations.principals())

    def principals_page(self, after: str | None = None) -> tuple[list[Principal], str]:
        """List at most 100 principals, from a cursor on; give the cursor of the next page too, empty at the end."""
        return self._run(self._operations.principals_page(after))

    def open_quorum(self, project: str, participants: Iterable[str] = ()) -> str:
        """Open a quorum over a project (``""`` untagged, never ``"*"``) and give its id.

        Every participant must be a principal, else `UnknownPrincipal`.
        """
        return self._run(self._operations.open_quorum(project, participants))

    def close_quorum(self, quorum_id: str) -> bool:
        """Close a quorum to new lanes; give whether it was open."""
        return self._run(self._operations.close_quorum(quorum_id))

    def add_participant(self, quorum_id: str, client_id: str) -> bool:
        """Let a principal take part in a quorum; give whether that is new."""
        return self._run(self._operations.add_participant(quorum_id, client_id))

    def remove_participant(self, quorum_id: str, client_id: str) -> bool:
        """Take a principal out of a quorum; give whether it took part."""
        return self._run(self._operations.remove_participant(quorum_id, client_id))

    def quorums(self) -> list[Quorum]:
        """List every quorum, in the order in which they were opened."""
        return self._run(self._operations.quorums())

    def add_task(self, task_id: str | None = None) -> str:
        """Register a live task and give its id, a new UUID when none is given; a closed one raises `UnknownTask`."""
        return self._run(self._operations.add_task(task_id))

    def close_task(self, task_id: str) -> bool:
        """Close a task to new lanes; give whether it was live."""
        return self._run(self._operations.close_task(task_id))

    def tasks(self) -> list[Task]:
        """List every task, in the order in which they were added."""
        return self._run(self._operations.tasks())

    def issue_token(self, client_id: str, *, scope: str = "tools", expires_seconds: int | None = None) -> IssuedToken:
        """Issue an access token to a principal; its text is given here and kept nowhere.

        ``scope`` is what it is good for: ``tools``, ``tools:read``, ``ops:read``, ``ops:write`` or ``metrics``. Roles
        and grants stay the principal's. It expires after ``expires_seconds``, at most ten years; never when None.
        Raises `UnknownPrincipal`.
        """
        return self._run(self._operations.issue_token(client_id, scope=scope, expires_seconds=expires_seconds))

    def rotate_token(
        self, token_id: str, *, overlap_seconds: int = 86400, expires_seconds: int | None = None
    ) -> IssuedToken:
        """Issue a token in place of a live one, which is good for ``overlap_seconds`` more, or less if it ends sooner.

        Principal and scope are those of the old one. Raises `UnknownToken` or `TokenNotLive`.
        """
        return self._run(
            self._operations.rotate_token(token_id, overlap_seconds=overlap_seconds, expires_seconds=expires_seconds)
        )

    def revoke_token(self, token_id: str) -> bool:
        """Revoke a token from the very next call on; give whether it was not revoked before. Raises `UnknownToken`."""
        return self._run(self._operations.revoke_token(token_id))

    def tokens(self) -> list[Token]:
        """List every token that was issued, in that order, by its id. A token that expired is listed as live."""
        return self._run(self._operations.tokens())

    def tokens_page(self, after: str | None = None) -> tuple[list[Token], str]:
        """List at most 100 tokens, from a cursor on; give the cursor of the next page too, empty at the end."""
        return self._run(self._operations.tokens_page(after))


class Ops:
    """The operators' moves and looks beside the nine tools."""

    def __init__(self, operations: OpsOperations, run: Run) -> None:
        self._operations, self._run = operations, run

    def requeue(self, job_id: str, *, fence: int | None = None) -> None:
        """Queue an exhausted or failed job again, with no attempt used.

        With the ``fence`` that somebody saw, only when the job was not claimed since. Raises `JobNotFound`,
        `JobNotRequeueable`, `LeaseExpired` for another fence, or `Unavailable`.
        """
        self._run(self._operations.requeue(job_id, fence=fence))

    def cancel(self, job_id: str, reason: str) -> None:
        """End a job that has no outcome yet as failed, with a reason of 1 to 512 characters.

        Raises `JobNotFound`, `JobAlreadyTerminal`, `InvalidArgument` or `Unavailable`.
        """
        self._run(self._operations.cancel(job_id, reason))

    def expire(self) -> Expired:
        """Hold every job against the indexes, in bounded batches, and put back what is missing there.

        No state and no owner changes, and progress never waits for this: a claim finds expired work by itself.
        It finds what an edit by hand or a lost key made invisible. Takes one pass over the profile's keys.
        """
        return self._run(self._operations.expire())

    def job(self, job_id: str) -> dict[str, Any] | None:
        """Give one job as it is stored, or None; the payload stays where it is."""
        return self._run(self._operations.job(job_id))

    def lane(self, lane_id: str) -> dict[str, Any] | None:
        """Give one lane as it is stored, or None."""
        return self._run(self._operations.lane(lane_id))

    def payload(self, job_id: str) -> str:
        """Give a job's payload; empty when it has none."""
        return self._run(self._operations.payload(job_id))

    def requeue_many(self, job_ids: Iterable[str]) -> Bulk:
        """Queue exhausted or failed jobs again, with no attempt used: at most 1,000 at a time.

        Gives which were moved, and which were refused and why. Raises `Unavailable` when the queue takes no move;
        what was moved before that stands, and a repeat goes on from there.
        """
        return self._run(self._operations.requeue_many(job_ids))

    def cancel_many(self, job_ids: Iterable[str], reason: str) -> Bulk:
        """End jobs that have no outcome yet as failed, with a reason of 1 to 512 characters: at most 1,000 at a time.

        Gives and raises as `requeue_many`, and `InvalidArgument` for the reason.
        """
        return self._run(self._operations.cancel_many(job_ids, reason))

    def limit_kind(self, kind: str, most: int | None) -> bool:
        """Let at most ``most`` jobs of a kind run at a time over the whole profile; None lifts the limit.

        A claim skips a kind that has reached its limit; what runs already goes on. Gives whether that changed anything.
        Raises `InvalidArgument`, `LimitReached` when 50 kinds have a limit, or `Unavailable`.
        """
        return self._run(self._operations.limit_kind(kind, most))

    def kind_limits(self) -> dict[str, int]:
        """Give the kinds that have a limit of running jobs, by name; those that are paused left out."""
        return self._run(self._operations.kind_limits())

    def pause_kind(self, kind: str) -> bool:
        """Let no job of a kind be claimed; give whether that changed anything.

        What runs goes on, and creations are taken. A limit of the kind holds again when it is resumed. Raises
        `LimitReached` when 50 kinds are paused or have a limit.
        """
        return self._run(self._operations.pause_kind(kind))

    def resume_kind(self, kind: str) -> bool:
        """Let a paused kind be claimed again; give whether that changed anything."""
        return self._run(self._operations.resume_kind(kind))

    def pause_profile(self, reason: str = "") -> bool:
        """Refuse every write of the profile as `Unavailable`, for moving it; give whether that changed anything.

        Leases go on running out. Calls ride a short pause out, as they do an outage.
        """
        return self._run(self._operations.pause_profile(reason))

    def resume_profile(self) -> bool:
        """Let a paused profile take writes again; give whether that changed anything."""
        return self._run(self._operations.resume_profile())

    def drain(self, what: str, name: str) -> bool:
        """Let a ``principal``, a ``holder`` or a ``project`` claim nothing new; give whether that changed anything.

        What it holds it may complete, renew and release. Raises `UnknownPrincipal`, or `LimitReached` when 100 names
        are drained.
        """
        return self._run(self._operations.drain(what, name))

    def resume(self, what: str, name: str) -> bool:
        """Let what was drained claim again; give whether that changed anything."""
        return self._run(self._operations.resume(what, name))

    def drained(self) -> list[tuple[str, str]]:
        """Give what is drained: pairs of ``principal``, ``holder`` or ``project`` and its name."""
        return self._run(self._operations.drained())

    def paused_kinds(self) -> list[str]:
        """Give the kinds that are paused."""
        return self._run(self._operations.paused_kinds())

    def held_by(self, what: str, name: str) -> tuple[list[tuple[str, int]], bool]:
        """Give jobs that a principal, a holder or a project holds, each with its fence; and whether there may be more.

        Those whose lease is over are among them. There may be more where over 100 kinds have jobs.
        """
        return self._run(self._operations.held_by(what, name))

    def leases_of(self, what: str, name: str) -> tuple[list[str], bool]:
        """Give when each live lease of a principal, a holder or a project ends; and whether there may be more.

        What holds no live lease runs nothing, as far as the queue knows. There may be more where over 100 kinds have
        jobs.
        """
        return self._run(self._operations.leases_of(what, name))

    def hand_back(self, job_id: str, fence: int, reason: str = "") -> bool:
        """Give a job back to the queue while the claim with this fence is the current one; give whether it was.

        Its attempts are kept. Whoever held it hears `LeaseExpired` or `JobNotClaimed` from its next call on.
        """
        return self._run(self._operations.hand_back(job_id, fence, reason))

    def settings(self) -> dict[str, Value]:
        """Give every setting by name, as it is now."""
        return self._run(self._operations.settings())

    def change_setting(self, name: str, value: int | None) -> bool:
        """Set one setting, None for no bound; give whether that changed anything. Raises `InvalidArgument`."""
        return self._run(self._operations.change_setting(name, value))

    def reset_setting(self, name: str) -> bool:
        """Give one setting its default back; give whether that changed anything. Raises `InvalidArgument`."""
        return self._run(self._operations.reset_setting(name))

    def project_settings(self, project: str) -> dict[str, Value]:
        """Give what bounds one project: its own settings, or else the profile's."""
        return self._run(self._operations.project_settings(project))

    def change_project_setting(self, project: str, name: str, value: int | None) -> bool:
        """Set ``max_jobs`` or ``max_bytes`` of one project, None for no bound; give whether that changed anything."""
        return self._run(self._operations.change_project_setting(project, name, value))

    def reset_project_setting(self, project: str, name: str) -> bool:
        """Let the profile's setting hold for a project again; give whether that changed anything."""
        return self._run(self._operations.reset_project_setting(project, name))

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
    ) -> Page:
        """Give one page of jobs, newest change first; of a lane, newest creation first.

        ``status`` is one of queued, delayed, claimed, expired, exhausted, completed, failed, damaged.
        ``project=""`` asks for untagged jobs; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. A page may be short before the end: go on until ``cursor`` is empty. A job that moves while pages are
        read comes to the front.
        """
        return self._run(
            self._operations.jobs(
                status=status, kind=kind, project=project, lane_id=lane_id, owner=owner, limit=limit, cursor=cursor
            )
        )

    def look(self, job_id: str) -> dict[str, Any]:
        """Give one job as `jobs` lists it: ``status`` is how it stands now, ``state`` what is stored.

        Raises `JobNotFound`.
        """
        return self._run(self._operations.look(job_id))

    def explain(self, job_id: str) -> Explained:
        """Tell whether a job can be claimed now and, if not, the one reason why not and what would change that.

        Whoever could claim it is looked for among the 1,000 principals that were registered first. Raises
        `JobNotFound`.
        """
        return self._run(self._operations.explain(job_id))

    def explain_claim(self, client_id: str, kind: str | None = None, holder: str | None = None) -> ClaimExplained:
        """Tell what a claim of a principal would give now and, if nothing, why: one word of `CLAIM_REASONS`.

        ``kind`` is that of the claim, None for any; ``holder`` the process that would claim, where one may be drained.
        Neither may be empty.
        """
        return self._run(self._operations.explain_claim(client_id, kind, holder))

    def who(self) -> Holders:
        """Tell who holds claims: at most 1,800 claims are looked at, and ``more`` tells that there are others."""
        return self._run(self._operations.who())

    def lanes(
        self,
        *,
        state: str | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        assignee: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Page:
        """Give one page of lanes, newest creation first: the facts that ``lane_list`` shows.

        ``project=""`` asks for untagged lanes; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. Go on until ``cursor`` is empty.
        """
        return self._run(
            self._operations.lanes(
                state=state, project=project, quorum_id=quorum_id, assignee=assignee, limit=limit, cursor=cursor
            )
        )

    def event_before(self, since: str) -> str:
        """Give the id of the last event before an instant, for ``history(after=…)``; "0" when there is none.

        ``since`` is a length before the server's present (``90s``, ``15m``, ``2h``, ``7d``), an instant in ISO-8601,
        UTC where it names no zone, or ``0`` for the beginning of time. Raises `InvalidArgument` for any other text.
        """
        return self._run(self._operations.event_before(since))

    def has_begun(self) -> bool:
        """Tell whether anything ever happened in the profile: one that nobody has used is as good as none."""
        return self._run(self._operations.has_begun())

    def status(self, *, thorough: bool = True) -> Status:
        """Tell how the profile and its server stand.

        It counts up to 20,000 pairs of project and kind, 500 in one run of a script; with ``thorough=False``, for who
        looks every second, 1,000.
        """
        return self._run(self._operations.status(thorough=thorough))

    def history_head(self) -> tuple[int, str]:
        """Give the newest event's number and the head there, to be kept outside, and expected by `verify_page` one day.

        The head is the event's link, or the digest of the run that it ends. It is empty when there is no event, or when
        a version before 0.4.0 wrote it. Raises `Unavailable`.
        """
        return self._run(self._operations.history_head())

    def verify_page(
        self,
        after: Verified | dict[str, Any] | None = None,
        *,
        events: int = 20000,
        payloads: bool = False,
        expect: tuple[int, str] | None = None,
    ) -> Verified:
        """Walk about so many ``events``, a run to its end: the first ones, or those behind another page.

        Go on with the page before, or with its ``cursor``, until a page has none. ``payloads`` also holds each job's
        kind, lane and payload against the digest of its creation; that reads every payload. ``expect`` is the number
        of an event and the head that was kept of it. Both count when a walk begins. Raises `InvalidArgument` or
        `Unavailable`.
        """
        return self._run(self._operations.verify_page(after, events=events, payloads=payloads, expect=expect))

    def doctor_page(self, cursor: dict[str, Any] | None = None, *, repair: bool = False) -> DoctorPage:
        """Take one bounded step of the walk over the whole profile; pass its cursor on to take the next.

        A cursor is plain JSON and may be kept: another process goes on from there. With ``repair``, what can be mended
        is, each mend an event ``profile.repaired``; what a mend uncovers is found by walking once more. Meanwhile
        nothing is pruned. Raises `InvalidArgument` for a cursor that is none, or `Unavailable`, also where somebody
        else prunes or mends.
        """
        return self._run(self._operations.doctor_page(cursor, repair=repair))

    def keeping(self) -> Keeping:
        """Tell what the profile has, and what its settings let it keep."""
        return self._run(self._operations.keeping())

    def jobs_to_prune(self, last: JobsPage | None = None, *, whole: bool = False) -> JobsPage:
        """Read the next jobs that are kept no longer: at most 200, and with their payloads about a megabyte.

        ``last`` is a page that was read but not pruned, to look behind it. ``whole`` asks for facts and payloads too.
        """
        return self._run(self._operations.jobs_to_prune(last, whole=whole))

    def prune_jobs(self, page: JobsPage) -> Gone | None:
        """Delete the jobs of a page. One that has moved since stays; None when somebody else has pruned meanwhile."""
        return self._run(self._operations.prune_jobs(page))

    def events_to_trim(self, last: EventsPage | None = None) -> EventsPage:
        """Read the oldest events if they are kept no longer, at most 200; the newest event is always kept.

        ``last`` is a page that was read but not trimmed, to look behind it.
        """
        return self._run(self._operations.events_to_trim(last))

    def trim_history(self, page: EventsPage) -> bool:
        """Trim the events of a page; give whether that was done, for somebody else may have trimmed meanwhile."""
        return self._run(self._operations.trim_history(page))

    def take_maintenance(self, name: str, seconds: float) -> bool:
        """Take the lease under which one at a time prunes, or keep it for longer; give whether it is ``name``'s."""
        return self._run(self._operations.take_maintenance(name, seconds))

    def end_maintenance(self, name: str, jobs: int, events: int) -> bool:
        """Give that lease up, and tell in history how many jobs and events are gone, if any are."""
        return self._run(self._operations.end_maintenance(name, jobs, events))

    def export_page(self, cursor: str) -> ExportPage:
        """Read the page after a cursor, ``jobs:0`` or ``history:0`` at the beginning. Raises `InvalidArgument`.

        A page has at most 200 jobs, and payloads of about a megabyte, or 500 events.
        """
        return self._run(self._operations.export_page(cursor))

    def export_end(self) -> int:
        """Give the number of the newest event, where an export of this moment ends."""
        return self._run(self._operations.export_end())


class AsyncClient:
    """The nine tools in the name of one principal, on asyncio.

    Safe to share between threads and tasks. ``client_id`` names a principal, ``holder`` this process of it.
    """

    def __init__(self, caller: Caller, run: AsyncRun) -> None:
        self._caller, self._run, self._operations = caller, run, ClaimOperations(caller)

    @property
    def client_id(self) -> str:
        return str(self._caller.client_id)

    @property
    def holder(self) -> str:
        return self._caller.holder

    async def call(
        self,
        tool: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
    ) -> ToolResult:
        """Call a tool by name: a plain dict in, the contract's result object out.

        ``None`` beside the arguments means not given. Raises `ToolError`, always with ``request_id``: for
        `Unavailable` with ``outcome_unknown``, repeat the call under that id to learn what became of it.
        """
        operation = self._caller.call(tool, arguments, request_id=request_id, fence=fence, holder=holder)
        return await self._run(operation)

    async def job_claim(
        self,
        *,
        kind: str | None = None,
        lease_seconds: int | None = None,
        request_id: str | None = None,
    ) -> contract.JobClaimResult:
        """Take one queued or expired job under a lease that only one caller can win.

        queued, or claimed with an expired lease, to claimed: the caller owns it, attempts rise by one, the fence
        rises. A takeover also records job.reclaimed, naming the former owner.

        kind: claim only this kind.
        lease_seconds: length of the lease; 300 when absent.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`.
        """
        arguments = {"kind": kind, "lease_seconds": lease_seconds}
        operation = self._caller.typed(contract.JobClaimResult, "job_claim", arguments, request_id=request_id)
        return await self._run(operation)

    async def job_complete(
        self,
        *,
        job_id: str,
        outcome: str,
        result_ref: str | None = None,
        request_id: str | None = None,
        fence: int | None = None,
    ) -> contract.JobCompleteResult:
        """End a claimed job as completed or failed, and keep a pointer at what came of it.

        claimed to completed or failed, for good. The same outcome again succeeds with idempotent:true and changes
        nothing. A lane never moves because a job ended.

        job_id: an id; any text that was not made here names nothing.
        result_ref: opaque pointer at the artifact or verdict, kept as given.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`, `JobNotFound`,
        `JobAlreadyTerminal`, `JobNotClaimed`, `LeaseExpired`.
        """
        arguments = {"job_id": job_id, "outcome": outcome, "result_ref": result_ref}
        operation = self._caller.typed(
            contract.JobCompleteResult, "job_complete", arguments, request_id=request_id, fence=fence
        )
        return await self._run(operation)

    async def job_create(
        self,
        *,
        kind: str,
        lane_id: str | None = None,
        payload: str | None = None,
        project: str | None = None,
        request_id: str | None = None,
        delay_seconds: float = 0.0,
    ) -> contract.JobCreateResult:
        """Create one durable job that an executor or the pump can claim.

        The job begins as queued, with no owner.

        kind: what sort of work this is; claims may ask for one kind.
        lane_id: the lane this job belongs to; its project is inherited.
        payload: opaque text for the executor, kept byte for byte.
        project: the project; absent or empty means untagged.
        delay_seconds: not claimable before that time is over; the library's own.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `LaneNotFound`, `ProjectMismatch`, `QuotaExceeded`.
        """
        arguments = {"kind": kind, "lane_id": lane_id, "payload": payload, "project": project}
        operation = self._caller.typed(
            contract.JobCreateResult, "job_create", arguments, request_id=request_id, also=delayed(delay_seconds)
        )
        return await self._run(operation)

    async def job_release(
        self,
        *,
        job_id: str,
        request_id: str | None = None,
        fence: int | None = None,
    ) -> contract.JobReleaseResult:
        """Give a claimed job back, so that another executor can claim it.

        claimed to queued: owner and lease are cleared, attempts are kept.

        job_id: an id; any text that was not made here names nothing.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `RequestIdReused`, `JobNotFound`,
        `JobNotClaimed`, `LeaseExpired`.
        """
        arguments = {"job_id": job_id}
        operation = self._caller.typed(
            contract.JobReleaseResult, "job_release", arguments, request_id=request_id, fence=fence
        )
        return await self._run(operation)

    async def lane_create(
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
    ) -> contract.LaneCreateResult:
        """Create one lane, a reviewable stream of work, under an open quorum.

        The lane begins as open, with no review and no merge; it inherits the quorum's project for good. Links are
        checked now and never again.

        quorum_id: an id; any text that was not made here names nothing.
        assignee_client_id: a live principal who may submit the lane for review.
        depends_on: a lane of the same quorum.
        task_id: a live task.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `QuorumNotOpen`, `UnknownClient`, `TaskNotFound`, `DependencyNotInQuorum`.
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
        operation = self._caller.typed(contract.LaneCreateResult, "lane_create", arguments, request_id=request_id)
        return await self._run(operation)

    async def lane_list(
        self,
        *,
        limit: int | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        state: str | None = None,
    ) -> contract.LaneListResult:
        """List the lanes the caller may see, newest first.

        Reads only; nothing is recorded.

        limit: page size, clamped to 1..100; 50 when absent.
        project: only this project; empty means untagged lanes.
        quorum_id: only this quorum.
        state: only this execution state.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`.
        """
        arguments = {"limit": limit, "project": project, "quorum_id": quorum_id, "state": state}
        operation = self._caller.typed(contract.LaneListResult, "lane_list", arguments)
        return await self._run(operation)

    async def lane_merge(
        self,
        *,
        lane_id: str,
        outcome: str,
        result_commit: str | None = None,
        request_id: str | None = None,
    ) -> contract.LaneMergeResult:
        """Record how merging a lane ended; nothing is executed.

        Records the outcome, and the commit when one is given. Execution and review state stay.

        lane_id: an id; any text that was not made here names nothing.
        result_commit: commit pointer; merged needs one.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `LaneNotMergeable`.
        """
        arguments = {"lane_id": lane_id, "outcome": outcome, "result_commit": result_commit}
        operation = self._caller.typed(contract.LaneMergeResult, "lane_merge", arguments, request_id=request_id)
        return await self._run(operation)

    async def lane_review(
        self,
        *,
        lane_id: str,
        decision: str,
        request_id: str | None = None,
    ) -> contract.LaneReviewResult:
        """Submit a lane for review, approve it, or ask for changes.

        Empty or changes_requested to pending on submit; pending to approved or changes_requested on a verdict.
        Execution state stays.

        lane_id: an id; any text that was not made here names nothing.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `ReviewClosed`, `NothingUnderReview`.
        """
        arguments = {"lane_id": lane_id, "decision": decision}
        operation = self._caller.typed(contract.LaneReviewResult, "lane_review", arguments, request_id=request_id)
        return await self._run(operation)

    async def lane_set_state(
        self,
        *,
        lane_id: str,
        state: str,
        request_id: str | None = None,
    ) -> contract.LaneSetStateResult:
        """Move one lane along its execution axis.

        open to in_progress; in_progress to done or failed; open or in_progress to cancelled. done, failed and
        cancelled never change.

        lane_id: an id; any text that was not made here names nothing.
        state: open, in_progress, done, failed or cancelled.

        Raises `Unauthenticated`, `InvalidArgument`, `Unavailable`, `Internal`, `Denied`, `RequestIdReused`,
        `UnknownLane`, `IllegalLaneTransition`.
        """
        arguments = {"lane_id": lane_id, "state": state}
        operation = self._caller.typed(contract.LaneSetStateResult, "lane_set_state", arguments, request_id=request_id)
        return await self._run(operation)

    async def renew(self, claim: JobClaimResult, *, lease_seconds: int | None = None) -> JobRenewResult:
        """Hold a claimed job for ``lease_seconds`` (1 to 3,600) from now on; unless given, as long as at first.

        Only the current claim of its owner, while its lease is live, can be renewed. No event tells of it. Raises
        `JobNotFound`, `JobAlreadyTerminal`, `JobNotClaimed`, `LeaseExpired`, `Unauthenticated`, `InvalidArgument` or
        `Unavailable`.
        """
        return await self._run(self._operations.renew(claim, lease_seconds=lease_seconds))

    async def complete(self, claim: JobClaimResult, *, result_ref: str | None = None) -> JobCompleteResult:
        """End the claimed job as completed, under the fence of this claim. Raises as ``job_complete``."""
        return await self._run(self._operations.complete(claim, result_ref=result_ref))

    async def fail(
        self, claim: JobClaimResult, *, reason: str = "", result_ref: str | None = None
    ) -> JobCompleteResult:
        """End the claimed job as failed and keep the reason, under the fence of this claim. Raises as ``job_complete``.

        A reason is cut to 512 characters; what cannot be UTF-8 in it is replaced.
        """
        return await self._run(self._operations.fail(claim, reason=reason, result_ref=result_ref))

    async def release(self, claim: JobClaimResult, *, delay_seconds: float = 0.0, reason: str = "") -> JobReleaseResult:
        """Give the claimed job back, not claimable before the delay is over, under the fence of this claim.

        ``delay_seconds`` is from 0 to 31,536,000 (a year), in steps of a millisecond. Raises as ``job_release``.
        """
        return await self._run(self._operations.release(claim, delay_seconds=delay_seconds, reason=reason))

    async def renew_many(
        self, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
    ) -> list[JobRenewResult | ToolError]:
        """Renew claims as `renew`; give in order the result of each, or the error that it alone met."""
        return await self._run(self._operations.renew_many(claims, lease_seconds=lease_seconds))

    async def claim_wait(
        self, kind: str | Sequence[str] | None = None, *, lease_seconds: int | None = None, timeout: float | None = None
    ) -> JobClaimResult:
        """Claim a job, waiting for one for ``timeout`` seconds, or for ever; false when the time is over.

        ``kind`` is one kind, several, or None for any. The wait itself takes no job: ending it early loses nothing,
        but for a claim made in that very moment. A caller that vanishes while it waits takes one job at most; it comes
        back when its lease expires. Raises as ``job_claim``.
        """
        return await self._run(self._operations.claim_wait(kind, lease_seconds=lease_seconds, timeout=timeout))

    async def wait_for_work(self, waiter: str, kinds: Sequence[str], timeout: float) -> bool:
        """Wait until work of these kinds (none: any) may be claimable, or ``timeout`` seconds; tell whether it may be.

        ``waiter`` is a name from `new_waiter`, one for each caller that waits. Raises as ``job_claim``.
        """
        return await self._run(self._operations.wait_for_work(waiter, kinds, timeout))

    async def leave(self, waiter: str) -> None:
        """Take back what `wait_for_work` registered, and end one that waits in another thread or loop."""
        await self._run(self._operations.leave(waiter))

    async def job(self, job_id: str) -> JobInfo:
        """Tell how a job stands. Raises `JobNotFound` also when the caller does not cover its project."""
        return await self._run(self._operations.job(job_id))

    async def wait(self, job_id: str, *, timeout: float | None = None) -> JobInfo:
        """Wait until a job has ended, looking at least once a second, and tell how.

        Raises `TimeoutError` when ``timeout`` seconds are over, and otherwise as `job`.
        """
        return await self._run(self._operations.wait(job_id, timeout=timeout))

    async def create_many(self, jobs: Iterable[Mapping[str, Any]]) -> list[JobCreateResult | ToolError]:
        """Create jobs, each given by the arguments of ``job_create`` and, if wanted, ``delay_seconds``.

        Gives in order each job's result, or the error that it alone met. When the outcome is unknown, ``job_create``
        can be asked again by the ``request_id`` of each, in their order. `RequestIdReused` then tells of one that was
        refused, and not made.
        """
        return await self._run(self._operations.create_many(jobs))

    async def claim_many(
        self, count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> list[JobClaimResult]:
        """Claim up to ``count`` jobs, each under a lease and a fence of its own.

        Raises as ``job_claim`` when no claim succeeded. A claim that was not as safe in time as was asked is given all
        the same; its ``durability`` tells. The leases begin at about the same time: claim no more than
        can be worked on at once.
        """
        return await self._run(self._operations.claim_many(count, kind=kind, lease_seconds=lease_seconds))

    async def end_many(self, endings: Iterable[JobOutcome]) -> list[JobCompleteResult | JobReleaseResult | ToolError]:
        """Let go of claims; give in order the result of each, or the error that it alone met."""
        return await self._run(self._operations.end_many(endings))

    async def complete_many(
        self, done: Iterable[tuple[JobClaimResult, str | None]]
    ) -> list[JobCompleteResult | ToolError]:
        """Complete claims, each with its ``result_ref``; give in order the result of each, or the error that it met."""
        return await self._run(self._operations.complete_many(done))

    async def turn(
        self, endings: Iterable[JobOutcome], count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> tuple[list[JobCompleteResult | JobReleaseResult | ToolError], list[JobClaimResult]]:
        """Let go of claims and claim up to ``count`` jobs, at most 25, in their place: in one round trip.

        Gives as `end_many` and `claim_many`. Raises as ``job_claim`` only where there is nothing to end: otherwise the
        endings tell what went wrong, and there are no claims.
        """
        return await self._run(self._operations.turn(endings, count, kind=kind, lease_seconds=lease_seconds))


class AsyncRegistry:
    """What the tools check against: principals, tokens, quorums, tasks, on asyncio."""

    def __init__(self, operations: RegistryOperations, run: AsyncRun) -> None:
        self._operations, self._run = operations, run

    async def add_principal(self, client_id: str, *, conductor: bool = False, grants: Iterable[str] = ()) -> bool:
        """Register a principal; give whether it is new.

        Adding one again with the very same facts changes nothing; with others it raises `PrincipalExists`.
        """
        return await self._run(self._operations.add_principal(client_id, conductor=conductor, grants=grants))

    async def grant(self, client_id: str, project: str) -> bool:
        """Grant a project, ``""`` for untagged work, ``"*"`` for star scope; give whether it is new."""
        return await self._run(self._operations.grant(client_id, project))

    async def revoke(self, client_id: str, project: str) -> bool:
        """Take a grant; give whether it was held."""
        return await self._run(self._operations.revoke(client_id, project))

    async def set_conductor(self, client_id: str, conductor: bool = True) -> bool:
        """Give or take the conductor role; give whether that changed anything."""
        return await self._run(self._operations.set_conductor(client_id, conductor))

    async def disable_principal(self, client_id: str) -> bool:
        """Let every call of a principal be refused as unauthenticated; give whether it was live."""
        return await self._run(self._operations.disable_principal(client_id))

    async def enable_principal(self, client_id: str) -> bool:
        """Let a disabled principal call again; give whether it was disabled."""
        return await self._run(self._operations.enable_principal(client_id))

    async def principals(self) -> list[Principal]:
        """List every principal, in the order in which they were added."""
        return await self._run(self._operations.principals())

    async def principals_page(self, after: str | None = None) -> tuple[list[Principal], str]:
        """List at most 100 principals, from a cursor on; give the cursor of the next page too, empty at the end."""
        return await self._run(self._operations.principals_page(after))

    async def open_quorum(self, project: str, participants: Iterable[str] = ()) -> str:
        """Open a quorum over a project (``""`` untagged, never ``"*"``) and give its id.

        Every participant must be a principal, else `UnknownPrincipal`.
        """
        return await self._run(self._operations.open_quorum(project, participants))

    async def close_quorum(self, quorum_id: str) -> bool:
        """Close a quorum to new lanes; give whether it was open."""
        return await self._run(self._operations.close_quorum(quorum_id))

    async def add_participant(self, quorum_id: str, client_id: str) -> bool:
        """Let a principal take part in a quorum; give whether that is new."""
        return await self._run(self._operations.add_participant(quorum_id, client_id))

    async def remove_participant(self, quorum_id: str, client_id: str) -> bool:
        """Take a principal out of a quorum; give whether it took part."""
        return await self._run(self._operations.remove_participant(quorum_id, client_id))

    async def quorums(self) -> list[Quorum]:
        """List every quorum, in the order in which they were opened."""
        return await self._run(self._operations.quorums())

    async def add_task(self, task_id: str | None = None) -> str:
        """Register a live task and give its id, a new UUID when none is given; a closed one raises `UnknownTask`."""
        return await self._run(self._operations.add_task(task_id))

    async def close_task(self, task_id: str) -> bool:
        """Close a task to new lanes; give whether it was live."""
        return await self._run(self._operations.close_task(task_id))

    async def tasks(self) -> list[Task]:
        """List every task, in the order in which they were added."""
        return await self._run(self._operations.tasks())

    async def issue_token(
        self, client_id: str, *, scope: str = "tools", expires_seconds: int | None = None
    ) -> IssuedToken:
        """Issue an access token to a principal; its text is given here and kept nowhere.

        ``scope`` is what it is good for: ``tools``, ``tools:read``, ``ops:read``, ``ops:write`` or ``metrics``. Roles
        and grants stay the principal's. It expires after ``expires_seconds``, at most ten years; never when None.
        Raises `UnknownPrincipal`.
        """
        return await self._run(self._operations.issue_token(client_id, scope=scope, expires_seconds=expires_seconds))

    async def rotate_token(
        self, token_id: str, *, overlap_seconds: int = 86400, expires_seconds: int | None = None
    ) -> IssuedToken:
        """Issue a token in place of a live one, which is good for ``overlap_seconds`` more, or less if it ends sooner.

        Principal and scope are those of the old one. Raises `UnknownToken` or `TokenNotLive`.
        """
        return await self._run(
            self._operations.rotate_token(token_id, overlap_seconds=overlap_seconds, expires_seconds=expires_seconds)
        )

    async def revoke_token(self, token_id: str) -> bool:
        """Revoke a token from the very next call on; give whether it was not revoked before. Raises `UnknownToken`."""
        return await self._run(self._operations.revoke_token(token_id))

    async def tokens(self) -> list[Token]:
        """List every token that was issued, in that order, by its id. A token that expired is listed as live."""
        return await self._run(self._operations.tokens())

    async def tokens_page(self, after: str | None = None) -> tuple[list[Token], str]:
        """List at most 100 tokens, from a cursor on; give the cursor of the next page too, empty at the end."""
        return await self._run(self._operations.tokens_page(after))


class AsyncOps:
    """The operators' moves and looks beside the nine tools, on asyncio."""

    def __init__(self, operations: OpsOperations, run: AsyncRun) -> None:
        self._operations, self._run = operations, run

    async def requeue(self, job_id: str, *, fence: int | None = None) -> None:
        """Queue an exhausted or failed job again, with no attempt used.

        With the ``fence`` that somebody saw, only when the job was not claimed since. Raises `JobNotFound`,
        `JobNotRequeueable`, `LeaseExpired` for another fence, or `Unavailable`.
        """
        await self._run(self._operations.requeue(job_id, fence=fence))

    async def cancel(self, job_id: str, reason: str) -> None:
        """End a job that has no outcome yet as failed, with a reason of 1 to 512 characters.

        Raises `JobNotFound`, `JobAlreadyTerminal`, `InvalidArgument` or `Unavailable`.
        """
        await self._run(self._operations.cancel(job_id, reason))

    async def expire(self) -> Expired:
        """Hold every job against the indexes, in bounded batches, and put back what is missing there.

        No state and no owner changes, and progress never waits for this: a claim finds expired work by itself.
        It finds what an edit by hand or a lost key made invisible. Takes one pass over the profile's keys.
        """
        return await self._run(self._operations.expire())

    async def job(self, job_id: str) -> dict[str, Any] | None:
        """Give one job as it is stored, or None; the payload stays where it is."""
        return await self._run(self._operations.job(job_id))

    async def lane(self, lane_id: str) -> dict[str, Any] | None:
        """Give one lane as it is stored, or None."""
        return await self._run(self._operations.lane(lane_id))

    async def payload(self, job_id: str) -> str:
        """Give a job's payload; empty when it has none."""
        return await self._run(self._operations.payload(job_id))

    async def requeue_many(self, job_ids: Iterable[str]) -> Bulk:
        """Queue exhausted or failed jobs again, with no attempt used: at most 1,000 at a time.

        Gives which were moved, and which were refused and why. Raises `Unavailable` when the queue takes no move;
        what was moved before that stands, and a repeat goes on from there.
        """
        return await self._run(self._operations.requeue_many(job_ids))

    async def cancel_many(self, job_ids: Iterable[str], reason: str) -> Bulk:
        """End jobs that have no outcome yet as failed, with a reason of 1 to 512 characters: at most 1,000 at a time.

        Gives and raises as `requeue_many`, and `InvalidArgument` for the reason.
        """
        return await self._run(self._operations.cancel_many(job_ids, reason))

    async def limit_kind(self, kind: str, most: int | None) -> bool:
        """Let at most ``most`` jobs of a kind run at a time over the whole profile; None lifts the limit.

        A claim skips a kind that has reached its limit; what runs already goes on. Gives whether that changed anything.
        Raises `InvalidArgument`, `LimitReached` when 50 kinds have a limit, or `Unavailable`.
        """
        return await self._run(self._operations.limit_kind(kind, most))

    async def kind_limits(self) -> dict[str, int]:
        """Give the kinds that have a limit of running jobs, by name; those that are paused left out."""
        return await self._run(self._operations.kind_limits())

    async def pause_kind(self, kind: str) -> bool:
        """Let no job of a kind be claimed; give whether that changed anything.

        What runs goes on, and creations are taken. A limit of the kind holds again when it is resumed. Raises
        `LimitReached` when 50 kinds are paused or have a limit.
        """
        return await self._run(self._operations.pause_kind(kind))

    async def resume_kind(self, kind: str) -> bool:
        """Let a paused kind be claimed again; give whether that changed anything."""
        return await self._run(self._operations.resume_kind(kind))

    async def pause_profile(self, reason: str = "") -> bool:
        """Refuse every write of the profile as `Unavailable`, for moving it; give whether that changed anything.

        Leases go on running out. Calls ride a short pause out, as they do an outage.
        """
        return await self._run(self._operations.pause_profile(reason))

    async def resume_profile(self) -> bool:
        """Let a paused profile take writes again; give whether that changed anything."""
        return await self._run(self._operations.resume_profile())

    async def drain(self, what: str, name: str) -> bool:
        """Let a ``principal``, a ``holder`` or a ``project`` claim nothing new; give whether that changed anything.

        What it holds it may complete, renew and release. Raises `UnknownPrincipal`, or `LimitReached` when 100 names
        are drained.
        """
        return await self._run(self._operations.drain(what, name))

    async def resume(self, what: str, name: str) -> bool:
        """Let what was drained claim again; give whether that changed anything."""
        return await self._run(self._operations.resume(what, name))

    async def drained(self) -> list[tuple[str, str]]:
        """Give what is drained: pairs of ``principal``, ``holder`` or ``project`` and its name."""
        return await self._run(self._operations.drained())

    async def paused_kinds(self) -> list[str]:
        """Give the kinds that are paused."""
        return await self._run(self._operations.paused_kinds())

    async def held_by(self, what: str, name: str) -> tuple[list[tuple[str, int]], bool]:
        """Give jobs that a principal, a holder or a project holds, each with its fence; and whether there may be more.

        Those whose lease is over are among them. There may be more where over 100 kinds have jobs.
        """
        return await self._run(self._operations.held_by(what, name))

    async def leases_of(self, what: str, name: str) -> tuple[list[str], bool]:
        """Give when each live lease of a principal, a holder or a project ends; and whether there may be more.

        What holds no live lease runs nothing, as far as the queue knows. There may be more where over 100 kinds have
        jobs.
        """
        return await self._run(self._operations.leases_of(what, name))

    async def hand_back(self, job_id: str, fence: int, reason: str = "") -> bool:
        """Give a job back to the queue while the claim with this fence is the current one; give whether it was.

        Its attempts are kept. Whoever held it hears `LeaseExpired` or `JobNotClaimed` from its next call on.
        """
        return await self._run(self._operations.hand_back(job_id, fence, reason))

    async def settings(self) -> dict[str, Value]:
        """Give every setting by name, as it is now."""
        return await self._run(self._operations.settings())

    async def change_setting(self, name: str, value: int | None) -> bool:
        """Set one setting, None for no bound; give whether that changed anything. Raises `InvalidArgument`."""
        return await self._run(self._operations.change_setting(name, value))

    async def reset_setting(self, name: str) -> bool:
        """Give one setting its default back; give whether that changed anything. Raises `InvalidArgument`."""
        return await self._run(self._operations.reset_setting(name))

    async def project_settings(self, project: str) -> dict[str, Value]:
        """Give what bounds one project: its own settings, or else the profile's."""
        return await self._run(self._operations.project_settings(project))

    async def change_project_setting(self, project: str, name: str, value: int | None) -> bool:
        """Set ``max_jobs`` or ``max_bytes`` of one project, None for no bound; give whether that changed anything."""
        return await self._run(self._operations.change_project_setting(project, name, value))

    async def reset_project_setting(self, project: str, name: str) -> bool:
        """Let the profile's setting hold for a project again; give whether that changed anything."""
        return await self._run(self._operations.reset_project_setting(project, name))

    async def jobs(
        self,
        *,
        status: str | None = None,
        kind: str | None = None,
        project: str | None = None,
        lane_id: str | None = None,
        owner: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Page:
        """Give one page of jobs, newest change first; of a lane, newest creation first.

        ``status`` is one of queued, delayed, claimed, expired, exhausted, completed, failed, damaged.
        ``project=""`` asks for untagged jobs; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. A page may be short before the end: go on until ``cursor`` is empty. A job that moves while pages are
        read comes to the front.
        """
        return await self._run(
            self._operations.jobs(
                status=status, kind=kind, project=project, lane_id=lane_id, owner=owner, limit=limit, cursor=cursor
            )
        )

    async def look(self, job_id: str) -> dict[str, Any]:
        """Give one job as `jobs` lists it: ``status`` is how it stands now, ``state`` what is stored.

        Raises `JobNotFound`.
        """
        return await self._run(self._operations.look(job_id))

    async def explain(self, job_id: str) -> Explained:
        """Tell whether a job can be claimed now and, if not, the one reason why not and what would change that.

        Whoever could claim it is looked for among the 1,000 principals that were registered first. Raises
        `JobNotFound`.
        """
        return await self._run(self._operations.explain(job_id))

    async def explain_claim(self, client_id: str, kind: str | None = None, holder: str | None = None) -> ClaimExplained:
        """Tell what a claim of a principal would give now and, if nothing, why: one word of `CLAIM_REASONS`.

        ``kind`` is that of the claim, None for any; ``holder`` the process that would claim, where one may be drained.
        Neither may be empty.
        """
        return await self._run(self._operations.explain_claim(client_id, kind, holder))

    async def who(self) -> Holders:
        """Tell who holds claims: at most 1,800 claims are looked at, and ``more`` tells that there are others."""
        return await self._run(self._operations.who())

    async def lanes(
        self,
        *,
        state: str | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        assignee: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Page:
        """Give one page of lanes, newest creation first: the facts that ``lane_list`` shows.

        ``project=""`` asks for untagged lanes; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. Go on until ``cursor`` is empty.
        """
        return await self._run(
            self._operations.lanes(
                state=state, project=project, quorum_id=quorum_id, assignee=assignee, limit=limit, cursor=cursor
            )
        )

    async def event_before(self, since: str) -> str:
        """Give the id of the last event before an instant, for ``history(after=…)``; "0" when there is none.

        ``since`` is a length before the server's present (``90s``, ``15m``, ``2h``, ``7d``), an instant in ISO-8601,
        UTC where it names no zone, or ``0`` for the beginning of time. Raises `InvalidArgument` for any other text.
        """
        return await self._run(self._operations.event_before(since))

    async def has_begun(self) -> bool:
        """Tell whether anything ever happened in the profile: one that nobody has used is as good as none."""
        return await self._run(self._operations.has_begun())

    async def status(self, *, thorough: bool = True) -> Status:
        """Tell how the profile and its server stand.

        It counts up to 20,000 pairs of project and kind, 500 in one run of a script; with ``thorough=False``, for who
        looks every second, 1,000.
        """
        return await self._run(self._operations.status(thorough=thorough))

    async def history_head(self) -> tuple[int, str]:
        """Give the newest event's number and the head there, to be kept outside, and expected by `verify_page` one day.

        The head is the event's link, or the digest of the run that it ends. It is empty when there is no event, or when
        a version before 0.4.0 wrote it. Raises `Unavailable`.
        """
        return await self._run(self._operations.history_head())

    async def verify_page(
        self,
        after: Verified | dict[str, Any] | None = None,
        *,
        events: int = 20000,
        payloads: bool = False,
        expect: tuple[int, str] | None = None,
    ) -> Verified:
        """Walk about so many ``events``, a run to its end: the first ones, or those behind another page.

        Go on with the page before, or with its ``cursor``, until a page has none. ``payloads`` also holds each job's
        kind, lane and payload against the digest of its creation; that reads every payload. ``expect`` is the number
        of an event and the head that was kept of it. Both count when a walk begins. Raises `InvalidArgument` or
        `Unavailable`.
        """
        return await self._run(self._operations.verify_page(after, events=events, payloads=payloads, expect=expect))

    async def doctor_page(self, cursor: dict[str, Any] | None = None, *, repair: bool = False) -> DoctorPage:
        """Take one bounded step of the walk over the whole profile; pass its cursor on to take the next.

        A cursor is plain JSON and may be kept: another process goes on from there. With ``repair``, what can be mended
        is, each mend an event ``profile.repaired``; what a mend uncovers is found by walking once more. Meanwhile
        nothing is pruned. Raises `InvalidArgument` for a cursor that is none, or `Unavailable`, also where somebody
        else prunes or mends.
        """
        return await self._run(self._operations.doctor_page(cursor, repair=repair))

    async def keeping(self) -> Keeping:
        """Tell what the profile has, and what its settings let it keep."""
        return await self._run(self._operations.keeping())

    async def jobs_to_prune(self, last: JobsPage | None = None, *, whole: bool = False) -> JobsPage:
        """Read the next jobs that are kept no longer: at most 200, and with their payloads about a megabyte.

        ``last`` is a page that was read but not pruned, to look behind it. ``whole`` asks for facts and payloads too.
        """
        return await self._run(self._operations.jobs_to_prune(last, whole=whole))

    async def prune_jobs(self, page: JobsPage) -> Gone | None:
        """Delete the jobs of a page. One that has moved since stays; None when somebody else has pruned meanwhile."""
        return await self._run(self._operations.prune_jobs(page))

    async def events_to_trim(self, last: EventsPage | None = None) -> EventsPage:
        """Read the oldest events if they are kept no longer, at most 200; the newest event is always kept.

        ``last`` is a page that was read but not trimmed, to look behind it.
        """
        return await self._run(self._operations.events_to_trim(last))

    async def trim_history(self, page: EventsPage) -> bool:
        """Trim the events of a page; give whether that was done, for somebody else may have trimmed meanwhile."""
        return await self._run(self._operations.trim_history(page))

    async def take_maintenance(self, name: str, seconds: float) -> bool:
        """Take the lease under which one at a time prunes, or keep it for longer; give whether it is ``name``'s."""
        return await self._run(self._operations.take_maintenance(name, seconds))

    async def end_maintenance(self, name: str, jobs: int, events: int) -> bool:
        """Give that lease up, and tell in history how many jobs and events are gone, if any are."""
        return await self._run(self._operations.end_maintenance(name, jobs, events))

    async def export_page(self, cursor: str) -> ExportPage:
        """Read the page after a cursor, ``jobs:0`` or ``history:0`` at the beginning. Raises `InvalidArgument`.

        A page has at most 200 jobs, and payloads of about a megabyte, or 500 events.
        """
        return await self._run(self._operations.export_page(cursor))

    async def export_end(self) -> int:
        """Give the number of the newest event, where an export of this moment ends."""
        return await self._run(self._operations.export_end())
