"""Read and list jobs and claims."""

import json
import math
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal, get_args

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, UnknownLane
from shampoo_queue.contract.results import JobInfo, LaneRecord
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_name
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.queries import paging
from shampoo_queue.operations.queries.job_rows import decode_job
from shampoo_queue.operations.queries.lanes import read_lane
from shampoo_queue.operations.queries.paging import MAX_PAGE_SIZE, ListingStep, Page, clamp, encode_cursor, fill_page
from shampoo_queue.operations.queries.scope import Scope, check_choice, check_filters, run_query
from shampoo_queue.operations.queries.search import PayloadSearch
from shampoo_queue.operations.queries.status_merge import ASCENDING, DESCENDING, StatusMerge
from shampoo_queue.storage.codec import decode_text, decode_timestamp
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock

STATUSES: tuple[JobStatus, ...] = get_args(JobStatus)
"""A job's status is derived from its stored state, due time, lease and attempts."""

type StatusFilter = JobStatus | Literal["cancelled"]
STATUS_FILTERS: tuple[StatusFilter, ...] = (*STATUSES, "cancelled")
"""A cancelled job has the status `failed`, but can be listed apart."""

# The statuses that are listed from their own indexes, and the direction in which each is listed.
_INDEX_ORDER = {"delayed": ASCENDING, "retrying": ASCENDING} | dict.fromkeys(
    ("blocked", "claimed", "expired", "exhausted", "failed", "damaged"), DESCENDING
)
# Few jobs have these statuses, so their indexes find a batch's jobs sooner than reading a large batch would.
_RARE_STATUSES = ("claimed", "expired", "retrying", "exhausted", "damaged")
_MAX_COUNTED = 1_000


@dataclass(frozen=True, slots=True)
class JobPreview:
    """A job without its lane, and the start of its payload, whose full size is ``payload_bytes``."""

    job: JobInfo
    payload: str
    payload_bytes: int
    truncated: bool
    now: str


@dataclass(frozen=True, slots=True)
class ClaimList:
    """Claimed jobs, earliest lease expiry first. ``more`` means the list may be incomplete."""

    claims: tuple[JobInfo, ...]
    more: bool
    now: str


@remote("job.get.v1", "job_get")
def get_job(scope: Scope, job_id: str, *, payload: bool = False) -> Operation[JobInfo]:
    """Return a job with its options, attempts, errors and result, and with its `payload` if that is asked for.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
    """
    if payload:
        preview = yield from preview_job(scope, job_id, payload_bytes=contract.limit("payload"))
        job = preview.job.model_copy(update={"payload": preview.payload})
    else:
        job = (yield from preview_job(scope, job_id)).job
    return _with_lane(job, (yield from _find_lane(scope, job)))


def preview_job(scope: Scope, job_id: str, *, payload_bytes: int = 0) -> Operation[JobPreview]:
    """Return a job with the first ``payload_bytes`` of its payload. Errors are those of `get_job`."""
    size = clamp("payload_bytes", payload_bytes, contract.limit("payload"), minimum=0)
    now, row, details, payload, length = yield from run_query(scope, "job_get", encode_id(job_id), str(size))
    truncated = len(payload) < int(length)
    return JobPreview(
        job=decode_job(row, details),
        # Truncation can split the last character, so drop invalid bytes from a truncated payload.
        payload=payload.decode("utf-8", "ignore" if truncated else "replace"),
        payload_bytes=int(length),
        truncated=truncated,
        now=decode_timestamp(now),
    )


def _find_lane(scope: Scope, job: JobInfo) -> Operation[LaneRecord | None]:
    """Return a job's lane, or None if it has none or the scope may not see it."""
    if job.lane_id:
        with suppress(UnknownLane):
            return LaneRecord.model_validate((yield from read_lane(scope, job.lane_id, job.job_id)))
    return None


def _with_lane(job: JobInfo, lane: LaneRecord | None) -> JobInfo:
    return job.model_copy(update={"lane": lane}) if lane else job


def _add_lanes(scope: Scope, jobs: Sequence[JobInfo]) -> Operation[tuple[JobInfo, ...]]:
    """Return the jobs with their `lane` filled in, in one round trip.

    A lane is read once for each principal that holds some of its jobs, because a live lease gives access to it.
    """
    samples = {(job.lane_id, job.status == "claimed" and job.owner): job for job in jobs}
    found = yield from gather_all(_find_lane(scope, job) for job in samples.values())
    lanes = {job.lane_id: lane for job, lane in zip(samples.values(), found, strict=True) if lane}
    return tuple(_with_lane(job, lanes.get(job.lane_id)) for job in jobs)


