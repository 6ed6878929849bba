"""Read-only queries for jobs, claims and lanes.

Each query takes a scope. A principal sees only what its grants cover: a hidden entry looks like a missing one and
leaves no gap in a page. An operator sees everything. Any query can raise `Unauthenticated`, `Unavailable` or
`InvalidArgument`.

``now`` is the server's time in ISO 8601, and a lane's unset fields are empty strings. A cursor can hold an event ID, so
it reveals how many events the profile has had, but nothing else about hidden entries.
"""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Generic, TypeVar, cast, get_args

from typing_extensions import TypedDict

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument, UnknownLane
from shampoo_queue.contract.results import JobInfo, LaneEntry, LaneRecord, Progress
from shampoo_queue.contract.states import JobStatus, LaneState
from shampoo_queue.contract.text import encode_id, parse_id_prefix
from shampoo_queue.operations.calls.arguments import is_integer, is_unicode
from shampoo_queue.operations.calls.caller import Caller, CallHeader, Operator
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.queries.job_rows import decode_job, decode_progress
from shampoo_queue.storage.codec import decode_text, decode_timestamp
from shampoo_queue.storage.steps import Operation, ScriptCall, Sleep
from shampoo_queue.util import clock
from shampoo_queue.util.masking import mask_credentials

T = TypeVar("T")
Scope = Caller | Operator
# One step of a listing: the server's time, the next cursor, and the entries. Each entry's key is the cursor that
# continues the listing after that entry.
ListingStep = tuple[bytes, str, dict[str, T]]

STATUSES: tuple[JobStatus, ...] = get_args(JobStatus)
"""A job's status is derived from its stored state, due time, lease and attempts."""

PAGE_SECONDS = 1.0
"""How long a filtered listing searches before it returns a short page."""

MAX_QUEUE_PAGES = 20
"""Queries read 250 combinations of project and kind per call, and stop after this many calls unless thorough."""

MASK_SECONDS = 0.01
"""Masking or searching payloads pauses after this long, so that a server's event loop can serve other callers."""

_PAUSE_SECONDS = 0.002
_MAX_PAGE_SIZE = 100
_SEARCH_STEP = 200
_MAX_SEARCH_LENGTH = 1_000
# A payload is often JSON, a delivery's body is JSON inside that, and the body may have JSON in one of its strings.
_JSON_LEVELS = 3
_STRAY_BACKSLASH = re.compile(r'\\(?!["/bfnrt]|u[0-9a-fA-F]{4})')  # one that starts none of JSON's escapes
_SNIPPET_LENGTH = 120
_SNIPPET_BYTES = 2_048  # read far more than is shown, because masking and collapsing whitespace shorten the text
_ASCENDING = 1
_DESCENDING = -1
# The statuses that are listed from their own indexes, and the direction in which each is listed.
_INDEX_ORDER = {"delayed": _ASCENDING, "retrying": _ASCENDING} | dict.fromkeys(
    ("blocked", "claimed", "expired", "exhausted", "failed", "damaged"), _DESCENDING
)
# Few jobs have these statuses, so their indexes find a batch's jobs sooner than reading a large batch would.
_RARE_STATUSES = ("claimed", "expired", "retrying", "exhausted", "damaged")


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """One page of a listing. A page can be short or empty before the end, so continue until ``cursor`` is empty.

    For a search of payloads, ``searched`` is the number that were read for this page.
    """

    entries: tuple[T, ...]
    cursor: str
    now: str
    searched: int = 0


@dataclass(frozen=True, slots=True)
class Snippet:
    """What a list shows of a job: the start of its payload on one line, with credentials masked, and its progress."""

    payload: str
    progress: Progress | None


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


class LaneSummary(TypedDict):
    """A lane in a page of `Ops.lanes`. Times are in ISO 8601, and unset fields are empty strings."""

    lane_id: str
    quorum_id: str
    project: str
    state: str
    review_state: str
    merge_state: str
    assignee: str
    task_id: str
    result_commit: str
    created_at: str
    changed_at: str
    branch: str


class LaneNote(TypedDict):
    """A note in `LaneDetails`: a dict with the fields of `Note`."""

    number: int
    author: str
    at: str
    key: str
    text: str


