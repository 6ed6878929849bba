"""Merge the jobs of one status from all queues, in the order of their indexes."""

import heapq
from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.contract.results import JobInfo
from shampoo_queue.operations.queries.job_rows import decode_job
from shampoo_queue.operations.queries.paging import ListingStep
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation

ASCENDING = 1
DESCENDING = -1
_MAX_ID_BYTES = 128
_READ_AHEAD = 250  # as many jobs as a call has queues, so that opening their indexes costs little for each job

_SortKey = tuple[int, int]


@dataclass(order=True, frozen=True, slots=True)
class _Row:
    """A job that has been read, but not yet decoded."""

    key: _SortKey
    position: str = field(compare=False)
    reply: list[Any] = field(compare=False)


@dataclass(order=True, frozen=True, slots=True)
class _Source:
    """The queues after the name ``after`` and up to ``until``, whose jobs have been read up to ``position``.

    An empty name leaves that end of the range open.
    """

    key: _SortKey
    position: str = field(compare=False)
    after: str = field(compare=False)
    until: str = field(compare=False)


class StatusMerge:
    """One pass over the jobs of a status.

    A script call covers only one page of queues, so each such page is a source of jobs. The merge keeps what it has
    read ahead, and calls a source again only when its jobs are used up. A pass thus costs jobs plus queues, and its
    memory follows the number of queues.
    """

    def __init__(self, scope: Scope, filters: str, details: str, direction: int) -> None:
        self._scope = scope
        self._filters = filters
        self._details = details
        self._direction = direction
        self._now = b""
        self._sources: list[_Source] = []  # a heap
        self._rows: list[_Row] = []  # a heap
        self._merged: dict[str, JobInfo] = {}  # by position; kept because a caller may not use all that it is given

    def read(self, cursor: str, count: int) -> Operation[ListingStep[JobInfo]]:
        """Return the next jobs. ``cursor`` must not lie before that of the previous call."""
        start = self._sort_key(cursor)
        if not self._now:
            yield from self._read_source(_Source(start, cursor, "", ""), count)
        while self._sources and self._sources[0].key <= start:
            yield from self._read_source(heapq.heappop(self._sources), _READ_AHEAD)
        merged = {position: job for position, job in self._merged.items() if self._sort_key(position) > start}
        self._merged = merged
        # Stop where a source has stopped, because it may have unread jobs that come before the remaining rows.
        while self._rows and not (self._sources and self._sources[0].key < self._rows[0].key):
            if len(merged) >= count:
                return self._now, list(merged)[-1], dict(merged)
            row = heapq.heappop(self._rows)
            if row.key > start:
                merged[row.position] = decode_job(*row.reply)
        return self._now, self._sources[0].position if self._sources else "", dict(merged)

    def _read_source(self, source: _Source, count: int) -> Operation[None]:
        """Read a source's next jobs. If it has more queues than a call covers, split it."""
        after = source.after
        while True:
            arguments = (str(self._direction), source.position, str(count), self._filters, after, self._details)
            self._now, *reply = yield from run_query(self._scope, "job_list_by_status", *arguments, source.until)
            stop, rows, last_queue = decode_text(reply[0]), reply[1], decode_text(reply[2])
            for raw_position, *job in rows:
                position = decode_text(raw_position)
                heapq.heappush(self._rows, _Row(self._sort_key(position), position, job))
            if stop:
                heapq.heappush(self._sources, _Source(self._sort_key(stop), stop, after, last_queue or source.until))
            if not last_queue:
                return
            after = last_queue

    def _sort_key(self, position: str) -> _SortKey:
        """Turn `<score>:<job ID>` into numbers that rise in the order of the listing. The start comes first."""
        if not position:
            return -(10**18), 0
        score, _, job_id = position.partition(":")
        rank = int.from_bytes(job_id.encode().ljust(_MAX_ID_BYTES, b"\0"))
        return self._direction * int(score), self._direction * rank