def list_jobs(
    scope: Scope,
    *,
    status: JobStatus | None = None,
    waiting: bool = False,
    waiting_for: str | None = None,
    kind: str | None = None,
    project: str | None = None,
    lane_id: str | None = None,
    batch_id: str | None = None,
    group: str | None = None,
    owner: str | None = None,
    holder: str | None = None,
    search: str | None = None,
    limit: int = 100,
    cursor: str | None = None,
    brief: bool = False,
) -> Operation[Page[JobInfo]]:
    """Return one page of jobs, most recently created first.

    Without ``lane_id``, some statuses have their own index and order: claimed and expired jobs by the
    end of their lease, and blocked, failed, exhausted and damaged jobs by when they became so, all latest first;
    delayed and retrying jobs next due first. A batch's blocked, failed and delayed jobs are in the usual order.

    Args:
        status: `queued`, `delayed`, `retrying`, `blocked`, `claimed`, `expired`, `exhausted`, `completed`, `failed` or
            `damaged`.
        waiting: Only jobs that wait for a message, the longest wait first.
        waiting_for: The same, for the message of this name.
        project: Only jobs of this project; `""` selects untagged jobs.
        batch_id: Only jobs of this batch. A missing or hidden one raises `BatchNotFound`.
        group: Only jobs of this concurrency group.
        owner: Only jobs that this principal owns or finished.
        holder: Only jobs that this process holds or finished, as `workers` names it.
        search: Only jobs whose payload contains this text, ignoring case, or whose ID starts with it. JSON's escapes
            are decoded. Credentials are masked first, so they never match. Each page searches for about a second.
        limit: The page size, clamped to 1..100.
        cursor: The previous page's cursor. In those orders, a job that changes between pages can be skipped.
        brief: Do not read results, errors, attempt logs, progress or lanes, which makes a long scan faster.
    """
    filters = {"kind": kind, "project": project, "lane_id": lane_id, "batch_id": batch_id, "group": group}
    filters |= {"owner": owner, "holder": holder, "waiting_for": waiting_for}
    listing = JobListing(scope, status=status, waiting=waiting, search=search, brief=brief, keep=None, **filters)
    return (yield from listing.read_page(limit, cursor))


class JobListing:
    """One pass over the pages of `list_jobs`, whose arguments it takes.

    For several pages, this is cheaper than `list_jobs`, which must visit every queue again for each page of a status.
    ``keep`` is a filter that Redis cannot apply.
    """

    def __init__(
        self,
        scope: Scope,
        *,
        status: StatusFilter | None = None,
        waiting: bool = False,
        waiting_for: str | None = None,
        search: str | None = None,
        brief: bool = False,
        keep: Callable[[JobInfo], bool] | None = None,
        **filters: str | None,
    ) -> None:
        if status == "cancelled":
            status, filters["cancelled"] = "failed", "1"
        check_choice("status", status, STATUSES)
        inbox = {}
        if waiting or waiting_for is not None:
            inbox = _select_inbox(status, waiting_for)
            status = "delayed"
        where = check_filters(status=status, **filters)
        # A search discards most jobs, so it reads the details only of its matches. A result can have a megabyte.
        details = "" if brief or search is not None else "details"
        self._scope = scope
        self._compared = [*where, "waiting_for"] if inbox else list(where)
        self._search = search
        self._brief = brief
        has_index = status in (_RARE_STATUSES if "batch_id" in where else _INDEX_ORDER) and "lane_id" not in where
        self._by_status = has_index or bool(inbox)
        self._read: Callable[[str, int], Operation[ListingStep[JobInfo]]]
        if status and self._by_status:
            self._read = StatusMerge(scope, json.dumps(where | inbox), details, _INDEX_ORDER[status]).read
        else:
            self._read = partial(_read_in_order, scope, json.dumps(where), details)
        if keep:
            self._read = partial(_read_kept, self._read, keep)
        # List damaged jobs without a time limit. All projects share their index, so the cursor of a page that ended
        # early could reveal the ID of a job that the caller may not see.
        self._seconds = math.inf if self._by_status and status == "damaged" else paging.PAGE_SECONDS

    def read_page(self, limit: int, cursor: str | None) -> Operation[Page[JobInfo]]:
        """Return the next page. After the first, ``cursor`` must be that of the previous page."""
        limit = clamp("limit", limit, MAX_PAGE_SIZE)
        cursor = encode_cursor(cursor, with_job_id=self._by_status)
        if self._search is None:
            page = yield from fill_page(self._read, cursor, limit, self._seconds)
        else:
            searcher = PayloadSearch(self._scope, self._read, self._search)
            page = yield from fill_page(searcher.read, cursor, limit, self._seconds)
            page = replace(page, searched=searcher.searched)
        if self._brief:
            return page
        jobs = page.entries
        if self._search is not None:
            jobs = tuple(filter(None, (yield from gather_all(map(self._read_again, jobs)))))
        return replace(page, entries=(yield from _add_lanes(self._scope, jobs)))

    def _read_again(self, listed: JobInfo) -> Operation[JobInfo | None]:
        """Return a job with its details, or None if it has been deleted or no longer passes the filters."""
        try:
            job = (yield from preview_job(self._scope, listed.job_id)).job
        except JobNotFound:
            return None
        return job if all(getattr(job, name) == getattr(listed, name) for name in self._compared) else None