class LaneDetails(LaneSummary):
    """A lane as `Ops.lane` returns it. ``note_count`` counts all its notes, and ``notes`` has up to 128 KiB of them."""

    depends_on: str
    repo: str
    base_ref: str
    worktree: str
    note_count: int
    notes: list[LaneNote]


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
    (job,) = yield from _add_lanes(scope, [job])
    return job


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


def _add_lanes(scope: Scope, jobs: Iterable[JobInfo]) -> Operation[tuple[JobInfo, ...]]:
    """Return the jobs with their `lane` filled in, where the scope may see that lane."""
    lanes: dict[str, LaneRecord] = {}
    result = []
    for job in jobs:
        if job.lane_id and job.lane_id not in lanes:
            with suppress(UnknownLane):
                fields = yield from get_lane(scope, job.lane_id, job.job_id)
                lanes[job.lane_id] = LaneRecord.model_validate(fields)
        if job.lane_id in lanes:
            result.append(job.model_copy(update={"lane": lanes[job.lane_id]}))
        else:
            result.append(job)
    return tuple(result)


def list_jobs(
    scope: Scope,
    *,
    status: JobStatus | None = None,
    kind: str | None = None,
    project: str | None = None,
    lane_id: str | None = None,
    batch_id: str | None = None,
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
        project: Only jobs of this project; `""` selects untagged jobs.
        batch_id: Only jobs of this batch. A missing or hidden one raises `BatchNotFound`.
        owner: Only jobs that this principal owns or finished.
        holder: Only jobs that this process holds or finished, as `workers` names it.
        search: Only jobs whose payload contains this text, ignoring case, or whose ID starts with it. JSON's escapes
            are decoded. Credentials are masked first, so they never match. Each page searches for about a second.
        limit: The page size, clamped to 1..100.
        cursor: The previous page's cursor. In those orders, a job that changes between pages can be skipped.
        brief: Do not read results, errors, attempt logs, progress or lanes, which makes a long scan faster.
    """
    check_choice("status", status, STATUSES)
    where = check_filters(
        status=status, kind=kind, project=project, lane_id=lane_id, batch_id=batch_id, owner=owner, holder=holder
    )
    filters = json.dumps(where)
    limit = clamp("limit", limit, _MAX_PAGE_SIZE)
    details = "" if brief else "details"
    by_status = status in (_RARE_STATUSES if batch_id else _INDEX_ORDER) and not lane_id
    read = partial(_read_in_order, scope, filters, details)
    if status and by_status:
        read = partial(_read_by_status, scope, filters, details, _INDEX_ORDER[status])
    # List damaged jobs without a time limit. All projects share their index, so the cursor of a page that ended early
    # could reveal the ID of a job that the caller may not see.
    seconds = math.inf if by_status and status == "damaged" else PAGE_SECONDS
    cursor = encode_cursor(cursor, with_job_id=by_status)
    if search is None:
        page = yield from fill_page(read, cursor, limit, seconds)
    else:
        searcher = _PayloadSearch(scope, read, search)
        page = yield from fill_page(searcher.read, cursor, limit, seconds)
        page = replace(page, searched=searcher.searched)
    if brief:
        return page
    jobs = yield from _add_lanes(scope, page.entries)
    return replace(page, entries=jobs)


def list_pending_jobs(scope: Scope, batch_id: str, count: int) -> Operation[Page[JobInfo]]:
    """Return the newest jobs that a batch counts as pending, in brief."""
    filters = json.dumps(check_filters(status="pending", batch_id=batch_id))
    return fill_page(partial(_read_in_order, scope, filters, ""), "", count, PAGE_SECONDS)


class _Pauses:
    """Interrupts long work on payloads every `MASK_SECONDS`."""

    def __init__(self) -> None:
        self._due_at = clock.now() + MASK_SECONDS

    def take_if_due(self) -> Operation[None]:
        if clock.now() >= self._due_at:
            yield Sleep(_PAUSE_SECONDS)
            self._due_at = clock.now() + MASK_SECONDS


class _PayloadSearch:
    """Wraps a listing's ``read`` function, and keeps only the jobs that match a search text.

    Payloads are searched here, after their credentials are masked. If Redis filtered them first, the response time
    would reveal whether a masked secret contains the text.
    """

    def __init__(self, scope: Scope, read: Callable[[str, int], Operation[ListingStep[JobInfo]]], text: str) -> None:
        if not isinstance(text, str) or not text.strip() or len(text) > _MAX_SEARCH_LENGTH:
            raise InvalidArgument(f"search must be 1 to {_MAX_SEARCH_LENGTH:,} characters; omit it to match everything")
        self._scope = scope
        self._read = read
        self._id_prefix = parse_id_prefix(text)
        self._text = text.casefold()
        self._pauses = _Pauses()
        self.searched = 0

    def read(self, cursor: str, _count: int) -> Operation[ListingStep[JobInfo]]:
        """Return the matches among the next jobs. Stop at the last job whose payload fits into one script reply."""
        now, cursor, jobs = yield from self._read(cursor, _SEARCH_STEP)
        payloads = yield from _read_masked(self._scope, list(jobs.values()), contract.limit("payload"))
        self.searched += len(payloads)
        if len(payloads) < len(jobs):
            cursor = list(jobs)[len(payloads) - 1]
        matches = {}
        for (position, job), each in zip(jobs.items(), payloads, strict=False):
            if (yield from self._matches(job, each.payload)):
                matches[position] = job
        return now, cursor, matches

    def _matches(self, job: JobInfo, payload: str) -> Operation[bool]:
        if self._id_prefix and job.job_id.startswith(self._id_prefix):
            return True
        for _ in range(_JSON_LEVELS):
            if self._text in payload.casefold():
                return True
            if "\\" not in payload:
                return False
            yield from self._pauses.take_if_due()
            payload = _unescape(payload)
        return self._text in payload.casefold()


def _unescape(text: str) -> str:
    """Decode JSON's escapes in a text that need not be valid JSON, and leave the rest of it unchanged.

    We turn the whole text into one JSON string and parse that. A call for each escape would block a server for long.
    """
    # Respell the escaped backslashes first, so that the later steps cannot mistake one for the start of an escape.
    text = text.replace(r"\\", r"\u005c")
    text = _STRAY_BACKSLASH.sub(r"\\u005c", text)
    text = text.replace(r"\"", '"').replace('"', r"\"")
    decoded: str = json.loads(f'"{text}"', strict=False)
    return decoded


def read_snippets(scope: Scope, jobs: Sequence[JobInfo]) -> Operation[dict[str, Snippet]]:
    """Return a snippet for each of a page's jobs, by ID. A job that no longer exists gets an empty snippet."""
    snippets: list[Snippet] = []
    while len(snippets) < len(jobs):
        for each in (yield from _read_masked(scope, jobs[len(snippets) :], _SNIPPET_BYTES)):
            line = " ".join(each.payload.split())
            if len(line) > _SNIPPET_LENGTH:
                line = line[: _SNIPPET_LENGTH - 1] + "…"
            snippets.append(replace(each, payload=line))
    return {job.job_id: snippet for job, snippet in zip(jobs, snippets, strict=True)}


def _read_masked(scope: Scope, jobs: Sequence[JobInfo], payload_bytes: int) -> Operation[list[Snippet]]:
    """Return the masked payloads and the progress of ``jobs``, in order.

    This makes one script call, so the list may end early. It always includes the first job.
    """
    if not jobs:
        return []
    rows = yield from run_query(scope, "job_previews", str(payload_bytes), *(job.job_id for job in jobs))
    snippets = []
    pauses = _Pauses()
    for progress, start, size in rows:
        yield from pauses.take_if_due()
        truncated = len(start) < size
        payload = mask_credentials(start.decode("utf-8", "ignore"), truncated=truncated)
        if truncated:
            payload += "…"
        snippets.append(Snippet(payload, decode_progress(progress) if progress else None))
    return snippets


def fill_page(
    read: Callable[[str, int], Operation[ListingStep[T]]], cursor: str, limit: int, seconds: float
) -> Operation[Page[T]]:
    """Call ``read`` with a cursor and a count until the page is full, the listing ends or the time is up."""
    deadline = clock.now() + seconds
    found: dict[str, T] = {}
    while True:
        # Ask for one entry more than the page needs, to learn whether another page follows.
        now, cursor, entries = yield from read(cursor, limit + 1 - len(found))
        found |= entries
        if len(found) > limit:
            cursor = list(found)[limit - 1]
        if not cursor or len(found) > limit or clock.now() >= deadline:
            return Page(tuple(found.values())[:limit], cursor, decode_timestamp(now))


def _read_in_order(
    scope: Scope, filters: str, details: str, cursor: str, count: int
) -> Operation[ListingStep[JobInfo]]:
    now, stop, rows = yield from run_query(scope, "job_list", cursor, str(count), filters, details)
    return now, decode_text(stop), {decode_text(position): decode_job(*job) for position, *job in rows}


def _read_by_status(
    scope: Scope, filters: str, details: str, direction: int, cursor: str, count: int
) -> Operation[ListingStep[JobInfo]]:
    """Read the next jobs of a status from all queues, and merge them in index order.

    Each script call covers some of the queues, and reports where it stopped. The result ends at the earliest of those
    positions, because there may be unread jobs beyond it.
    """
    rows = {}
    stops = set()
    queues = ""
    while True:
        now, stop, page, next_queues = yield from run_query(
            scope, "job_list_by_status", str(direction), cursor, str(count), filters, queues, details
        )
        rows.update({decode_text(position): job for position, *job in page})
        stops.add(decode_text(stop))
        queues = decode_text(next_queues)
        if not queues:
            break
    jobs = {}
    for position in sorted({*rows, *stops} - {""}, key=_index_position, reverse=direction == _DESCENDING):
        if position in rows:
            jobs[position] = decode_job(*rows[position])
        if position in stops:
            return now, position, jobs
    return now, "", jobs


def _index_position(cursor: str) -> tuple[int, str]:
    score, _, job_id = cursor.partition(":")
    return int(score), job_id


# Claims


def list_claims(scope: Scope, *, limit: int | None = 100, **filters: str | None) -> Operation[ClaimList]:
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
        read = partial(_read_by_status, scope, where, "", _ASCENDING)
        # With a limit, read only one page of exhausted jobs. Their index also holds jobs that were released on their
        # last attempt, so searching all of it for claimed jobs could take long.
        seconds = 0 if limit and status == "exhausted" else math.inf
        page = yield from fill_page(read, "", limit or sys.maxsize, seconds)
        claims |= {job.job_id: job for job in page.entries}
        more = more or bool(page.cursor)
    ordered = sorted(claims.values(), key=lambda job: (job.lease_until or job.changed_at, job.job_id))[:limit]
    return ClaimList(tuple(ordered), more or len(ordered) < len(claims), page.now)


# Lanes


def get_lane(
    scope: Scope, lane_id: str, job_id: str = "", *, notes_after: int | None = None
) -> Operation[dict[str, Any]]:
    """Return a lane. A live lease on its job ``job_id`` gives access to a caller who is not in its quorum.

    With ``notes_after``, the lane also has ``note_count`` and a page of the ``notes`` that follow that number.

    Raises:
        UnknownLane: The lane is missing or outside the scope.
    """
    _, *fields = LaneRecord.model_fields
    after = ""
    if notes_after is not None:
        if not is_integer(notes_after) or not 0 <= notes_after <= contract.limit("notes"):
            raise InvalidArgument(f"notes_after must be from 0 to {contract.limit('notes')}")
        after = str(notes_after)
    _now, row, count, entries = yield from run_query(scope, "lane_get", encode_id(lane_id), job_id, after, *fields)
    lane = _decode_lane(LaneRecord.model_fields, (lane_id, *row))
    if notes_after is None:
        return lane
    notes = [decode_note(number, entry) for number, entry in enumerate(entries, notes_after + 1)]
    return {**lane, "note_count": count, "notes": notes}


def decode_note(number: int, entry: bytes) -> dict[str, Any]:
    """Decode an entry of a lane's list of notes."""
    parts = decode_text(entry).split("\n", 3)
    # If the entry is corrupt, return all of it as the note's text.
    at, author, key, text = parts if len(parts) == 4 else ("", "", "", decode_text(entry))
    return {"number": number, "author": author, "at": decode_timestamp(at), "key": key, "text": text}


def list_lanes(
    operator: Operator,
    *,
    state: LaneState | None = None,
    project: str | None = None,
    quorum_id: str | None = None,
    assignee: str | None = None,
    limit: int = 100,
    cursor: str | None = None,
) -> Operation[Page[LaneSummary]]:
    """Return one page of lanes with their branches, newest first. Filters and paging work as for jobs."""
    check_choice("state", state, contract.LANE_STATES)
    where = check_filters(quorum_id=quorum_id, project=project, state=state, assignee=assignee)
    filters: list[str] = []
    for name in ("quorum_id", "project", "state"):
        if name in where:
            filters += (name, where[name])
        else:
            filters += ("", "")

    def read(cursor: str, _count: int) -> Operation[ListingStep[LaneSummary]]:
        now, rows = yield from run_query(operator, "lane_list", *filters, str(_MAX_PAGE_SIZE), cursor)
        lanes = {decode_text(position): cast(LaneSummary, decode_listed_lane(row)) for *row, position in rows}
        cursor = list(lanes)[-1] if len(rows) == _MAX_PAGE_SIZE else ""
        return now, cursor, {position: lane for position, lane in lanes.items() if assignee in (None, lane["assignee"])}

    return (yield from fill_page(read, encode_cursor(cursor), clamp("limit", limit, _MAX_PAGE_SIZE), PAGE_SECONDS))


# Arguments and replies


def decode_listed_lane(row: Iterable[Any]) -> dict[str, str]:
    """Decode a row of `lane_list.lua`, without its cursor. It has a `branch`, which the tool's result leaves out."""
    return _decode_lane((*LaneEntry.model_fields, "branch"), row)


def _decode_lane(names: Iterable[str], values: Iterable[Any]) -> dict[str, str]:
    lane = dict(zip(names, map(decode_text, values), strict=True))
    return lane | {name: decode_timestamp(lane[name]) for name in ("created_at", "changed_at")}


def check_filters(**filters: Any) -> dict[str, str]:
    """Validate text filters, and return those that are not None as the scripts expect them."""
    given = {name: value for name, value in filters.items() if value is not None}
    max_length = contract.limit("project")
    for name, value in given.items():
        # Reject an empty filter, so that an unset shell variable cannot widen a query. An empty project is valid:
        # it selects untagged work.
        if value == "" and name != "project":
            raise InvalidArgument(f"{name} must not be empty; omit it to match everything")
        if not isinstance(value, str) or not is_unicode(value) or len(value) > max_length:
            raise InvalidArgument(f"{name} must be a string of at most {max_length} characters")
    return given | {name: encode_id(given[name]) for name in ("lane_id", "batch_id", "quorum_id") if name in given}


def check_choice(name: str, value: str | None, choices: Sequence[str]) -> None:
    """Raise `InvalidArgument` unless a filter is None or one of the choices."""
    if value is not None and value not in choices:
        raise InvalidArgument(f"{name} must be {', '.join(choices[:-1])} or {choices[-1]}")


def encode_cursor(cursor: object, *, with_job_id: bool = False) -> str:
    """Validate a cursor, encoding the first page as an empty string."""
    if cursor is None or cursor == "":
        return ""
    if isinstance(cursor, str):
        if with_job_id and re.fullmatch(r"[0-9]{1,18}(:[!-~]{1,128})?", cursor):
            return cursor
        if re.fullmatch(r"[0-9]{1,18}", cursor):
            return str(int(cursor))
    raise InvalidArgument(
        f"invalid cursor {contract.safe_name(cursor)}: pass the cursor returned with the previous page"
    )


def clamp(name: str, value: object, maximum: int, *, minimum: int = 1) -> int:
    """Validate an integer argument and clamp it to a range."""
    if not is_integer(value):
        raise InvalidArgument(f"{name} must be an integer")
    return max(minimum, min(value, maximum))
