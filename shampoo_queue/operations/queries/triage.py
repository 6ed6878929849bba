"""Group failures by cause, and select jobs to change in bulk.

Causes are computed when they are read, so workers pay nothing for them.
"""

import math
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import datetime
from itertools import batched, dropwhile
from typing import Any, NamedTuple

from shampoo_queue.contract.errors import InvalidArgument, JobNotFound
from shampoo_queue.contract.results import JobInfo
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations.queries.causes import generalize, identify_cause, identify_message
from shampoo_queue.operations.queries.paging import MAX_PAGE_SIZE, Page
from shampoo_queue.operations.queries.records import STATUS_FILTERS, STATUSES, JobListing, StatusFilter, preview_job
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock

Report = Callable[[str, int, int], None]  # progress: a label, a count, and the total or 0

FAILURE_STATUSES: tuple[JobStatus, ...] = ("retrying", "exhausted", "failed")
FAILURE_FILTERS: tuple[StatusFilter, ...] = (*FAILURE_STATUSES, "cancelled")
ACTION_STATUSES: dict[str, tuple[JobStatus, ...]] = {
    "retry": ("exhausted", "failed"),
    "run-now": ("retrying", "delayed"),
    "prioritize": ("queued", "delayed", "retrying", "blocked", "expired"),
    "cancel": tuple(status for status in STATUSES if status not in ("completed", "failed")),
}
CANCEL_REASON = "cancelled by an operator"
BATCH_CANCEL_REASON = "its batch was cancelled"  # the start of each reason that `batch_cancellation.lua` gives
MAX_GROUPED = 5_000
# How long `group_failures` reads each status, unless asked for all jobs.
_GROUP_SECONDS = 5
_CHUNK_JOBS = 100
_SAMPLE_SIZE = 20
_MAX_MESSAGES = 10
_MAX_TRACED_GROUPS = 100
_LOCAL_FILTERS = ("status", "cause", "error", "no_holder")  # those of a `JobFilter` that no listing takes as they are


class FailureMessage(NamedTuple):
    """The errors of a `FailureGroup` that differ only in numbers and IDs. ``text`` is one of them.

    Its ``cause`` selects only its ``jobs``, the ``retrying`` included.
    """

    cause: str
    text: str
    jobs: int
    retrying: int


@dataclass(slots=True)
class FailureGroup:
    """The jobs of one kind and label that failed the same way.

    Attributes:
        cause: Identifies the kind, the label and the error.
        count: The number of jobs. Those that are neither ``retrying`` nor ``exhausted`` have the status ``failed``.
        jobs: The latest 20 in brief, newest first.
        began_at: The earliest such failure that is still known.
        message_count: How many different messages the jobs have.
        messages: The ten commonest of those.
    """

    cause: str
    count: int = 0
    retrying: int = 0
    exhausted: int = 0
    jobs: list[JobInfo] = field(default_factory=list)
    began_at: datetime | None = None
    message_count: int = 0
    messages: list[FailureMessage] = field(default_factory=list)

    def has_cause(self, cause: str | None) -> bool:
        """Return whether this is the ID of the group, or of one of its ``messages``."""
        return cause in (self.cause, *(message.cause for message in self.messages))


@dataclass(frozen=True, slots=True)
class Failures:
    """Groups, largest first and cancellations last. ``partial`` means that some failures were not counted."""

    groups: list[FailureGroup]
    partial: bool


@dataclass(slots=True)
class Selection:
    """The jobs that a bulk action will change once it is confirmed."""

    # For each job ID, the event that must still be the job's latest, or 0 if any change is acceptable. The jobs are
    # changed in this order.
    events: dict[str, int] = field(default_factory=dict)
    sample: list[JobInfo] = field(default_factory=list)  # the first 20 jobs
    projects: set[str] = field(default_factory=set)  # those of all the jobs
    messages: set[str] = field(default_factory=set)  # the IDs of the jobs' messages, if the filter has a cause
    cancelled: int = 0  # how many of the jobs were taken only because of `with_cancelled`
    partial: bool = False  # the search stopped at a limit, so more jobs may match

    def chunks(self) -> Iterator[dict[str, int]]:
        """Split the jobs for a method such as ``retry_many``."""
        yield from map(dict, batched(self.events.items(), _CHUNK_JOBS, strict=False))


