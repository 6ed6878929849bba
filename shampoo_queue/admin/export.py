"""Read everything there is as plain lines, page by page: the jobs with their payloads, and the history.

Each line carries the cursor behind it, so that a copy that broke off goes on after its last line. Jobs are read in
the order of their last events: one that moves meanwhile is met again where it stands then, and its last line counts.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.history import read_event
from shampoo_queue.operations.replay import StoredEvent, read_entry
from shampoo_queue.operations.retention import ScannedJob, scan_jobs
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Command, Operation

PARTS = ("jobs", "history")
EVENTS_TOGETHER = 500

_CURSOR = re.compile(r"(jobs|history):([0-9]{1,18})")
_INSTANTS = ("lease_until", "due_at", "created_at", "changed_at")
_COUNTS = ("attempts", "fence", "seq", "last_event", "bytes")

Line = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ExportPage:
    """A page of lines, and the cursor behind it; ``more`` is false at the end."""

    lines: tuple[Line, ...]
    cursor: str
    more: bool


class ExportOperations:
    """Read everything, in short runs and constant memory."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile

    def export_page(self, cursor: str) -> Operation[ExportPage]:
        """Read the page after a cursor, ``jobs:0`` or ``history:0`` at the beginning. Raises `InvalidArgument`.

        A page has at most 200 jobs, and payloads of about a megabyte, or 500 events.
        """
        part, after = parse_cursor(cursor)
        if part == "jobs":
            scan = yield from scan_jobs(self._operator, after, full=True)
            return ExportPage(tuple(map(job_line, scan.jobs)), f"jobs:{scan.upto}", scan.more)
        key = keys.build_key(self._profile, "history")
        entries = yield Command(("XRANGE", key, f"({after}-0", "+", "COUNT", str(EVENTS_TOGETHER)))
        lines = tuple(event_line(read_entry(entry)) for entry in entries)
        return ExportPage(lines, lines[-1]["cursor"] if lines else cursor, len(entries) == EVENTS_TOGETHER)

    def export_end(self) -> Operation[int]:
        """Give the number of the newest event, where an export of this moment ends."""
        reply = yield Command(("HGET", keys.build_key(self._profile, "profile"), "seq"))
        return decode_int(decode_text(reply or b"0"))


def parse_cursor(cursor: Any) -> tuple[str, int]:
    """Read a cursor: which part it is in, and after which event it goes on. Raises `InvalidArgument`."""
    found = _CURSOR.fullmatch(cursor) if isinstance(cursor, str) else None
    if not found:
        raise InvalidArgument(f"cursor {safe_name(cursor)} is none that an export gave")
    return found[1], int(found[2])


def job_line(job: ScannedJob) -> Line:
    """Tell one job with all its facts and its payload."""
    line: Line = {"cursor": f"jobs:{job.event}", "job_id": job.job_id}
    for name, fact in job.fields.items():
        if name in _INSTANTS:
            line[name] = decode_timestamp(fact) or fact
        else:
            line[name] = decode_int(fact) if name in _COUNTS else fact
    return line | {"payload": job.payload}


def event_line(event: StoredEvent) -> Line:
    """Tell one event as `history` does, and its place in the chain."""
    names = [part for name, value in event.items() if name != "number" for part in (name, value)]
    line: Line = {"cursor": f"history:{event['number']}", **read_event((event["number"], names))}
    if event.get("prev"):
        line["prev"] = event["prev"]
    if "link" in event:  # empty within a run; versions before 0.4.0 wrote none
        line["link"] = event["link"]
    return line
