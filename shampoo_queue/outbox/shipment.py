"""The jobs of one call on their way from a transaction to the queue, and what an adapter supplies for that."""

from collections.abc import Callable, Sequence
from itertools import batched
from typing import Protocol

from shampoo_queue.client import Client
from shampoo_queue.contract.errors import CallError
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.pending import Duplicates, PendingJob, create_jobs, watched_duplicates
from shampoo_queue.outbox.table import PAGE_ROWS
from shampoo_queue.util.safe_logger import SafeLogger


class Shipment:
    """The jobs of one call.

    Args:
        outbox: Where to save them. Without one, they are only kept in memory until the commit.
        connect: Returns the client that creates them if they are not saved.

    Attributes:
        duplicates: Those of the jobs that this process found to be duplicates.
        is_open: Returns whether the transaction is still open, or None if nothing can tell. The adapter sets it.
        writer_id: Tells apart the transactions that are open at the same time. The adapter sets it.
        is_saved: Whether the transaction has their rows. The adapter sets it.
        is_committed: Whether the transaction is known to have committed. The adapter sets it.
        is_sent: Whether the queue is known to have them all.
    """

    def __init__(self, jobs: Sequence[PendingJob], outbox: Outbox | None, connect: Callable[[], Client]) -> None:
        self.jobs = jobs
        self.job_ids = [job.job_id for job in jobs]
        self.outbox = outbox
        self.duplicates = Duplicates()
        self.is_open: Callable[[], bool | None] = lambda: False
        self.writer_id = 0
        self.is_saved = False
        self.is_committed = False
        self.is_sent = False
        self._connect = connect
        self._parents = [watched_duplicates.get(parent) for job in jobs for parent in job.parents]
        for job_id, job in zip(self.job_ids, jobs, strict=True):
            if "unique_key" in job.options:
                watched_duplicates[job_id] = self.duplicates

    def note_saved(self) -> None:
        """Record that the transaction has the rows, and free the jobs, which a handle would keep in memory."""
        self.is_saved = True
        self.jobs = []

    def create_unsaved(self, log: SafeLogger) -> None:
        """Create jobs that have no rows. Raises the first error, like `Client.enqueue`."""
        for parent in self._parents:
            self.duplicates.update(parent or {})
        errors: dict[str, CallError] = {}
        try:
            for jobs in batched(self.jobs, PAGE_ROWS, strict=False):
                errors |= create_jobs(self._connect(), jobs, self.duplicates)
            for error in errors.values():
                raise error  # noqa: TRY301
        except Exception as error:
            # Log it too, because the caller gets only the first of a transaction's errors.
            job = next(job for job in self.jobs if job.job_id in errors or not errors)
            message = f"could not enqueue {job.name} ({job.job_id}) after its commit, and it is not in the outbox"
            log.exception("%s", message)
            error.add_note(message)
            raise
        self.is_sent = True


class Transaction(Protocol):
    """The caller's open transaction."""

    def add(self, shipment: Shipment) -> None:
        """Save the jobs in the transaction if they have an outbox, and send them after its commit."""

    async def aadd(self, shipment: Shipment) -> None:
        """Like `add`, for asyncio."""
