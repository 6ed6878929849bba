"""Recount jobs on a live queue and compare the result with `counts:<project>`.

A project's counters are read together with the newest event number, and each job is then counted in the state that it
had at that event. A fix adds the difference instead of setting a value, so it stays correct while work goes on.
No event records how groups move, so a wrong `grouped` or `markers` counter shows only if the profile was idle.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice

from shampoo_queue.admin.reads import NEWEST_EVENT, Check, event_read, first_number, key, split_key
from shampoo_queue.admin.scan import CHECKS_PER_CALL, IndexCheck, Scanner
from shampoo_queue.admin.state import JobCount
from shampoo_queue.contract.states import FINISHED_STATES
from shampoo_queue.operations.replay import parse_event
from shampoo_queue.storage.codec import decode_hash, decode_int

# Changes with every prune, trim and repair. A recount is valid only while this stays the same.
_GUARD = ("HMGET", "profile", "pruned", "checkpoint", "last_event")
_OFFSET = ("HGET", "profile", "offset")
_BITMAP_CHUNK = 1024


def read_counters(scanner: Scanner) -> bool:
    """Save a page of `counts:<project>` hashes. This precedes `recount`, so its SCAN finds every job they count."""
    state = scanner.state
    if state.key_cursor is None:
        newest, offset, guard = scanner.read(NEWEST_EVENT, _OFFSET, _GUARD)
        state.count = JobCount(first_number(newest), offset, guard)
    scanner.run(_read_project(state.count, name) for name in scanner.next_keys("counts:*"))
    return scanner.has_more_keys


def _read_project(count: JobCount, name: str) -> Check:
    newest, counters = yield [NEWEST_EVENT, ("HGETALL", name)]
    count.as_of[name], count.stored[name] = first_number(newest), decode_hash(counters)


def recount(scanner: Scanner) -> bool:
    """Count a page of jobs and groups. After the last page, compare the totals."""
    state, count = scanner.state, scanner.state.count
    names = scanner.next_keys()
    scanner.run(_count_job(count, name) for name in names if name.startswith("job:"))
    scanner.run(_count_group(count, name) for name in names if split_key(name)[0] == "grouped")
    if scanner.has_more_keys:
        return True
    newest, offset, guard = scanner.read(NEWEST_EVENT, _OFFSET, _GUARD)
    if guard != count.guard or scanner.server_id() != state.server_id:
        state.inconclusive += 1
        return False
    pruned, _, last_event = (value or "" for value in guard)
    differences = _differences(scanner, idle=(first_number(newest), offset) == (count.start, count.offset))
    while batch := list(islice(differences, CHECKS_PER_CALL)):
        checks = [IndexCheck(("counter", *difference, pruned, last_event)) for difference in batch]
        last_event = scanner.check_batch(checks) or last_event
    return False


def _count_job(count: JobCount, name: str) -> Check:
    """Add a job to the recount, in the state it had when its project's counters were read."""
    (job,) = yield [("HMGET", name, "state", "last_event", "project", "kind", "bytes")]
    state, last_event, project, kind, stored_size = (value or "" for value in job)
    counters, number, size = key("counts", project), decode_int(last_event), decode_int(stored_size)
    while number > count.as_of.get(counters, count.start):  # undo the events written since the counters were read
        (entries,) = yield [event_read(number)]
        event = parse_event(entries[0]) if entries else None
        if event is None or decode_int(event["prev"]) >= number:
            break
        state, number = event["from"] or state, decode_int(event["prev"])
        size -= _to_signed(event["growth"])
    chunk, bit = divmod(number, _BITMAP_CHUNK)
    if number and not count.seen_jobs.get(chunk, 0) >> bit & 1:
        count.seen_jobs[chunk] = count.seen_jobs.get(chunk, 0) | 1 << bit
        count.add(counters, {"jobs": 1, "bytes": size, f"completed:{kind}": state == "completed"})
        if state in FINISHED_STATES:
            count.add(counters, {"finished": 1, "finished_bytes": size})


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
        stored, counted = count.stored.get(name, {}), count.counted.get(name, {})
        for field in sorted(stored.keys() | counted.keys()):
            actual, expected = stored.get(field, "0"), counted.get(field, 0)
            if actual == str(expected):
                continue
            of_groups = field.startswith(("grouped:", "markers:"))
            if of_groups and not (idle and scanner.read(("HGET", name, field)) == [stored.get(field)]):
                scanner.state.inconclusive += 1
            else:
                yield name, field, str(expected - _to_signed(actual))


def _to_signed(text: str) -> int:
    return int(text) if re.fullmatch("[-0-9]?[0-9]{1,14}", text) else 0
