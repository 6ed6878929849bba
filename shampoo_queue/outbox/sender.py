"""Move rows to the queue: lock them, create their jobs, and delete them."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any

from shampoo_queue.client import Client
from shampoo_queue.contract.errors import (
    CallError,
    ConfigurationError,
    Denied,
    JobNotFound,
    RateLimited,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import new_id
from shampoo_queue.outbox.pending import PendingJob, create_jobs
from shampoo_queue.outbox.table import BATCH, NOTHING, PAGE_ROWS, PARENTS, Row, Table, describe, read_page, read_pages
from shampoo_queue.storage.protocol import split_chunks
from shampoo_queue.util.safe_logger import SafeLogger

NEW_ROW_TIME = timedelta(seconds=2)  # how long sweeps leave a new row to the process that wrote it
LOCK_TIME = timedelta(seconds=15)  # longer than one attempt to reach a silent server
MAX_PAUSE = timedelta(minutes=1)  # between the attempts to send a rejected job
LONGEST_TRANSACTION = timedelta(days=1)  # a database that still lacks a job's row by then has rolled back

# These errors concern the sender or the queue, and so every row. Any other concerns only the row that was being sent.
SENDER_ERRORS = (Unavailable, RateLimited, Unauthenticated, Denied, ConfigurationError)

# Calls a function that blocks on Redis. Code that runs on an event loop supplies one that uses a thread.
Offload = Callable[[Callable[[], Any]], Any]


def call_here(function: Callable[[], Any]) -> Any:
    """The `Offload` of blocking code."""
    return function()


class Sender:
    """Sends rows of one table. Its methods raise the `SENDER_ERRORS`.

    Args:
        tables: Those of all databases, because a job that follows several transactions has a row in each.
        is_fresh: Whether the rows were committed just now, so that their jobs have not waited.
    """

    def __init__(
        self,
        client: Client,
        table: Table,
        tables: Sequence[Table],
        log: SafeLogger,
        *,
        is_fresh: bool = False,
        offload: Offload = call_here,
    ) -> None:
        self._client = client
        self._table = table
        self._tables = {each.name: each for each in tables}
        self._log = log
        self._is_fresh = is_fresh
        self._offload = offload

    def send_left(self, min_age: timedelta, **where: Any) -> None:
        """Send the due rows that match, oldest first. After `Unavailable`, try only smaller ones, and then raise it.

        A proxy that drops a large request looks like an outage, and that row must not hold up the others for good.
        """
        outage = None
        last_id = 0
        where["locked_until__lte"] = self._table.now()
        while rows := read_page(self._table, last_id, **where):
            last_id = rows[-1].id
            due = [row for row in rows if row.attempts or row.now - row.created_at >= min_age]
            try:
                self.send(due)
            except Unavailable:
                for row in due:
                    try:
                        if row.size < where.get("size__lt", float("inf")):
                            self.send(self._table.read(1, id=row.id))
                    except Unavailable as error:
                        outage = error
                        where["size__lt"] = row.size
        if outage:
            raise outage

    def send(self, rows: Sequence[Row]) -> int:
        """Send rows in order, and return how many of them are gone."""
        count = 0
        for is_close, group in groupby(filter(self._is_committed, rows), lambda row: row.waits_for == BATCH):
            if is_close:
                count += sum(self._send_chunk([row]) for row in group if not self._has_unsent_jobs(row.batch_id))
            else:
                count += sum(map(self._send_chunk, split_chunks(group, attrgetter("size"), PAGE_ROWS)))
        return count

    def _is_committed(self, row: Row) -> bool:
        """Return whether this is a job's first row, and all its others exist. Delete it if they never will."""
        if is_committed(row, self._table, self._tables):
            return not row.databases or row.databases[0] == self._table.name
        age = row.now - row.created_at
        if age > LONGEST_TRANSACTION:
            self._table.delete(id=row.id)
        elif age > MAX_PAUSE:
            self._table.update({"locked_until": self._table.now(MAX_PAUSE)}, id=row.id)
        return False

    def _has_unsent_jobs(self, batch_id: str) -> bool:
        tables = [table for table in self._tables.values() if table.exists()]
        return any(table.read(1, batch_id=batch_id, waits_for__in=(NOTHING, PARENTS)) for table in tables)

    def _send_chunk(self, rows: Sequence[Row]) -> int:
        jobs, expired = self._lock(rows)
        duplicates: dict[str, str] = {}
        errors: dict[str, CallError] = {}
        if jobs:
            errors = self._offload(partial(create_jobs, self._client, list(jobs.values()), duplicates))
        if duplicates:
            self._redirect_dependents(duplicates)
        sent = [row for row in rows if row.id in jobs and row.job_id not in errors]
        self._delete(sent + expired)
        for row in expired:
            self._log.error("dropped %s (%s), because its ttl_seconds ended in the outbox", row.task, row.job_id)
        self._release([(row, jobs[row.id], errors[row.job_id]) for row in rows if row.job_id in errors])
        return len(sent) + len(expired)

    def _lock(self, rows: Sequence[Row]) -> tuple[dict[int, PendingJob], list[Row]]:
        """Lock the rows that no other sender has. Return their jobs by row ID, and the rows whose jobs have expired.

        The lock is a column, and no transaction stays open. On SQLite, one would block all writers during a send.
        """
        table = self._table
        texts = {row.id: row.small_job for row in rows if row.small_job and self._is_left_to_us(row)}
        if ids := [row.id for row in rows if row.id not in texts]:
            lock = {"locked_until": table.now(LOCK_TIME), "locked_by": new_id()}
            table.update(lock, id__in=ids, locked_until__lte=table.now())
            texts |= table.read_jobs(id__in=ids, locked_by=lock["locked_by"])
        jobs = {}
        expired = []
        for row in rows:
            if row.id not in texts:
                continue
            try:
                job = PendingJob.model_validate_json(texts[row.id])
                remaining = job if self._is_fresh else job.after_waiting(row.now - row.created_at)
            except (ValueError, TypeError) as error:
                self._pause([row.id], row.attempts + 1, MAX_PAUSE, describe(error))
                continue
            if remaining:
                jobs[row.id] = remaining
            else:
                expired.append(row)
        return jobs, expired

    def _is_left_to_us(self, row: Row) -> bool:
        """Return whether a row is too new for the sweeps, and so needs no lock. One with parents can still change."""
        is_new = row.locked_until <= row.now < row.created_at + NEW_ROW_TIME / 2
        return self._is_fresh and is_new and row.waits_for == NOTHING

    def _redirect_dependents(self, duplicates: Mapping[str, str]) -> None:
        """Have the rows that wait for a duplicate wait for the existing job, before the duplicate's row is deleted."""
        table = self._table
        if not table.read(1, waits_for=PARENTS):
            return
        for job_id in duplicates:
            for rows in read_pages(table, waits_for=PARENTS, job__contains=job_id):
                for row in rows:
                    for text in table.read_jobs(id=row.id).values():
                        job = PendingJob.model_validate_json(text).following(duplicates)
                        table.update({"job": job.encode()}, id=row.id)

    def _delete(self, rows: Sequence[Row]) -> None:
        if rows:
            self._table.delete(id__in=[row.id for row in rows], is_durable=False)  # such a row is only sent again
        for row in rows:
            for name in row.databases[1:]:
                self._tables[name].delete(job_id=row.job_id)

    def _release(self, failures: Sequence[tuple[Row, PendingJob, CallError]]) -> None:
        """Unlock the rows that were not sent: a rejected one after a pause, and any other at once."""
        blocker = None
        groups: dict[tuple[int, timedelta, str], list[Row]] = defaultdict(list)
        for row, job, error in failures:
            pause = min(timedelta(seconds=2 + row.attempts**2), MAX_PAUSE)
            if self._blocks_every_row(job, error):
                blocker = error
                groups[row.attempts, timedelta(), row.error].append(row)
            elif isinstance(error, JobNotFound) and self._has_unsent_parent(job):
                groups[row.attempts, pause, ""].append(row)
            else:
                groups[row.attempts, pause, describe(error)].append(row)
        for (attempts, pause, reason), rows in groups.items():
            self._pause([row.id for row in rows], attempts + 1, pause, reason)
            if new := [row for row in rows if reason and not row.error]:
                others = f", like {len(new) - 1} more" if new[1:] else ""
                message = "%s (%s) was rejected, and stays in the outbox%s: %s"
                self._log.warning(message, new[0].task, new[0].job_id, others, reason)
        if blocker:
            raise blocker

    def _blocks_every_row(self, job: PendingJob, error: CallError) -> bool:
        if isinstance(error, Denied):  # a job can name a project for which the sender has no grant
            return job.find_project(self._client.project) == self._client.project
        return isinstance(error, SENDER_ERRORS)

    def _has_unsent_parent(self, job: PendingJob) -> bool:
        parents = [parent for parent in job.parents if encode_id(parent) == parent]
        return bool(parents and self._table.read(1, job_id__in=parents))

    def _pause(self, ids: list[int], attempts: int, pause: timedelta, error: str) -> None:
        values = {"locked_until": self._table.now(pause), "attempts": attempts, "error": error}
        self._table.update(values, id__in=ids)


def is_committed(row: Row, table: Table, tables: Mapping[str, Table]) -> bool:
    """Return whether each of the job's other databases has its row too."""
    others = [tables.get(name) for name in row.databases if name != table.name]
    return all(other and other.exists() and other.read(1, job_id=row.job_id) for other in others)
