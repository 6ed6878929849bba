"""Explain why a job cannot be claimed, or why a principal's claim would return nothing."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypedDict

from shampoo_queue.contract import limit
from shampoo_queue.operations.arguments import check_name, encode_id
from shampoo_queue.operations.queries import Scope, encode_filter, parse_time, read_call, run_query
from shampoo_queue.operations.stats import count_projects
from shampoo_queue.storage.codec import decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Operation

JOB_REASONS = {
    "claimable": "The job can be claimed now.",
    "leased": "The job is claimed. It can be claimed again if the lease expires.",
    "delayed": "The job is not due yet.",
    "exhausted": "The job has no attempts left. An operator can requeue it.",
    "terminal": "The job has already finished.",
    "kind_full": "The job's kind is at its concurrency limit.",
    "kind_paused": "The job's kind is paused. An operator can resume it.",
    "project_drained": "The job's project is drained. An operator can resume it.",
    "profile_paused": "The profile is paused. An operator can resume it.",
    "principal_drained": "The principal that would claim the job is drained. An operator can resume it.",
    "holder_drained": "This holder is drained. An operator can resume it.",
    "no_principal_covers": "No enabled principal has a grant for the job's project. An operator can add one.",
    "behind_other_projects": "Principals with a wildcard grant serve the longest-waiting projects first.",
    "unindexed": "The job is missing from the indexes. Run `shampoo doctor --repair`.",
    "damaged": "The job's record is corrupt, so a claim will quarantine it.",
}
"""The reason codes of `explain_job` and their messages."""

CLAIM_REASONS = {
    "claimable": "A claim would return a job now.",
    "unknown_principal": "No principal has this name. An operator can add it.",
    "disabled": "The principal is disabled. An operator can enable it.",
    "profile_paused": "The profile is paused. An operator can resume it.",
    "principal_drained": "The principal is drained. An operator can resume it.",
    "holder_drained": "The holder is drained. An operator can resume it.",
    "project_drained": "The next job's project is drained. An operator can resume it.",
    "kind_paused": "The next job's kind is paused. An operator can resume it.",
    "no_grants": "The principal has no grants. An operator can add one.",
    "kind_full": "The next job's kind is at its concurrency limit.",
    "all_delayed": "No job in the principal's projects is due yet.",
    "all_leased": "Every job in the principal's projects is already claimed.",
    "none_due": "Every job in the principal's projects is claimed or not due yet.",
    "all_exhausted": "The jobs in the principal's projects have no attempts left. An operator can requeue them.",
    "damaged": "The next job's record is corrupt, so a claim will quarantine it. Run `shampoo doctor`.",
    "unindexed": "Jobs in the principal's projects are missing from the indexes. Run `shampoo doctor --repair`.",
    "other_projects": "Jobs are waiting only in projects outside the principal's grants.",
    "nothing_queued": "There are no unfinished jobs that the principal could claim.",
}
"""The reason codes of `explain_claim` and their messages."""


@dataclass(frozen=True, slots=True)
class JobExplanation:
    """Whether a job can be claimed now and, if not, why.

    Attributes:
        reason: A key of `JOB_REASONS`.
        until: When the reason stops applying, if waiting is enough.
        since: When the job became due.
        other_reasons: Further reason codes that also block the job.
        jobs_ahead: Jobs of the same project and kind that would be claimed first.
        claimable_by: One principal that may claim the job. Set for operators only.
        partial: Only the first 1,000 principals were considered.
    """

    job_id: str
    claimable: bool
    reason: str
    message: str
    until: str
    since: str
    other_reasons: tuple[str, ...]
    jobs_ahead: int
    kind: str
    kind_limit: int | None
    project: str
    attempts: int
    attempts_max: int
    owner: str
    holder: str
    claimable_by: str
    partial: bool
    now: str


class PairExplanation(TypedDict):
    """Job counts for one project and kind. ``reason`` is empty if the pair did not need to be examined."""

    project: str
    kind: str
    due: int
    later: int
    reason: str
    until: str


@dataclass(frozen=True, slots=True)
class ClaimExplanation:
    """What a principal's claim would return now. The counts cover that principal's projects.

    Attributes:
        reason: A key of `CLAIM_REASONS`.
        until: When the reason stops applying, if waiting is enough.
        job_id: A job the principal could claim, if there is one.
        later: Jobs that are delayed or under a live lease.
        pairs: The first 50 combinations of project and kind that have jobs.
        partial: A scan limit was reached, so the counts may be too low.
    """

    client_id: str
    kind: str | None
    holder: str
    claimable: bool
    reason: str
    message: str
    until: str
    job_id: str
    due: int
    later: int
    exhausted: int
    damaged: int
    pairs: tuple[PairExplanation, ...]
    partial: bool
    now: str


class _ClaimReply(NamedTuple):
    now: bytes
    reason: bytes
    until: bytes
    job_id: bytes
    partial: bytes
    due: bytes
    later: bytes
    exhausted: bytes
    damaged: bytes
    pairs: list[list[bytes]]
    wildcard: bytes
    cursor: bytes


def explain_job(scope: Scope, job_id: str) -> Operation[JobExplanation]:
    """Explain whether the calling principal, or for an operator any principal, could claim a job now.

    Raises:
        JobNotFound: The job is missing or outside the scope.
    """
    *values, partial, other_reasons = yield from run_query(scope, "job_explain", encode_id(job_id))
    fields = map(decode_text, values)
    now, reason, until, since, jobs_ahead, kind_limit, attempts, kind, project, owner, holder, claimable_by = fields
    return JobExplanation(
        job_id=job_id,
        claimable=reason == "claimable",
        reason=reason,
        message=JOB_REASONS[reason],
        until=decode_timestamp(until),
        since=decode_timestamp(since),
        other_reasons=tuple(map(decode_text, other_reasons)),
        jobs_ahead=decode_int(jobs_ahead),
        kind=kind,
        kind_limit=decode_int(kind_limit) if kind_limit else None,
        project=project,
        attempts=decode_int(attempts),
        attempts_max=limit("attempts"),
        owner=owner,
        holder=holder,
        claimable_by=claimable_by,
        partial=bool(partial),
        now=decode_timestamp(now),
    )


def explain_claim(
    profile: str, client_id: str, kind: str | None = None, holder: str | None = None
) -> Operation[ClaimExplanation]:
    """Explain what a principal's claim would return now.

    For operators only: the result can reveal that there are jobs outside the principal's grants.
    """
    client_id = check_name("client_id", client_id)
    holder = "" if holder is None else check_name("holder", holder)
    reply = yield from _simulate_claim(client_id, holder, encode_filter("kind", kind))
    reason = decode_text(reply.reason)
    if reason == "nothing_queued" and kind is None and reply.wildcard:
        # A wildcard grant covers every project, so any job that is still counted must be missing from the indexes.
        projects, _ = yield from count_projects(profile)
        if projects:
            reason = "unindexed"
    return ClaimExplanation(
        client_id=client_id,
        kind=kind,
        holder=holder,
        claimable=reason == "claimable",
        reason=reason,
        message=CLAIM_REASONS[reason],
        until=parse_time(reply.until),
        job_id=decode_text(reply.job_id),
        due=int(reply.due),
        later=int(reply.later),
        exhausted=int(reply.exhausted),
        damaged=int(reply.damaged),
        pairs=tuple(map(_parse_pair, reply.pairs)),
        partial=bool(reply.partial),
        now=parse_time(reply.now),
    )


def _simulate_claim(client_id: str, holder: str, kind: str) -> Operation[_ClaimReply]:
    """Search as far as a real claim would. If nothing is claimable, return the reply for the front of the queue."""
    first = reply = _ClaimReply._make((yield read_call(client_id, "claim_explain", kind, holder=holder)))
    while decode_text(reply.reason) != "claimable":
        if not reply.cursor:
            return first
        call = read_call(client_id, "claim_explain", kind, decode_text(reply.cursor), holder=holder)
        reply = _ClaimReply._make((yield call))
    return reply


def _parse_pair(row: Sequence[Any]) -> PairExplanation:
    project, kind, due, later, reason, until = map(decode_text, row)
    return PairExplanation(
        project=project, kind=kind, due=int(due), later=int(later), reason=reason, until=decode_timestamp(until)
    )
