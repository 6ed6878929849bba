"""Read-only queries for jobs, claims and lanes.

Each query takes a scope. A principal sees only what its grants cover: a hidden entry looks like a missing one and
leaves no gap in a page. An operator sees everything. Any query can raise `Unauthenticated`, `Unavailable` or
`InvalidArgument`.

Timestamps are ISO 8601 in UTC, ``now`` is the server's time, and unset text fields are empty strings. A cursor can hold
an event ID, so it reveals how many events the profile has had, but nothing else about hidden entries.
"""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar, get_args

from shampoo_queue import clock, contract
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, UnknownLane
from shampoo_queue.contract.results import JobRecord, LaneEntry, LaneRecord
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.operations.calls.arguments import check_progress, decode_errors, encode_id, is_integer, is_unicode
from shampoo_queue.operations.calls.caller import Caller, CallHeader, Operator
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.storage.codec import decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Operation, ScriptCall

T = TypeVar("T")
Scope = Caller | Operator
# One step of a listing: the server's time, the next cursor, and each entry under the cursor that continues after it.
_Batch = tuple[bytes, str, dict[str, T]]

STATUSES: tuple[str, ...] = get_args(JobStatus)
"""A job's status is derived from its stored state, due time, lease and attempts."""

PAGE_SECONDS = 1.0
"""How long a filtered listing searches before it returns a short page."""

_MAX_PAGE_SIZE = 100
_ASCENDING, _DESCENDING = 1, -1
# The statuses that have an index, and the direction in which each is listed.
_INDEX_ORDER = {"delayed": _ASCENDING} | dict.fromkeys(
    ("blocked", "claimed", "expired", "exhausted", "failed", "damaged"), _DESCENDING
)
_DECODERS: dict[str, Callable[[str], object]] = {
    "cancelled": bool,
    "priority": lambda text: -decode_int(text[1:]) if text.startswith("-") else decode_int(text),
    **dict.fromkeys(("attempts", "max_attempts", "group_limit", "fence", "event"), decode_int),
    **dict.fromkeys(("after", "blocked_by"), str.split),
    **dict.fromkeys(("lease_until", "due_at", "created_at", "changed_at"), decode_timestamp),
}


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """One page of a listing. A page can be short or empty before the end, so continue until ``cursor`` is empty."""

    entries: tuple[T, ...]
    cursor: str
    now: str


@dataclass(frozen=True, slots=True)
class JobDetail:
    """A job, its errors, its result and the start of its payload, whose full size is ``payload_bytes``."""

    job: JobRecord
    errors: list[contract.FailedAttempt]
    progress: contract.Progress | None
    result: str
    payload: str
    payload_bytes: int
    truncated: bool
    now: str


@dataclass(frozen=True, slots=True)
class ClaimList:
    """Claimed jobs, earliest lease expiry first. ``more`` means the list may be incomplete."""

    claims: tuple[JobRecord, ...]
    more: bool
    now: str


def run_query(scope: Scope, script: str, *arguments: str) -> Operation[Any]:
    """Run a repeatable script whose first argument selects principal or operator scope."""
    if isinstance(scope, Operator):
        return (yield ScriptCall(script, (*CallHeader(scope.operator), "operator", *arguments)))
    return (yield from scope.run_script(script, "", *arguments))


@remote("grant.list.v1", "lane_list")
def list_grants(caller: Caller) -> Operation[list[str]]:
    """Return the caller's own grants, sorted."""
    projects = yield from run_query(caller, "grant_list")
    return sorted(project.decode(errors="replace") for project in projects)


# Jobs


def get_job(scope: Scope, job_id: str, *, payload_bytes: int = 0) -> Operation[JobDetail]:
    """Return a job with the first ``payload_bytes`` of its payload.

    Raises:
        JobNotFound: The job is missing or outside the scope.
    """
    size = clamp("payload_bytes", payload_bytes, contract.limit("payload"), minimum=0)
    now, row, report, payload, length, errors, result = yield from run_query(
        scope, "job_get", encode_id(job_id), str(size)
    )
    progress = None
    with suppress(ValueError, InvalidArgument):  # unset or corrupt
        fraction, _, message = decode_text(report).partition(" ")
        progress = check_progress(float(fraction), message)
    truncated = len(payload) < int(length)
    return JobDetail(
        job=parse_row(JobRecord, row),
        errors=decode_errors(errors),
        progress=progress,
        result=decode_text(result),
        payload=payload.decode("utf-8", "ignore" if truncated else "replace"),  # A cut can split a character.
        payload_bytes=int(length),
        truncated=truncated,
        now=decode_timestamp(now),
    )


