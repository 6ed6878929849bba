"""Apply a profile's retention limits on demand, optionally archiving what is deleted."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.admin.export import event_line, job_line
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.retention import Retention

LOCK_SECONDS = 60.0
WAIT_SECONDS = 30.0

Archive = Callable[[Iterable[Mapping[str, Any]]], None]


@dataclass(slots=True)
class PruneReport:
    """What was deleted, or would be in a dry run. `errors` lists inconsistencies that stopped the pruning early."""

    jobs: int = 0
    job_bytes: int = 0
    events: int = 0
    event_bytes: int = 0
    errors: list[str] = field(default_factory=list)


class Pruner:
    """One complete retention pass.

    Args:
        queue: The profile to prune.
        archive: Receives each batch of records before it is deleted, and must store them durably.
        dry_run: Only count what would be deleted.
    """

    def __init__(self, queue: Shampoo, *, archive: Archive | None = None, dry_run: bool = False) -> None:
        self._execute = queue.ops.execute
        self._retention = Retention(queue.operator, queue.profile)
        self._archive = archive
        self._dry_run = dry_run
        self._lock_name = uuid.uuid4().hex
        self._report = PruneReport()

    def run(self, progress: Callable[[str, int, int], None], *, jobs: bool = True, history: bool = True) -> PruneReport:
        """Prune jobs, history or both, calling `progress(label, completed, total)` after each batch.

        Raises:
            Unavailable: Another process holds the maintenance lock for more than `WAIT_SECONDS`.
        """
        usage = self._execute(self._retention.usage())
        with nullcontext() if self._dry_run else self._lock():
            if jobs:
                self._prune_jobs(lambda left: progress("jobs", self._report.jobs, self._report.jobs + left))
            if history:
                self._trim_history(lambda: progress("events", self._report.events, usage.seq - usage.checkpoint))
        return self._report

    def _prune_jobs(self, on_batch: Callable[[int], None]) -> None:
        batch, full = None, self._archive is not None
        while batch is None or batch.more:
            batch = self._execute(self._retention.jobs_to_prune(batch, full=full))
            if self._dry_run:
                self._report.jobs += len(batch.jobs)
                self._report.job_bytes += sum(job.bytes for job in batch.jobs)
            elif batch.upto > batch.after:
                self._prepare_deletion(map(job_line, batch.jobs))
                if pruned := self._execute(self._retention.prune_jobs(batch)):
                    self._report.jobs += pruned.jobs
                    self._report.job_bytes += pruned.bytes
            on_batch(batch.remaining)
        if batch.error:
            self._report.errors.append(f"cannot prune jobs: {batch.error}")

    def _trim_history(self, on_batch: Callable[[], None]) -> None:
        batch = None
        while batch is None or batch.more:
            batch = self._execute(self._retention.events_to_trim(batch if self._dry_run else None))
            if not self._dry_run:
                self._prepare_deletion(map(event_line, batch.events))
            if self._dry_run or self._execute(self._retention.trim_history(batch)):
                self._report.events += len(batch.events)
                self._report.event_bytes += batch.bytes
            on_batch()
        if batch.error:
            self._report.errors.append(f"cannot trim history: {batch.error}")

    def _prepare_deletion(self, records: Iterable[Mapping[str, Any]]) -> None:
        """Archive the records and extend the lock."""
        if self._archive:
            self._archive(records)
        if not self._try_lock():
            raise Unavailable("another process took over the maintenance lock")

    def _try_lock(self) -> bool:
        return self._execute(self._retention.acquire_lock(self._lock_name, LOCK_SECONDS))

    @contextmanager
    def _lock(self) -> Iterator[None]:
        deadline = time.monotonic() + WAIT_SECONDS
        while not self._try_lock():
            if time.monotonic() > deadline:
                raise Unavailable("another process holds the maintenance lock")
            time.sleep(0.2)
        try:
            yield
        finally:
            self._execute(self._retention.release_lock(self._lock_name, self._report.jobs, self._report.events))
