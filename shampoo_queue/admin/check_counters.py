"""Recount jobs and bytes on a live queue and compare the result with the stored counters.

The counters are read together with the newest event number, and every job is counted in the state that it had at that
event. A fix adds the difference instead of setting a value, so it stays correct while the queue keeps working.
"""

from __future__ import annotations

from shampoo_queue.admin.findings import Finding, compare_field, mismatch
from shampoo_queue.admin.reads import FINISHED_STATES, Check, is_number, parse_event, parse_hash, to_int
from shampoo_queue.admin.repair import CheckResult
from shampoo_queue.admin.scan import COUNTER_GUARD, Scanner
from shampoo_queue.admin.state import JobCount

_FINISHED_COUNTERS = ("ended", "ended_bytes")
_MAX_ATTEMPTS = 4
_BITMAP_CHUNK = 1024
_FIXES_PER_CALL = 400


def compare_history_totals(scanner: Scanner) -> bool:
    """Compare the history's size and each project's latest claim with the events that were read."""
    history = scanner.state.history
    if history.guard is None:
        scanner.state.inconclusive += 1
    elif findings := _compare("profile", "history_bytes", history.stored_bytes, history.counted_bytes):
        scanner.resolve([CheckResult(findings, [COUNTER_GUARD], [history.guard])])
    scanner.run(_check_last_claim(project, number) for project, number in history.last_claims.items())
    return False


def _check_last_claim(project: str, number: str) -> Check:
    (stored,) = yield [("HGET", "turns", project)]
    return [] if to_int(stored) >= int(number) else compare_field("turns", project, stored, number)


def recount_jobs(scanner: Scanner) -> bool:
    """Count a page of jobs. After the last page, compare the totals, or start over if they became invalid."""
    state = scanner.state
    count = state.count = state.count or _start_count(scanner)
    if count is None:
        return False
    scanner.run(_count_job(count, name) for name in scanner.next_keys("job:*"))
    if scanner.has_more_keys:
        return True
    state.count = state.key_cursor = None
    if scanner.read(COUNTER_GUARD) == [count.guard] and scanner.server_id() == count.server_id:
        _report_counters(scanner, count)
        return False
    state.count_attempts += 1
    if state.count_attempts < _MAX_ATTEMPTS:
        return True
    state.inconclusive += 1
    return False


def _start_count(scanner: Scanner) -> JobCount | None:
    server_id = scanner.server_id()
    profile, backlog, guard = scanner.read(("HGETALL", "profile"), ("HGETALL", "backlog"), COUNTER_GUARD)
    fields = parse_hash(profile)
    if not is_number(fields.get("seq")):
        return None
    if not isinstance(backlog, list):  # the wrong type, or too large for one snapshot
        scanner.state.inconclusive += 1
        return None
    stored = {name: value for name, value in parse_hash(backlog).items() if _is_backlog_counter(name)}
    stored |= {name: fields[name] for name in _FINISHED_COUNTERS if name in fields}
    return JobCount(int(fields["seq"]), guard, server_id, stored)


def _count_job(count: JobCount, name: str) -> Check:
    ((state, seq, last_event, project, size),) = yield [
        ("HMGET", name, "state", "seq", "last_event", "project", "bytes")
    ]
    if not state or not 0 < to_int(seq) <= count.as_of or not _mark_seen(count, int(seq)):
        return []
    number = to_int(last_event)
    while number > count.as_of:  # undo the events written since the count began
        (entries,) = yield [("EVENT", "history", str(number))]
        event = parse_event(entries[0]) if entries else None
        if event is None or to_int(event["prev"]) >= number:
            break
        state, number = event["from"] or state, to_int(event["prev"])
    counters = _FINISHED_COUNTERS if state in FINISHED_STATES else (f"jobs:{project or ''}", f"bytes:{project or ''}")
    for counter, amount in zip(counters, (1, to_int(size)), strict=True):
        count.counted[counter] = count.counted.get(counter, 0) + amount
    return []


def _mark_seen(count: JobCount, seq: int) -> bool:
    """Return whether this is the job's first appearance, because SCAN can return a key twice."""
    chunk, bit = divmod(seq, _BITMAP_CHUNK)
    before = count.seen.get(chunk, 0)
    count.seen[chunk] = before | 1 << bit
    return count.seen[chunk] != before


def _report_counters(scanner: Scanner, count: JobCount) -> None:
    findings = []
    for counter in sorted(count.stored.keys() | count.counted.keys()):
        name = "profile" if counter in _FINISHED_COUNTERS else "backlog"
        findings += _compare(name, counter, count.stored.get(counter), count.counted.get(counter, 0))
    batches = (findings[start : start + _FIXES_PER_CALL] for start in range(0, len(findings), _FIXES_PER_CALL))
    scanner.resolve([CheckResult(batch, [COUNTER_GUARD], [count.guard]) for batch in batches])


def _compare(name: str, counter: str, stored: str | None, counted: int) -> list[Finding]:
    if to_int(stored) == counted and (stored is None or is_number(stored)):
        return []
    fix = ("COUNT", counter, str(counted - to_int(stored)))
    return [Finding("counter_mismatch", name, mismatch(counter, stored, str(counted)), fix)]


def check_backlog_field(field: str) -> Check:
    """Check that a field of `backlog` is a counter. Scripts cannot increment one that is not a number."""
    (stored,) = yield [("HGET", "backlog", field)]
    if not _is_backlog_counter(field):
        return compare_field("backlog", field, stored, None)
    if stored is None or is_number(stored):
        return []
    return [Finding("counter_mismatch", "backlog", f"{field} is not a number", ("COUNT", field, "0"))]


def _is_backlog_counter(field: str) -> bool:
    return field.startswith(("jobs:", "bytes:"))
