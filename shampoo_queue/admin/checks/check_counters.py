"""Recount jobs on a live queue and compare the result with `counts:<project>` and the profile's byte totals.

A project's counters are read together with the newest event number, and each job is then counted in the state that it
had at that event. A fix adds the difference instead of setting a value, so it stays correct while work goes on.
No event records how groups move, so a wrong `grouped` or `markers` counter shows only if the profile was idle.
"""

import re
from collections.abc import Iterator
from itertools import batched
from typing import NamedTuple

from shampoo_queue.admin.checks.reads import (
    NEWEST_EVENT,
    OLDEST_EVENT,
    Check,
    Reading,
    event_read,
    first_event,
    first_number,
    key,
    split_key,
)
from shampoo_queue.admin.checks.scan import CHECKS_PER_CALL, IndexCheck, Scanner
from shampoo_queue.admin.checks.scan_state import JobCount
from shampoo_queue.contract.states import FINISHED_STATES
from shampoo_queue.storage.codec import decode_hash, decode_int

# Reads two fields that reveal whether jobs were deleted or a repair was made. A recount is discarded if either field
# changes during the recount.
_GUARD = ("HMGET", "profile", "pruned", "last_event")
_OFFSET = ("HGET", "profile", "offset")
_TOTALS = tuple(f"{state}_bytes" for state in FINISHED_STATES)
_BITMAP_CHUNK = 1024


class _Version(NamedTuple):
    """A job as of one of its events. The event is 0 before the job was created."""

    event: int
    state: str
    size: int


def read_counters(scanner: Scanner) -> bool:
    """Read a page of `counts:<project>` hashes into the scan's state, and return whether there are more.

    This stage runs before `recount`, so that every job in these counters already exists when that SCAN begins.
    """
    state = scanner.state
    if state.key_cursor is None:
        newest, offset, guard, totals = scanner.read(NEWEST_EVENT, _OFFSET, _GUARD, ("HMGET", "profile", *_TOTALS))
        state.count = JobCount(first_number(newest), offset, guard)
        stored = zip(_TOTALS, totals, strict=True)
        state.count.stored["profile"] = {name: total for name, total in stored if total is not None}
    scanner.run(_read_project(state.count, name) for name in scanner.next_keys("counts:*"))
    return scanner.has_more_keys


def _read_project(count: JobCount, name: str) -> Check:
    newest, counters = yield [NEWEST_EVENT, ("HGETALL", name)]
    count.as_of[name] = first_number(newest)
    count.stored[name] = decode_hash(counters)


def recount(scanner: Scanner) -> bool:
    """Count a page of jobs and groups. After the last page, compare the totals."""
    state = scanner.state
    count = state.count
    names = scanner.next_keys()
    scanner.run(_count_job(count, name) for name in names if name.startswith("job:"))
    scanner.run(_count_group(count, name) for name in names if split_key(name)[0] == "grouped")
    if scanner.has_more_keys:
        return True
    newest, offset, guard = scanner.read(NEWEST_EVENT, _OFFSET, _GUARD)
    if count.is_outdated or guard != count.guard or scanner.server_id() != state.server_id:
        state.inconclusive += 1
        return False
    pruned, last_event = (value or "" for value in guard)
    idle = first_number(newest) == count.start and offset == count.offset
    differences = _differences(scanner, idle=idle)
    for chunk in batched(differences, CHECKS_PER_CALL, strict=False):
        checks = [IndexCheck(("counter", *difference, pruned, last_event)) for difference in chunk]
        last_event = scanner.check_chunk(checks) or last_event
    return False


def _count_job(count: JobCount, name: str) -> Check:
    """Add a job to the recount, in the state it had when each of the counters was read."""
    (job,) = yield [("HMGET", name, "state", "last_event", "project", "kind", "bytes")]
    state, last_event, project, kind, size = (value or "" for value in job)
    counters = key("counts", project)
    current = _Version(decode_int(last_event), state, decode_int(size))
    version = yield from _rewind(count, current, count.as_of.get(counters, count.start))
    chunk, bit = divmod(version.event, _BITMAP_CHUNK)
    if not version.event or count.seen_jobs.get(chunk, 0) >> bit & 1:
        return
    count.seen_jobs[chunk] = count.seen_jobs.get(chunk, 0) | 1 << bit
    count.add(counters, {"jobs": 1, "bytes": version.size, f"completed:{kind}": version.state == "completed"})
    if version.state in FINISHED_STATES:
        count.add(counters, {"finished": 1, "finished_bytes": version.size})
    version = yield from _rewind(count, version, count.start)
    if version.state in FINISHED_STATES:
        count.add("profile", {f"{version.state}_bytes": version.size})


def _rewind(count: JobCount, version: _Version, number: int) -> Reading[_Version]:
    """Undo a job's events after event ``number``."""
    while version.event > number:
        entries, oldest = yield [event_read(version.event), OLDEST_EVENT]
        if version.event < first_number(oldest):
            count.is_outdated = True
        event = first_event(entries)
        if event is None or decode_int(event["prev"]) >= version.event:
            break
        size = version.size - _to_signed(event["growth"])
        version = _Version(decode_int(event["prev"]), event["from"] or version.state, size)
    return version


def _count_group(count: JobCount, name: str) -> Check:
    """Add a group's waiting jobs and its marker to the recount."""
    _, (project, kind, group) = split_key(name)
    size, marker = yield [("ZCARD", name), ("ZSCORE", key("ready", project, kind), f"@{group}")]
    if name not in count.seen_groups:
        count.seen_groups.add(name)
        count.add(key("counts", project), {f"grouped:{kind}": size, f"markers:{kind}": marker is not None})


def _differences(scanner: Scanner, *, idle: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the key and field of each wrong counter, and the amount to add to it."""
    count = scanner.state.count
    for name in sorted(count.stored.keys() | count.counted.keys()):
        stored = count.stored.get(name, {})
        counted = count.counted.get(name, {})
        for field in sorted(stored.keys() | counted.keys()):
            actual = stored.get(field, "0")
            expected = counted.get(field, 0)
            if actual == str(expected):
                continue
            of_groups = field.startswith(("grouped:", "markers:"))
            if of_groups and not (idle and scanner.read(("HGET", name, field)) == [stored.get(field)]):
                scanner.state.inconclusive += 1
            else:
                yield name, field, str(expected - _to_signed(actual))


def _to_signed(text: str) -> int:
    if not re.fullmatch("[-0-9]?[0-9]{1,14}", text):
        return 0
    return int(text)
