"""Explain why a job cannot be claimed, or why a principal's claim would return nothing."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import starmap
from typing import Any, NamedTuple, TypedDict

from shampoo_queue.contract.results import JobExplainResult, JobInfo
from shampoo_queue.contract.states import JOB_REASONS
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_name
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.queries.job_rows import decode_job
from shampoo_queue.operations.queries.scope import Scope, check_filters, run_query
from shampoo_queue.operations.reports.counts import QueueCounts
from shampoo_queue.operations.schedules import RUNNING_STATUSES, list_schedules
from shampoo_queue.storage.codec import decode_text, decode_timestamp
from shampoo_queue.storage.protocol import Operation

_MAX_PAIRS = 50
_UNSERVED = (
    "But no live worker serves its kind in its project, and nobody else has claimed such a job lately. "
    "Start a worker, or check the workers' kinds, projects and grants."
)
_WORKERS_PAUSED = "Every live worker that serves its kind in its project is paused."
_HOLDER_SILENT = (
    "Its worker has gone silent, and has probably crashed. If you know that it has, release the job instead of waiting."
)
_LEASE_EXPIRED = (
    "The last attempt's lease expired, because its worker stopped renewing it. Most likely the worker was killed, by "
    "a lack of memory or by a deploy that did not wait for its grace period. It may also have lost its connection, or "
    "been stalled by CPU-bound code. See why in that worker's log and exit status. For a job that needs much memory or "
    "CPU, set `runs_in='process'`. If you claim jobs yourself, renew them or raise `lease_seconds`."
)
# By the type of a cause; see `causes.lua`.
_PARENT_REMEDIES = {
    b"failed_job": "Retry the job that failed first, which brings this one back: `shampoo job retry {parent_id}`.",
    b"failed_batch": "Retry the failed batch, which brings this job back: `shampoo job retry --batch {parent_id}`.",
    b"deleted_parent": "It can run only without its parent: `shampoo job retry --ignore-parents {job_id}`.",
}

CLAIM_REASONS = {
    "claimable": "A claim would return a job now.",
    "unknown_principal": "No principal has this name. An operator can add it.",
    "disabled": "The principal is disabled. An operator can enable it.",
    "profile_paused": "The profile is paused. An operator can resume it.",
    "principal_drained": "The principal is paused. An operator can resume it.",
    "holder_drained": "The holder is paused. An operator can resume it.",
    "project_drained": "The next job's project is paused. An operator can resume it.",
    "kind_paused": "The next job's kind is paused. An operator can resume it.",
    "no_grants": "The principal has no grants. An operator can add one.",
    "rate_limited": "The next job's kind is at its rate limit, overall or for the job's group or project.",
    "kind_full": "The next job's kind is at its concurrency limit.",
    "group_full": "The next job's group is at its concurrency limit.",
    "slot_reserved": "The free slot of the next job's limit or group is reserved for a job that is ahead in line. The "
    "reservation ends after five seconds if no worker takes that job.",
    "group_delayed": "A worker has delayed the next job's whole group. An operator can end that with "
    "`shampoo job run-now` on a waiting job of the group.",
    "ttl_expired": "The next job's `ttl_seconds` have ended, so a claim will fail it and go on.",
    "all_delayed": "No job in the principal's projects is due yet.",
    "all_leased": "Every job that could run in the principal's projects is already claimed.",
    "none_due": "Every job that could run in the principal's projects is claimed or not due yet.",
    "all_blocked": "The jobs in the principal's projects are waiting for other jobs to end.",
    "all_exhausted": "The jobs in the principal's projects have no attempts left. An operator can retry them.",
    "damaged": "The next job's record is corrupt, so a claim will quarantine it. Run `shampoo doctor`.",
    "unindexed": "Jobs in the principal's projects are missing from the indexes. Run `shampoo doctor --repair`.",
    "other_projects": "Jobs are waiting only in projects outside the principal's grants.",
    "scheduled": "No job is waiting, but a schedule will create one if a worker or server is running.",
    "schedule_stopped": "No job is waiting, and the schedules are stopped. `shampoo schedule list` says why.",
    "nothing_queued": "There are no unfinished jobs that the principal could claim.",
}
"""The reason codes of `explain_claim` and their messages."""


class JobExplanation(JobExplainResult):
    """The result of ``job_explain``, with details for operators.

    Attributes:
        other_reasons: Further reason codes that also block the job.
        blocked_by: The jobs in its `after` and `after_any` that it still waits for.
        claimable_by: One principal that may claim the job. Set for operators only.
        partial: Only the first 1,000 principals were considered.
        workers_paused: Every live worker that serves the job is paused.
        holder_silent: The worker that holds the job has stopped sending heartbeats.
    """

    blocked_by: tuple[str, ...]
    other_reasons: tuple[str, ...]
    project: str
    owner: str
    holder: str
    claimable_by: str
    partial: bool
    workers_paused: bool = False
    holder_silent: bool = False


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
        reason: One of the diagnostic codes under "Why a claim is empty" in ``docs/reference/diagnostics.md``.
        until: When the reason stops applying, if waiting is enough.
        job_id: A job the principal could claim, if there is one.
        later: Jobs that are delayed, retrying or under a live lease.
        pairs: The first 50 combinations of project and kind that have jobs.
        partial: The search ended at a claimable job, so the counts may be too low.
    """

    principal: str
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
    rejection: bytes  # Why the principal cannot claim at all, or empty. If it is set, the reply ends here.
    cursor: bytes = b""
    # Per queue: its counts, a reason code, and the time until which that reason applies. The last two may be empty. If
    # the queue has no due jobs, the only code is `endless`: its next timer is that of a wait without an end.
    queues: Sequence[Any] = ()
    job_id: bytes = b""
    damaged: int = 0
    work_elsewhere: int = 0