def describe_action(action: str, jobs: str) -> str:
    """Return a phrase such as "retry 3 jobs" or "run 3 jobs now"."""
    if action == "run-now":
        return f"run {jobs} now"
    return f"{action} {jobs}"


def date_cancel_reason() -> str:
    """Return the default reason of a bulk cancellation. It has the time, so that the cancellation is its own cause."""
    return f"{CANCEL_REASON} at {format_timestamp(time.time_ns() // 1_000_000)}"


def group_failures(
    scope: Scope,
    *,
    status: str | None = None,
    kind: str | None = None,
    project: str | None = None,
    batch_id: str | None = None,
    error: str | None = None,
    limit: int | None = MAX_GROUPED,
    report: Report = lambda *_: None,
) -> Operation[Failures]:
    """Group up to ``limit`` jobs of each failure status by kind and error. None reads them all.

    With ``error``, only the jobs count whose error or label contains that text, ignoring case.
    """

    def has_text(job: JobInfo) -> bool:
        return contains(job.last_error, error) or contains(job.label, error)

    where = JobFilter(kind=kind, project=project, batch_id=batch_id)
    groups: dict[str, FailureGroup] = {}
    messages: dict[str, _MessageCounts] = defaultdict(_MessageCounts)  # by cause
    # Count each job only once. A retrying job can fail again during the scan, and so be listed twice.
    seen: set[str] = set()
    oldest: dict[str, JobInfo] = {}  # by cause
    partial = False
    for listed in _choose_statuses(status):
        listing = where.open_listing(scope, listed, keep=has_text if error else None)
        cursor = None
        count = 0
        deadline = clock.now() + (_GROUP_SECONDS if limit else math.inf)
        while cursor != "" and count != limit and clock.now() < deadline:
            page = yield from listing.read_page(limit - count if limit else MAX_PAGE_SIZE, cursor)
            cursor = page.cursor
            count += len(page.entries)
            report(f"{listed} jobs read", count, 0)
            for job in page.entries:
                if job.job_id in seen:
                    continue
                seen.add(job.job_id)
                cause = identify_cause(job)
                group = groups.setdefault(cause, FailureGroup(cause))
                group.count += 1
                group.retrying += listed == "retrying"
                group.exhausted += listed == "exhausted"
                messages[cause].add(job, identify_message(job, cause))
                group.jobs = sorted([*group.jobs, job], key=lambda each: -each.last_event)[:_SAMPLE_SIZE]
                group.began_at = min(group.began_at or job.changed_at, job.changed_at)
                oldest[cause] = min(oldest.get(cause, job), job, key=lambda each: each.created_at)
        partial = partial or cursor != ""
    for cause, counts in messages.items():
        groups[cause].message_count = len(counts.jobs)
        groups[cause].messages = counts.list_commonest()
    ordered = sorted(groups.values(), key=lambda group: (group.jobs[0].cancelled, -group.count))
    for group in ordered[:_MAX_TRACED_GROUPS]:
        yield from _trace_beginning(scope, group, oldest[group.cause])
    return Failures(ordered, partial)


class _MessageCounts:
    """Counts the jobs of one cause by the IDs of their messages."""

    def __init__(self) -> None:
        self.jobs = Counter[str]()
        self.retrying = Counter[str]()
        self.texts: dict[str, str] = {}

    def add(self, job: JobInfo, message: str) -> None:
        self.texts.setdefault(message, job.last_error or "")
        self.jobs[message] += 1
        if job.status == "retrying":
            self.retrying[message] += 1

    def list_commonest(self) -> list[FailureMessage]:
        return [
            FailureMessage(message, self.texts[message], count, self.retrying[message])
            for message, count in self.jobs.most_common(_MAX_MESSAGES)
        ]