def list_jobs(
    scope: Scope,
    *,
    status: str | None = None,
    kind: str | None = None,
    project: str | None = None,
    lane_id: str | None = None,
    owner: str | None = None,
    limit: int = 100,
    cursor: str | None = None,
) -> Operation[Page[JobRecord]]:
    """Return one page of jobs, most recently created first.

    Without ``lane_id``, some statuses have their own index and order: claimed and expired jobs by the end of their
    lease, and blocked, failed, exhausted and damaged jobs by when they became so, all latest first; delayed jobs next
    due first.

    Args:
        status: `queued`, `delayed`, `blocked`, `claimed`, `expired`, `exhausted`, `completed`, `failed` or `damaged`.
        project: Only jobs of this project; `""` selects untagged jobs.
        owner: Only jobs that this principal owns or finished.
        limit: The page size, clamped to 1..100.
        cursor: The previous page's cursor. In those orders, a job that changes between pages can be skipped.
    """
    _check_choice("status", status, STATUSES)
    filters = json.dumps(check_filters(status=status, kind=kind, project=project, lane_id=lane_id, owner=owner))
    direction = None if lane_id else _INDEX_ORDER.get(status or "")
    read = partial(_read_by_status, scope, filters, direction) if direction else partial(_read_in_order, scope, filters)
    # All projects share the index of damaged jobs, so the cursor of a short page could name a hidden job.
    seconds = math.inf if direction and status == "damaged" else PAGE_SECONDS
    limit, cursor = clamp("limit", limit, _MAX_PAGE_SIZE), encode_cursor(cursor, with_job_id=bool(direction))
    return (yield from _fill_page(read, cursor, limit, seconds))


def _fill_page(
    read: Callable[[str, int], Operation[_Batch[T]]], cursor: str, limit: int, seconds: float
) -> Operation[Page[T]]:
    """Call ``read`` with a cursor and a count until the page is full, the listing ends or the time is up."""
    deadline = clock.now() + seconds
    found: dict[str, T] = {}
    while True:
        now, cursor, entries = yield from read(cursor, limit + 1 - len(found))  # One more shows if a page follows.
        found |= entries
        if len(found) > limit:
            cursor = list(found)[limit - 1]
        if not cursor or len(found) > limit or clock.now() >= deadline:
            return Page(tuple(found.values())[:limit], cursor, decode_timestamp(now))


def _read_in_order(scope: Scope, filters: str, cursor: str, count: int) -> Operation[_Batch[JobRecord]]:
    now, stop, rows = yield from run_query(scope, "job_list", cursor, str(count), filters)
    return now, decode_text(stop), {decode_text(position): parse_row(JobRecord, row) for position, row in rows}


def _read_by_status(
    scope: Scope, filters: str, direction: int, cursor: str, count: int
) -> Operation[_Batch[JobRecord]]:
    """Read the next jobs from each page of queues, and merge them in index order.

    The result ends where the first page stopped, because that page may have unread jobs beyond it.
    """
    rows, stops, next_queue = {}, set(), None
    while next_queue != b"":
        now, stop, page, next_queue = yield from run_query(
            scope, "job_list_by_status", str(direction), cursor, str(count), filters, decode_text(next_queue or "")
        )
        rows.update({decode_text(position): row for position, row in page})
        stops.add(decode_text(stop))
    jobs = {}
    for position in sorted({*rows, *stops} - {""}, key=_index_position, reverse=direction == _DESCENDING):
        if position in rows:
            jobs[position] = parse_row(JobRecord, rows[position])
        if position in stops:
            return now, position, jobs
    return now, "", jobs


def _index_position(cursor: str) -> tuple[int, str]:
    score, _, job_id = cursor.partition(":")
    return int(score), job_id


# Claims


def list_claims(scope: Scope, *, limit: int | None = 100, **filters: str | None) -> Operation[ClaimList]:
    """Return claimed jobs, whether their leases are live or expired.

    Args:
        limit: Return only the jobs whose leases end first, or all if None.
        filters: Values of `JobRecord` fields, such as ``kind``, ``project``, ``owner`` or ``holder``.
    """
    # By ID, because a lease that is renewed or expires during the scan appears twice.
    claims: dict[str, JobRecord] = {}
    more = False
    for status in ("claimed", "expired", "exhausted"):
        where = json.dumps(check_filters(status=status, state="claimed", **filters))
        read = partial(_read_by_status, scope, where, _ASCENDING)
        # Any number of exhausted jobs may have been released, so only a complete listing searches through them.
        seconds = 0 if limit and status == "exhausted" else math.inf
        page = yield from _fill_page(read, "", limit or sys.maxsize, seconds)
        claims |= {job["job_id"]: job for job in page.entries}
        more = more or bool(page.cursor)
    ordered = sorted(claims.values(), key=lambda job: (job["lease_until"], job["job_id"]))[:limit]
    return ClaimList(tuple(ordered), more or len(ordered) < len(claims), page.now)