def _select_inbox(status: str | None, name: str | None) -> dict[str, str]:
    """Return the filter of `job_list_by_status.lua` for the jobs that wait for a message."""
    if status not in (None, "delayed"):
        raise InvalidArgument(f"a job that waits for a message is delayed, never {status}: omit the status")
    return {"inbox": "" if name is None else check_name("waiting_for", name, max_length=contract.limit("value_name"))}


def count_listed(scope: Scope, /, **filters: Any) -> Operation[tuple[int, bool]]:
    """Return how many jobs pass the filters of `list_jobs`, and whether there may be more.

    This reads up to 1,000 jobs, so it is for the numbers that no counter has.
    """
    listing = JobListing(scope, brief=True, **filters)
    count, cursor = 0, None
    deadline = clock.now() + paging.PAGE_SECONDS
    while cursor != "" and count < _MAX_COUNTED and clock.now() < deadline:
        jobs = yield from listing.read_page(MAX_PAGE_SIZE, cursor)
        count += len(jobs.entries)
        cursor = jobs.cursor
    return count, bool(cursor)


def list_pending_jobs(scope: Scope, batch_id: str, count: int) -> Operation[Page[JobInfo]]:
    """Return the newest jobs that a batch counts as pending, in brief."""
    filters = json.dumps(check_filters(status="pending", batch_id=batch_id))
    return fill_page(partial(_read_in_order, scope, filters, ""), "", count, paging.PAGE_SECONDS)


def list_dependents(scope: Scope, parent_id: str, count: int) -> Operation[Page[JobInfo]]:
    """Return the newest jobs that wait for a job or batch, or that have failed with it, in brief."""
    read = partial(_read_in_order, scope, json.dumps({"parent_id": encode_id(parent_id)}), "")
    waiting = partial(_read_kept, read, lambda job: parent_id in job.blocked_by)
    return fill_page(waiting, "", count, paging.PAGE_SECONDS)


def _read_kept(
    read: Callable[[str, int], Operation[ListingStep[JobInfo]]], keep: Callable[[JobInfo], bool], cursor: str, _: int
) -> Operation[ListingStep[JobInfo]]:
    now, cursor, jobs = yield from read(cursor, MAX_PAGE_SIZE)
    return now, cursor, {position: job for position, job in jobs.items() if keep(job)}


def _read_in_order(
    scope: Scope, filters: str, details: str, cursor: str, count: int
) -> Operation[ListingStep[JobInfo]]:
    now, stop, rows = yield from run_query(scope, "job_list", cursor, str(count), filters, details)
    return now, decode_text(stop), {decode_text(position): decode_job(*job) for position, *job in rows}


def list_claims(scope: Scope, /, *, limit: int | None = 100, **filters: str | None) -> Operation[ClaimList]:
    """Return claimed jobs in brief, whether their leases are live or expired.

    Args:
        limit: Return only the jobs whose leases end first, or all if None.
        filters: Values of `JobInfo` fields, such as ``kind``, ``project``, ``owner`` or ``holder``.
    """
    # Collect the jobs by ID to drop duplicates. A job can appear twice if its lease is renewed or expires mid-scan.
    claims: dict[str, JobInfo] = {}
    more = False
    for status in ("claimed", "expired", "exhausted"):
        where = json.dumps(check_filters(status=status, state="claimed", **filters))
        read = StatusMerge(scope, where, "", ASCENDING).read
        # With a limit, read only one page of exhausted jobs. Their index also holds jobs that were released on their
        # last attempt, so searching all of it for claimed jobs could take long.
        seconds = 0 if limit and status == "exhausted" else math.inf
        page = yield from fill_page(read, "", limit or sys.maxsize, seconds)
        claims |= {job.job_id: job for job in page.entries}
        more = more or bool(page.cursor)
    ordered = sorted(claims.values(), key=lambda job: (job.lease_until or job.changed_at, job.job_id))[:limit]
    return ClaimList(tuple(ordered), more or len(ordered) < len(claims), page.now)
