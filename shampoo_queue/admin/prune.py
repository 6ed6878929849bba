"""Apply a profile's retention limits on demand, optionally archiving what is deleted."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any

from shampoo_queue.admin.export import event_line, job_line
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.retention import Batch, Retention, Totals
from shampoo_queue.storage.commands import Operation

LOCK_SECONDS = 60.0
WAIT_SECONDS = 30.0

Progress = Callable[[str, int, int], None]
Archive = Callable[[Iterable[Mapping[str, Any]]], None]


class Pruner:
    """One complete retention pass.

    Args:
        queue: The profile to prune.
        archive: Receives each batch of records before it is deleted, and must store them durably.
        dry_run: Only count what would be deleted.

    Attributes:
        totals: What was deleted, or would be in a dry run.
        errors: The inconsistencies that stopped the pruning early.
    """

    def __init__(self, queue: Shampoo, *, archive: Archive | None = None, dry_run: bool = False) -> None:
        self._execute = queue.ops.execute
        self._retention = Retention(queue.operator, queue.profile)
        self._archive = archive
        self._dry_run = dry_run
        self._lock_name = uuid.uuid4().hex
        self.totals = Totals(jobs=0, job_bytes=0, events=0, event_bytes=0)
        self.errors: list[str] = []

    def run(self, progress: Progress, *, jobs: bool = True, history: bool = True) -> None:
        """Prune jobs, history or both, calling `progress(label, completed, total)` after each batch.

        Raises:
            Unavailable: Another process holds the maintenance lock for more than `WAIT_SECONDS`.
        """
        with nullcontext() if self._dry_run else self._lock():
            if jobs:
                self._prune("jobs", partial(self._retention.jobs_to_prune, full=bool(self._archive)), progress)
            if history:
                self._prune("events", self._retention.events_to_trim, progress)

    def _prune(self, label: str, select: Callable[[Batch | None], Operation[Batch]], progress: Progress) -> None:
        previous, more = None, True
        while more:
            batch: Batch = self._execute(select(previous))
            deleted = batch.totals() if self._dry_run else self._delete(batch)
            self.totals.update(deleted)
            progress(label, self.totals[label], self.totals[label] + batch.remaining)
            previous, more = batch if deleted else None, batch.more
        if batch.error:
            self.errors.append(f"cannot {'prune jobs' if label == 'jobs' else 'trim history'}: {batch.error}")

    def _delete(self, batch: Batch) -> Totals:
        if self._archive:
            self._archive([*map(job_line, batch.jobs), *map(event_line, batch.events)])
        if not self._try_lock():
            raise Unavailable("another process took over the maintenance lock")
        return self._execute(self._retention.delete(batch))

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
            self._execute(self._retention.release_lock(self._lock_name, self.totals["jobs"], self.totals["events"]))
