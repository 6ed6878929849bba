"""Count jobs by status, kind and project."""

import itertools
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from shampoo_queue.contract.results import QueueStatusResult
from shampoo_queue.contract.states import FINISHED_STATES
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.queries.scope import MAX_QUEUE_PAGES, Scope, run_query
from shampoo_queue.storage.codec import (
    decode_text,
    format_timestamp,
)
from shampoo_queue.storage.protocol import Operation

UNFINISHED_STATUSES = ("queued", "delayed", "retrying", "blocked", "claimed", "expired", "exhausted")
COUNTED_STATUSES = UNFINISHED_STATUSES + FINISHED_STATES  # in the order of the scripts' replies

# The most pages that `add_group_waits` reads per batch of projects, unless `thorough` is set. Each page has up to 500
# groups.
_MAX_GROUP_PAGES = 40
_PROJECTS_PER_CALL = 1_000


class QueueCounts(NamedTuple):
    """The counts for one project and kind, as the scripts return them."""

    project: str
    kind: str
    jobs: dict[str, int]  # by status
    # When the longest-waiting job became claimable. If no job is claimable, this is when the next delay or lease ends
    # and makes a job claimable. It is 0 if there is no such time.
    # After `add_group_waits`, it also covers due jobs in full or delayed groups.
    ready_at_ms: int
    project_jobs: int
    project_bytes: int
    grouped: int  # How many of the due jobs wait in groups.
    waiting: int  # How many of the delayed jobs wait for a message.
    waiting_since_ms: int  # Since when the oldest of those waits, or 0.

    @classmethod
    def parse(cls, row: Sequence[Any]) -> QueueCounts:
        """Decode a row of a reply."""
        project, kind, *numbers = row
        jobs = dict(zip(COUNTED_STATUSES, numbers, strict=False))
        return cls(decode_text(project), decode_text(kind), jobs, *numbers[len(jobs) :])

    def sum_jobs(self, *statuses: str) -> int:
        """Return the number of jobs with any of these statuses."""
        return sum(self.jobs[status] for status in statuses)


@dataclass(slots=True)
class Tally:
    """What `count_jobs` has read so far."""

    queues: dict[tuple[str, str], QueueCounts]
    controls: dict[str, dict[str, Any]]
    now_ms: int
    damaged: int  # the number of corrupt jobs, or -1 if the caller does not see all projects
    has_more_queues: bool
    has_more_groups: bool = True


def count_jobs(scope: Scope, *, thorough: bool = False) -> Operation[QueueStatusResult]:
    """Count the jobs in up to 5,000 combinations of project and kind, or with ``thorough`` in all.

    The cost does not depend on the number of jobs or events, only on that of the full and delayed groups.
    """
    tally = yield from count_queues(scope, thorough=thorough)
    yield from add_group_waits(scope, tally, thorough=thorough)
    return sum_tally(tally)


def count_queues(scope: Scope, *, thorough: bool = False) -> Operation[Tally]:
    """Read each queue's counts. Its ``ready_at_ms`` ignores full and delayed groups until `add_group_waits` runs."""
    counted: dict[tuple[str, str], QueueCounts] = {}
    controls: dict[str, dict[str, Any]] = {}
    cursor = b""
    for pages_read in itertools.count(1):
        now, cursor, damaged, rows = yield from run_query(scope, "queue_status", decode_text(cursor))
        for row, limit, paused, _, rate in rows:
            queue = QueueCounts.parse(row)
            counted[queue.project, queue.kind] = queue
            controls[queue.kind] = {"limit": limit or None, "rate": decode_text(rate) or None, "paused": bool(paused)}
        if not cursor or (pages_read == MAX_QUEUE_PAGES and not thorough):
            break
    return Tally(counted, controls, int(now), damaged, has_more_queues=bool(cursor))


