"""Apply a profile's retention limits on demand, optionally archiving what is deleted."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from shampoo_queue.admin.export import event_line, job_line
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.retention import Batch, CannotPrune, Retention, Totals
from shampoo_queue.operations.triage import Report
from shampoo_queue.storage.commands import Operation

WAIT_SECONDS = 30.0

Archive = Callable[[Iterable[Mapping[str, Any]]], None]


def prune_profile(
    queue: Shampoo, progress: Report, *, only: str | None, archive: Archive | None, dry_run: bool
) -> tuple[Totals, str]:
    """Run a complete retention pass. Return what was deleted, and the inconsistency that stopped it, if any.

    Args:
        only: `jobs`, `history`, or None for both.
        archive: Receives each batch of records before it is deleted, and must store them durably.
        dry_run: Only count what would be deleted.

    Raises:
        Unavailable: Another process holds the maintenance lock for more than `WAIT_SECONDS`.
    """
    execute, retention, lock_name = queue.ops.execute, Retention(queue.operator, queue.profile), uuid.uuid4().hex
    totals = Totals(jobs=0, job_bytes=0, events=0, event_bytes=0)

    def hold_lock(wait_seconds: float) -> None:
        deadline = time.monotonic() + wait_seconds
        while not dry_run and not execute(retention.acquire_lock(lock_name)):
            if time.monotonic() >= deadline:
                raise Unavailable("another process holds the maintenance lock")
            time.sleep(0.2)

    def delete_all(label: str, select: Callable[[Batch | None], Operation[Batch]]) -> None:
        previous, more = None, True
        while more:
            batch: Batch = execute(select(previous))
            if archive and not dry_run:
                archive([*map(job_line, batch.jobs), *map(event_line, batch.events)])
            hold_lock(0)
            deleted = batch.totals() if dry_run else execute(retention.delete(batch))
            totals.update(deleted)
            progress(label, totals[label], totals[label] + batch.remaining)
            previous, more = batch if deleted else None, batch.more

    hold_lock(WAIT_SECONDS)
    try:
        if only != "history":
            delete_all("jobs", partial(retention.jobs_to_prune, full=bool(archive)))
        if only != "jobs":
            delete_all("events", retention.events_to_trim)
    except CannotPrune as error:
        return totals, str(error)
    finally:
        if not dry_run:
            execute(retention.release_lock(lock_name, totals["jobs"], totals["events"]))
    return totals, ""
