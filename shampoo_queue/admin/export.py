"""Export jobs, events and schedules as JSON-ready lines. Each has a cursor from which an export can resume."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.history import decode_event, event_id, read_event
from shampoo_queue.operations.retention import ScannedJob, scan_jobs
from shampoo_queue.operations.schedules import list_schedules
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import Command, run_step

PARTS = ("jobs", "history", "schedules")

_EVENTS_PER_PAGE = 500
_CURSOR = re.compile(r"(jobs|history|schedules):([0-9]{1,18})")

Line = dict[str, Any]


def export_pages(queue: Shampoo, cursor: str) -> Iterator[list[Line]]:
    """Yield jobs, events or schedules after a cursor, in pages of at most 200 jobs (about 1 MiB) or 500 events.

    Jobs are ordered by their last event. A job that changes during the export appears again; use its last line.

    Args:
        queue: The profile to export.
        cursor: ``jobs:0``, ``history:0``, ``schedules:0``, or the cursor of an exported line.

    Raises:
        InvalidArgument: The cursor is invalid.
        Unavailable: The server is unreachable.
    """
    part, position = parse_cursor(cursor)
    return {"jobs": _job_pages, "history": _event_pages, "schedules": _schedule_pages}[part](queue, position)


def _schedule_pages(queue: Shampoo, position: int) -> Iterator[list[Line]]:
    for number, schedule in enumerate(queue.execute(list_schedules(queue.operator))[position:], position + 1):
        yield [{"cursor": f"schedules:{number}", **schedule}]


def _job_pages(queue: Shampoo, position: int) -> Iterator[list[Line]]:
    more = True
    while more:
        scan, _ = queue.execute(scan_jobs(queue.operator, position, full=True))
        position, more = scan.upto, scan.more
        yield [job_line(job) for job in scan.jobs]


def _event_pages(queue: Shampoo, position: int) -> Iterator[list[Line]]:
    history = keys.build_key(queue.profile, "history")
    more = True
    while more:
        read_page = Command(("XRANGE", history, f"0-{position + 1}", "+", "COUNT", _EVENTS_PER_PAGE))
        entries = queue.execute(run_step(read_page))
        position = event_id(entries[-1]) if entries else position
        more = len(entries) == _EVENTS_PER_PAGE
        yield [event_line(entry) for entry in entries]


def parse_cursor(cursor: str) -> tuple[str, int]:
    """Split a cursor into its part and event number. Raise `InvalidArgument` if it is invalid."""
    match = _CURSOR.fullmatch(cursor)
    if not match:
        raise InvalidArgument(f"invalid cursor {safe_name(cursor)}: pass the cursor of an exported line")
    return match[1], int(match[2])


def job_line(job: ScannedJob) -> Line:
    """Format a job with all its fields, its errors, its result and its payload."""
    return {"cursor": f"jobs:{job.event}", "job_id": job.job_id, "attempts": 0, "bytes": job.bytes} | job.record


def event_line(entry: Any) -> Line:
    """Format a raw stream entry as `Shampoo.history` does, plus its ``prev`` field."""
    prev = decode_event(entry)["prev"]
    return {"cursor": f"history:{event_id(entry)}", **read_event(entry)} | ({"prev": prev} if prev else {})