def _split_statuses(status: str | None, choices: Sequence[StatusFilter]) -> list[StatusFilter]:
    """Return the statuses in a filter, which commas separate, in the order of ``choices``."""
    names = [] if status is None else str(status).split(",")
    if not set(names) <= set(choices):
        raise InvalidArgument(f"status must be one of {', '.join(choices)}")
    return [choice for choice in choices if choice in names]


def _choose_statuses(status: str | None) -> Sequence[StatusFilter]:
    return _split_statuses(status, FAILURE_FILTERS) or FAILURE_STATUSES


def contains(text: str | None, part: str | None) -> bool:
    """Return whether a search for ``part`` finds an error or label."""
    return not part or _fold(part) in _fold(text or "")


def _fold(text: str) -> str:
    """Fold case and white space, because lists show an error on one line."""
    return re.sub(r"\s+", " ", text.lower())


def _trace_beginning(scope: Scope, group: FailureGroup, oldest: JobInfo) -> Operation[None]:
    """Move ``group.began_at`` back if the group's oldest job had the same error in its earlier attempts.

    This takes another query, because a listing has only each job's latest failure.
    """
    if oldest.attempts < 2 or oldest.cancelled:
        return
    with suppress(JobNotFound):
        errors = (yield from preview_job(scope, oldest.job_id)).job.errors
        for error in reversed(errors):
            if (error.type, generalize(error.message)) != (errors[-1].type, generalize(errors[-1].message)):
                break
            group.began_at = min(group.began_at or error.at, error.at)


@dataclass(frozen=True, slots=True)
class JobFilter:
    """The filters of `list_jobs`, plus the ``cause`` of a group or a message, and text in the last ``error``.

    ``status`` may be several, with commas between them. ``state`` is the stored one. ``no_holder`` selects the jobs
    whose owner named no holder.
    """

    status: str | None = None
    kind: str | None = None
    project: str | None = None
    lane_id: str | None = None
    owner: str | None = None
    search: str | None = None
    cause: str | None = None
    error: str | None = None
    batch_id: str | None = None
    holder: str | None = None
    group: str | None = None
    state: str | None = None
    no_holder: bool = False

    def matches(self, job: JobInfo) -> bool:
        """Return whether a job passes the filters that Redis does not apply."""
        if self.cause:
            cause = identify_cause(job)
            if self.cause != cause and self.cause != identify_message(job, cause):
                return False
        return contains(job.last_error, self.error) and not (self.no_holder and job.holder)

    def may_select(self, job: JobInfo) -> bool:
        """Return whether a bulk action may take a listed job.

        It takes a cancelled job only by its ``cause``, or if it was cancelled with the batch ``batch_id``. So such a
        job is not retried by accident.
        """
        is_named = self.cause or (self.batch_id and (job.reason or "").startswith(BATCH_CANCEL_REASON))
        return bool(is_named or not job.cancelled) and self.matches(job)

    def open_listing(self, scope: Scope, status: StatusFilter | None, **options: Any) -> JobListing:
        """Return a brief listing of the jobs with this status that pass the filters of `list_jobs`."""
        filters = {name: value for name, value in asdict(self).items() if name not in _LOCAL_FILTERS}
        return JobListing(scope, status=status, brief=True, **filters, **options)


def list_matching(scope: Scope, where: JobFilter, *, limit: int, cursor: str | None = None) -> Operation[Page[JobInfo]]:
    """Return one page of the matching jobs in brief, status by status. A cause or an error implies a failure.

    The cursor is a status and the cursor of its listing, such as ``failed/17:ID``.
    """
    if where.cause or where.error:
        statuses = _choose_statuses(where.status)
    else:
        statuses = _split_statuses(where.status, STATUS_FILTERS) or STATUSES
    first, _, position = (cursor or statuses[0]).partition("/")
    if first not in statuses:
        raise InvalidArgument("invalid cursor: pass the cursor returned with the previous page")
    jobs: list[JobInfo] = []
    now, searched = "", 0
    for status in dropwhile(lambda status: status != first, statuses):
        if len(jobs) == limit:
            return Page(tuple(jobs), f"{status}/", now, searched)
        listing = where.open_listing(scope, status, keep=where.matches)
        page = yield from listing.read_page(limit - len(jobs), position)
        jobs += page.entries
        searched += page.searched
        now, position = page.now, ""
        if page.cursor:
            return Page(tuple(jobs), f"{status}/{page.cursor}", now, searched)
    return Page(tuple(jobs), "", now, searched)