def sum_tally(tally: Tally) -> QueueStatusResult:
    """Add up the counts by kind and by project."""
    # If some groups were left unread, set `partial` only for a caller that sees all projects. The flag would tell any
    # other caller that the projects hidden from it have many groups.
    sees_all_projects = tally.damaged >= 0
    by_kind: dict[str, list[QueueCounts]] = defaultdict(list)
    by_project: dict[str, list[QueueCounts]] = defaultdict(list)
    for queue in tally.queues.values():
        by_kind[queue.kind].append(queue)
        by_project[queue.project].append(queue)
    kinds = [
        _sum_counts(queues, tally.now_ms, kind=kind, **tally.controls[kind]) for kind, queues in sorted(by_kind.items())
    ]
    projects = [
        _sum_counts(queues, tally.now_ms, project=project, jobs=queues[0].project_jobs, bytes=queues[0].project_bytes)
        for project, queues in sorted(by_project.items())
    ]
    return QueueStatusResult(
        kinds=sorted(kinds, key=count_unfinished, reverse=True),
        projects=sorted(projects, key=count_unfinished, reverse=True),
        total=_sum_counts(list(tally.queues.values()), tally.now_ms),
        partial=tally.has_more_queues or (tally.has_more_groups and sees_all_projects),
        damaged=tally.damaged if sees_all_projects else None,
        now=format_timestamp(tally.now_ms),
    )


def add_group_waits(scope: Scope, tally: Tally, *, thorough: bool = False) -> Operation[None]:
    """Lower each queue's ``ready_at_ms`` if one of its jobs has waited longer in a full or delayed group.

    If this is interrupted, ``tally.has_more_groups`` stays true.
    """
    queues = tally.queues
    has_more = False
    projects = sorted({queue.project for queue in queues.values() if queue.grouped})
    for batch in itertools.batched(projects, _PROJECTS_PER_CALL, strict=False):
        offset = 0
        for pages_read in itertools.count(1):
            offset, rows = yield from run_query(scope, "group_waits", str(offset), *batch)
            for project, kind, ready_at_ms in rows:
                queue = queues.get((decode_text(project), decode_text(kind)))
                if queue and (not queue.ready_at_ms or ready_at_ms < queue.ready_at_ms):
                    queues[queue.project, queue.kind] = queue._replace(ready_at_ms=ready_at_ms)
            if not offset or (pages_read == _MAX_GROUP_PAGES and not thorough):
                break
        has_more |= bool(offset)
    tally.has_more_groups = has_more


@remote("queue.has_due_jobs.v1", "queue_status", kinds=list)
def has_due_jobs(scope: Scope, kinds: Sequence[str], projects: Sequence[str] | None = None) -> Operation[bool]:
    """Return whether jobs of these kinds are claimable, or will be once a limit or their group's delay allows it."""
    cursor = b""
    while True:
        _, cursor, _, rows = yield from run_query(scope, "queue_status", decode_text(cursor))
        queues = (QueueCounts.parse(row) for row, _, _, stopped, _ in rows if not stopped)
        for queue in queues:
            is_wanted = queue.kind in kinds and (projects is None or queue.project in projects)
            if is_wanted and queue.sum_jobs("queued", "expired"):
                return True
        if not cursor:
            return False


def _sum_counts(queues: Sequence[QueueCounts], now_ms: int, **fields: object) -> Any:
    """Return the `Counts` of some queues, with extra fields."""
    oldest_ms = min((queue.ready_at_ms for queue in queues if 0 < queue.ready_at_ms <= now_ms), default=None)
    waiting_ms = min((queue.waiting_since_ms for queue in queues if queue.waiting), default=None)
    counts = {status: sum(queue.jobs[status] for queue in queues) for status in COUNTED_STATUSES}
    counts["waiting"] = sum(queue.waiting for queue in queues)
    return fields | counts | _describe_age("oldest", oldest_ms, now_ms) | _describe_age("waiting", waiting_ms, now_ms)


def _describe_age(name: str, since_ms: int | None, now_ms: int) -> dict[str, object]:
    if since_ms is None:
        return {f"{name}_since": "", f"{name}_seconds": 0.0}
    return {f"{name}_since": format_timestamp(since_ms), f"{name}_seconds": max(0, now_ms - since_ms) / 1000}


def count_unfinished(counts: Mapping[str, Any]) -> int:
    """Return the number of unfinished jobs in a `Counts`."""
    return sum(counts[status] for status in UNFINISHED_STATUSES)