# Lanes


def get_lane(scope: Scope, lane_id: str, job_id: str = "") -> Operation[dict[str, str]]:
    """Return a lane. A live lease on its job ``job_id`` gives access to a caller who is not in its quorum.

    Raises:
        UnknownLane: The lane is missing or outside the scope.
    """
    _, *fields = LaneRecord.model_fields
    _now, row = yield from run_query(scope, "lane_get", encode_id(lane_id), job_id, *fields)
    return dict(parse_row(LaneRecord, (lane_id, *row)))


def list_lanes(
    operator: Operator,
    *,
    state: str | None = None,
    project: str | None = None,
    quorum_id: str | None = None,
    assignee: str | None = None,
    limit: int = 100,
    cursor: str | None = None,
) -> Operation[Page[dict[str, str]]]:
    """Return one page of lanes, newest first. Filters and paging work as for jobs."""
    _check_choice("state", state, contract.LANE_STATES)
    where = check_filters(quorum_id=quorum_id, project=project, state=state, assignee=assignee)
    filters: list[str] = []
    for name in ("quorum_id", "project", "state"):
        filters += (name, where[name]) if name in where else ("", "")

    def read(cursor: str, _count: int) -> Operation[_Batch[dict[str, str]]]:
        now, rows = yield from run_query(operator, "lane_list", *filters, str(_MAX_PAGE_SIZE), cursor)
        lanes = {decode_text(position): parse_row(LaneEntry, row) for *row, position in rows}
        cursor = list(lanes)[-1] if len(rows) == _MAX_PAGE_SIZE else ""
        return now, cursor, {position: lane for position, lane in lanes.items() if assignee in (None, lane["assignee"])}

    return (yield from _fill_page(read, encode_cursor(cursor), clamp("limit", limit, _MAX_PAGE_SIZE), PAGE_SECONDS))


# Arguments and replies


def or_none(query: Operation[T]) -> Operation[T | None]:
    """Run a query for one job or lane, returning None if it is not found."""
    try:
        return (yield from query)
    except (JobNotFound, UnknownLane):
        return None


def parse_row(row_type: type, values: Iterable[Any]) -> Any:
    """Decode a reply into a dict. Its values come in the field order of a model or a TypedDict."""
    fields = zip(getattr(row_type, "model_fields", row_type.__annotations__), map(decode_text, values), strict=False)
    return {name: _DECODERS.get(name, str)(value) for name, value in fields}


def check_filters(**filters: Any) -> dict[str, str]:
    """Validate text filters, and return those that are not None as the scripts expect them."""
    given = {name: value for name, value in filters.items() if value is not None}
    max_length = contract.limit("project")
    for name, value in given.items():
        if value == "" and name != "project":  # An unset shell variable must not widen a query.
            raise InvalidArgument(f"{name} must not be empty; omit it to match everything")
        if not isinstance(value, str) or not is_unicode(value) or len(value) > max_length:
            raise InvalidArgument(f"{name} must be a string of at most {max_length} characters")
    return given | {name: encode_id(given[name]) for name in ("lane_id", "quorum_id") if name in given}


def _check_choice(name: str, value: str | None, choices: Sequence[str]) -> None:
    if value is not None and value not in choices:
        raise InvalidArgument(f"{name} must be {', '.join(choices[:-1])} or {choices[-1]}")


def encode_cursor(cursor: object, *, with_job_id: bool = False) -> str:
    """Validate a cursor, encoding the first page as an empty string."""
    if cursor is None or cursor == "":
        return ""
    pattern = r"[0-9]{1,18}(:[!-~]{1,128})?" if with_job_id else r"[0-9]{1,18}"
    if not isinstance(cursor, str) or not re.fullmatch(pattern, cursor):
        raise InvalidArgument(
            f"invalid cursor {contract.safe_name(cursor)}: pass the cursor returned with the previous page"
        )
    return cursor if with_job_id else str(int(cursor))


def clamp(name: str, value: object, maximum: int, *, minimum: int = 1) -> int:
    """Validate an integer argument and clamp it to a range."""
    if not is_integer(value):
        raise InvalidArgument(f"{name} must be an integer")
    return max(minimum, min(value, maximum))