def select_jobs(
    scope: Scope,
    action: str,
    where: JobFilter,
    *,
    priority: int | None = None,
    with_cancelled: bool = False,
    limit: float = math.inf,
    seconds: float = math.inf,
    report: Report = lambda *_: None,
) -> Operation[Selection]:
    """Find the matching jobs to ``retry``, ``run-now``, ``prioritize`` or ``cancel``, without changing them.

    Delayed jobs are run now only if the filter names their status, so that no scheduled job starts by accident.
    Jobs that have ``priority`` already are left out. ``with_cancelled`` also takes the jobs that `may_select` refuses
    because they were cancelled.
    """
    eligible = ACTION_STATUSES[action]
    named: Sequence[str] = FAILURE_STATUSES if action in ("retry", "run-now") or where.cause else ()
    if where.status is not None:
        named = where.status.split(",")
        if set(named).isdisjoint(eligible):
            raise InvalidArgument(f"for {action}, status must be one of {', '.join(eligible)}")
    statuses: Sequence[JobStatus | None] = [status for status in eligible if status in named] if named else [None]
    # When filtering by status, owner, holder, cause or error, which can change, record each job's latest event. The
    # action then rejects jobs that have changed since. The other filters test values that never change, except the
    # group: cancelling a group must also reach the jobs that start meanwhile.
    guarded = any((*statuses, where.owner, where.holder, where.error))
    is_wanted = where.matches if with_cancelled else where.may_select
    selection = Selection()
    deadline = clock.now() + seconds
    started_at = None
    for status in reversed(statuses):
        listing = where.open_listing(scope, status)
        cursor = None
        while cursor != "":
            if len(selection.events) >= limit or clock.now() >= deadline:
                selection.partial = True
                break
            page = yield from listing.read_page(MAX_PAGE_SIZE, cursor)
            cursor = page.cursor
            started_at = started_at or datetime.fromisoformat(page.now)
            jobs = [job for job in page.entries if job.status in eligible and is_wanted(job)]
            jobs = [job for job in jobs if job.priority != priority]
            jobs = [job for job in jobs if job.job_id not in selection.events and job.created_at <= started_at]
            selection.events |= {job.job_id: job.last_event if guarded else 0 for job in jobs}
            if with_cancelled:
                selection.cancelled += sum(not where.may_select(job) for job in jobs)
            if where.cause:
                selection.messages |= {identify_message(job, where.cause) for job in jobs}
            selection.projects |= {job.project for job in jobs}
            selection.sample = [*selection.sample, *jobs][:_SAMPLE_SIZE]
            report("jobs found", len(selection.events), 0)
    selection.events = yield from _put_in_order(scope, action, selection.events)
    return selection


def _put_in_order(scope: Scope, action: str, events: dict[str, int]) -> Operation[dict[str, int]]:
    """Sort jobs by their creation for a retry, so that they start in their first order. Otherwise by latest event."""
    ranks = dict(events)
    if action == "retry":
        for job_ids in batched(events, _CHUNK_JOBS, strict=False):
            ranks.update(zip(job_ids, (yield from run_query(scope, "job_creations", *job_ids)), strict=True))
    # Jobs whose event is 0 all tie, so an ascending sort would leave them as they were listed, which is newest first.
    newest_first = sorted(events, key=ranks.__getitem__, reverse=True)
    return {job_id: events[job_id] for job_id in reversed(newest_first)}