class _JobReply(NamedTuple):
    now: bytes
    row: Sequence[Any]
    reason: bytes
    until: bytes
    other_reasons: Sequence[bytes]
    since: bytes
    jobs_ahead: int  # Negative if it is not known.
    kind_limit: int  # Negative if the kind has no limit.
    last_event: bytes
    claimable_by: bytes
    partial: int
    group_delayed_until: bytes
    unserved_jobs: int
    workers_paused: int
    holder_silent: int
    customer_rate: bytes  # Such as `100/m per group`, if that is why the job waits.
    causes: Sequence[Sequence[bytes]]  # Each has a type, a subject and a text; see `causes.lua`.


def advise_on_expiry(job: JobInfo) -> str:
    """Return the likely causes and the remedies if the job's last error is ``lease expired``, or an empty string."""
    return _LEASE_EXPIRED if job.state == "claimed" and job.status in ("expired", "exhausted") else ""


def _describe_customer_rate(job: JobInfo, rate: str) -> str:
    if rate.endswith("project"):
        return f"The job's project has used up the kind's rate limit of {rate}."
    if job.group:
        return f"The job's group has used up the kind's rate limit of {rate}."
    return f"The project's jobs without a group have used up the kind's rate limit of {rate}, which they share."


def explain_job(scope: Scope, job_id: str) -> Operation[JobExplanation]:
    """Explain whether the calling principal, or for an operator any principal, could claim a job now.

    Raises:
        JobNotFound: The job is missing or outside the scope.
    """
    return _explain_job(scope, job_id, "")


def observe_job(scope: Scope, job_id: str) -> Operation[JobExplanation]:
    """Explain whether the workers could claim a job now, to a principal that only watches. See `explain_job`."""
    return _explain_job(scope, job_id, "observer")


def _explain_job(scope: Scope, job_id: str, role: str) -> Operation[JobExplanation]:
    reply = _JobReply(*(yield from run_query(scope, "job_explain", encode_id(job_id), role)))
    job = decode_job(reply.row)
    reason = decode_text(reply.reason)
    other_reasons = tuple(map(decode_text, reply.other_reasons))
    message = JOB_REASONS[reason]
    if reply.customer_rate:
        message = _describe_customer_rate(job, decode_text(reply.customer_rate))
    if "group_delayed" in other_reasons:
        message += " " + JOB_REASONS["group_delayed"]
    is_deferred = reply.last_event == b"job.deferred"
    if job.stopping_until and reason in ("terminal", "delayed"):
        message = "The job is still stopping. That ends when its holder reports the stop, or its lease runs out."
    elif job.waiting_for and reason == "delayed":
        message = f"The job waits for the message {job.waiting_for!r}. Send it with `shampoo job send`."
        if job.also_waiting_for:
            message += f" It also waits for {', '.join(map(repr, job.also_waiting_for))}."
    elif job.waiting_for_batch and reason == "delayed":
        message = "The job waits for a batch that it has opened, and continues when that ends."
    elif reason in ("delayed", "group_delayed") and is_deferred and job.last_error:
        # Quote the deferral's text with repr. A worker wrote that text, so it may contain control characters.
        message += f" It was deferred: {job.last_error!r}."
    for cause, subject, _ in reply.causes:
        if remedy := _PARENT_REMEDIES.get(cause):
            message += " " + remedy.format(parent_id=decode_text(subject), job_id=job.job_id)
    if reply.workers_paused:
        message += " " + _WORKERS_PAUSED
    elif reply.unserved_jobs:
        message += " " + _UNSERVED
    if reply.holder_silent:
        message += " " + _HOLDER_SILENT
    if advice := advise_on_expiry(job):
        message += " " + advice
    return JobExplanation(
        **job.model_dump(include={"job_id", "kind", "project", "attempts", "max_attempts", "priority"}),
        group=job.group or "",
        group_limit=job.group_limit or 0,
        blocked_by=tuple(job.blocked_by),
        owner=job.owner or "",
        holder=job.holder or "",
        reason=reason,
        claimable=reason == "claimable",
        message=message,
        causes=[decode_text(text) for *_, text in reply.causes],
        until=decode_timestamp(reply.until),
        group_delayed_until=decode_timestamp(reply.group_delayed_until),
        since=decode_timestamp(reply.since),
        other_reasons=other_reasons,
        jobs_ahead=None if reply.jobs_ahead < 0 else reply.jobs_ahead,
        kind_limit=None if reply.kind_limit < 0 else reply.kind_limit,
        deferred=is_deferred,
        unserved=bool(reply.unserved_jobs),
        workers_paused=bool(reply.workers_paused),
        holder_silent=bool(reply.holder_silent),
        claimable_by=decode_text(reply.claimable_by),
        partial=bool(reply.partial),
        now=decode_timestamp(reply.now),
    )


