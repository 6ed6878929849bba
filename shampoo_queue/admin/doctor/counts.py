"""Count jobs and bytes as they were at one instant, on a queue that goes on, and hold the counters against that.

The instant is that of the newest event when the counters are read, in one script. Every job is then met once; what its
state was at that instant, its own fields tell, or the first event that it had since.
"""

from __future__ import annotations

from typing import Any

from shampoo_queue.admin.doctor import holding
from shampoo_queue.admin.doctor.jobs import Job, job_look
from shampoo_queue.admin.doctor.jobs import read as read_job
from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Judged, Look, Shown, Write, look_at, readable
from shampoo_queue.admin.doctor.names import facts, is_number, key
from shampoo_queue.admin.doctor.told import read_chains
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation

Count = dict[str, Any]
ENDED = ("completed", "failed")
TRIES = 4
SCANNED = 300
_CHUNK = 1024
_MENDED_TOGETHER = 400
_OF_PROFILE = ("ended", "ended_bytes")


def begin(operator: Operator, *also: str) -> Operation[Count | None]:
    """Begin to count, reading ``also`` other counters of the profile; give None where nothing can be counted."""
    run, names = (yield from holding.server()), (*_OF_PROFILE, *also)
    looks: list[Look] = [("HMGET", key("profile"), "seq", *names), ("HGETALL", key("backlog")), holding.STILL]
    profile, backlog, still = yield from look_at(operator, looks)
    if ANOTHER_TYPE in (profile, backlog) or backlog == "too many" or not is_number(profile[0]):
        return None
    stored = {field: _counter(value) for field, value in facts(backlog).items()}
    stored |= {field: _counter(value) for field, value in zip(names, profile[1:], strict=True)}
    broken = [field for field, has in zip(names, profile[1:], strict=True) if is_broken(has)]
    beside = {"at": int(profile[0]), "still": still, "server": run, "scan": "0", "broken": broken}
    return {**beside, "stored": stored, "true": {}, "seen": {}}


def page(operator: Operator, profile: str, count: Count) -> Operation[int]:
    """Count the next jobs, of which there are none left when ``scan`` is 0; give how many keys were looked at."""
    scan, job_ids = yield from scan_jobs(profile, count["scan"])
    shown = yield from look_at(operator, [job_look(job_id) for job_id in job_ids])
    yield from add(operator, count, [job for found in shown if (job := read_job(found)) is not None])
    count["scan"] = scan
    return len(job_ids)


def scan_jobs(profile: str, scan: str) -> Operation[tuple[str, list[str]]]:
    """Give the next ids of jobs, and the cursor behind them."""
    start = keys.build_key(profile, "job", "")
    glob = "".join(f"\\{c}" if c in "*?[]^\\" else c for c in start) + "*"
    after, found = yield Command(("SCAN", scan, "MATCH", glob, "COUNT", str(SCANNED), "TYPE", "hash"))
    return decode_text(after), sorted({readable(name)[len(start) :] for name in found})


def holds(operator: Operator, count: Count) -> Operation[bool]:
    """Tell whether all jobs of the instant were met: on one server, with nothing pruned, trimmed or mended since."""
    (still,) = yield from look_at(operator, [holding.STILL])
    return bool(still == count["still"] and (yield from holding.server()) == count["server"])


def is_broken(has: Shown) -> bool:
    """Tell whether a counter is there and is none."""
    return has is not None and not is_number(has)


def _counter(value: Shown) -> int:
    return int(value) if is_number(value) else 0


def add(operator: Operator, count: Count, jobs: list[Job]) -> Operation[None]:
    """Count jobs as they were at the instant; those that moved since by the first of their events after it."""
    moved = [job for job in jobs if is_number(job["last_event"]) and int(job["last_event"] or 0) > count["at"]]
    chains = (yield from read_chains(operator, [job["last_event"] or "" for job in moved])) if moved else {}
    then: dict[str, str] = {}
    for chain in chains.values():
        since = min((number for number in chain if number > count["at"]), default=None)
        if since is not None:
            first = min(chain)
            event = chain[since]
            then[str(max(chain))] = "claimed" if event["event"] == "job.reclaimed" else event.get("from", "")
            if first == since and event["event"] == "job.created":
                then[str(max(chain))] = ""
    for job in jobs:
        state = job["state"] or ""
        if job in moved:
            state = then.get(job["last_event"] or "", "")
        if state and _first_time(count, job):
            _add(count, job, state)


def _first_time(count: Count, job: Job) -> bool:
    """Tell whether a job is met for the first time: a walk over keys may meet one twice."""
    if not is_number(job["seq"]) or int(job["seq"] or 0) > count["at"]:
        return False
    chunk, bit = divmod(int(job["seq"] or 0), _CHUNK)
    seen = int(count["seen"].get(str(chunk), "0"), 16)
    count["seen"][str(chunk)] = f"{seen | 1 << bit:x}"  # as text, for JSON knows no such numbers
    return not seen >> bit & 1


def _add(count: Count, job: Job, state: str) -> None:
    size, project = _counter(job["bytes"]), job["project"] or ""
    fields = ("ended", "ended_bytes") if state in ENDED else (f"jobs:{project}", f"bytes:{project}")
    for field, much in zip(fields, (1, size), strict=True):
        count["true"][field] = count["true"].get(field, 0) + much


def judge(count: Count) -> list[Judged]:
    """Hold what was counted against the counters of that instant; the mend adds the difference to what they are by now,
    while nothing was pruned, trimmed or mended since."""
    drifts = []
    for field in sorted(count["stored"].keys() | count["true"].keys()):
        true, stored = count["true"].get(field, 0), count["stored"].get(field, 0)
        if true == stored and field not in count["broken"]:
            continue
        name = key("profile" if field in _OF_PROFILE else "backlog")
        write: Write = ("COUNT", name, field, str(true - stored))
        says = f"{field} was {stored} at event {count['at']}, there were {true}"
        drifts.append(Drift("counter_differs", name, says, f"{field} {true - stored:+d}", writes=(write,)))
    together = (drifts[n : n + _MENDED_TOGETHER] for n in range(0, len(drifts), _MENDED_TOGETHER))
    return [Judged(some, [holding.STILL], [count["still"]]) for some in together]


def check_backlog_field(field: str) -> Check:
    """Find a counter that is none."""
    (has,) = yield [("HMGET", key("backlog"), field)]
    if has in (ANOTHER_TYPE, [None]) or (field.startswith(("jobs:", "bytes:")) and is_number(has[0])):
        return []
    proper = field.startswith(("jobs:", "bytes:"))
    write: Write = ("COUNT", key("backlog"), field, "0") if proper else ("HDEL", key("backlog"), field)
    says = f"{field[:60]!r} is {has[0][:20]!r}"
    return [Drift("counter_damaged", key("backlog"), says, "made a number" if proper else "taken out", writes=(write,))]