def explain_claim(
    operator: Operator, principal: str, kind: str | None = None, holder: str | None = None
) -> Operation[ClaimExplanation]:
    """Explain what a principal's claim would return now.

    For operators only: the result can reveal that there are jobs outside the principal's grants.
    """
    principal = check_name("principal", principal)
    holder = "" if holder is None else check_name("holder", holder)
    arguments = principal, holder, check_filters(kind=kind).get("kind", "")
    rows: list[tuple[QueueCounts, str, str]] = []
    cursor = ""
    while True:
        reply = _ClaimReply(*(yield from run_query(operator, "claim_explain", *arguments, cursor)))
        rows += [(QueueCounts.parse(row), decode_text(code), decode_timestamp(end)) for row, code, end in reply.queues]
        cursor = decode_text(reply.cursor)
        if reply.job_id or not cursor:
            break
    rows.sort(key=lambda row: row[0].ready_at_ms or math.inf)
    queues = [queue for queue, _, _ in rows]
    pairs = [pair for pair in starmap(_explain_pair, rows) if pair["due"] or pair["later"]]
    until = ""
    if reply.rejection:
        reason = decode_text(reply.rejection)
    elif reply.job_id:
        reason = "claimable"
    elif pairs:
        reason, until = _main_reason(pairs)
    else:
        reason = _explain_no_work(reply, queues, kind)
    if reason == "nothing_queued":
        schedules = [each for each in (yield from list_schedules(Caller(principal))) if kind in (None, each["kind"])]
        until = min((each["next_at"] for each in schedules if each["status"] in RUNNING_STATUSES), default="")
        if until:
            reason = "scheduled"
        elif schedules:
            reason = "schedule_stopped"
    return ClaimExplanation(
        principal=principal,
        kind=kind,
        holder=holder,
        claimable=reason == "claimable",
        reason=reason,
        message=CLAIM_REASONS[reason],
        until=until,
        job_id=decode_text(reply.job_id),
        due=sum(pair["due"] for pair in pairs),
        later=sum(pair["later"] for pair in pairs),
        exhausted=sum(queue.jobs["exhausted"] for queue in queues),
        damaged=reply.damaged,
        pairs=tuple(pairs[:_MAX_PAIRS]),
        partial=bool(cursor),
        now=decode_timestamp(reply.now),
    )


def _explain_pair(queue: QueueCounts, reason: str, until: str) -> PairExplanation:
    due = queue.sum_jobs("queued", "expired")
    later = queue.sum_jobs("delayed", "retrying", "claimed")
    if not due:
        until = "" if reason == "endless" else decode_timestamp(queue.ready_at_ms or "")
        reason = _explain_none_due(queue)
    elif reason and reason not in CLAIM_REASONS:
        # The script gave a reason that applies only to a single job, such as `delayed`. So the index lists a job as
        # due, but the job's own record disagrees. Report that as a fault of the index.
        reason = "unindexed"
    return PairExplanation(project=queue.project, kind=queue.kind, due=due, later=later, reason=reason, until=until)


def _explain_none_due(queue: QueueCounts) -> str:
    if not queue.sum_jobs("delayed", "retrying"):
        return "all_leased"
    if not queue.jobs["claimed"]:
        return "all_delayed"
    return "none_due"


def _main_reason(pairs: Sequence[PairExplanation]) -> tuple[str, str]:
    """Return the reason code and ``until`` of the first pair with due jobs, or else of the one that is due next."""
    for pair in pairs:
        if pair["due"]:
            return pair["reason"] or "unindexed", pair["until"]
    reasons = {pair["reason"] for pair in pairs}
    until = next((pair["until"] for pair in pairs if pair["until"]), "")
    return pairs[0]["reason"] if len(reasons) == 1 else "none_due", until


def _explain_no_work(reply: _ClaimReply, queues: Sequence[QueueCounts], kind: str | None) -> str:
    if any(queue.jobs["blocked"] for queue in queues):
        return "all_blocked"
    if any(queue.jobs["exhausted"] for queue in queues):
        return "all_exhausted"
    if reply.damaged:
        return "damaged"
    if kind is None and any(queue.project_jobs > 0 for queue in queues):
        return "unindexed"
    if reply.work_elsewhere:
        return "other_projects"
    return "nothing_queued"
