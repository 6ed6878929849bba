"""A batch in a transaction. Its jobs reach the queue only after the commit, which takes three rules:

- A batch closes after its rows were sent. The close becomes a row behind them, which the `Sender` holds back.
- A job that fills a batch gives its rows the same IDs in each run.
- A job that adds to its own batch runs until those rows are sent, because a closed batch would reject them later.
"""

import asyncio
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, ref

from cachetools import LRUCache

from shampoo_queue.app.transactions import OutboxRegistry, TransactionOptions
from shampoo_queue.contract.errors import InvalidArgument, RateLimited, Unavailable
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.jobs.filling import Fill, drop_fence
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.pending import PendingJob
from shampoo_queue.outbox.sender import LOCK_TIME
from shampoo_queue.outbox.shipment import Shipment, State
from shampoo_queue.outbox.table import Table, describe
from shampoo_queue.util.clock import now
from shampoo_queue.worker import Job
from shampoo_queue.worker.resume.transactions import note_session

MAX_REMEMBERED_BATCHES = 10_000  # as many as a project can have open
POLL_SECONDS = 0.25

_keys_in_use: WeakKeyDictionary[Fill, dict[int, list[tuple[Shipment, list[str]]]]] = WeakKeyDictionary()
_watched: ContextVar[tuple[str, list[Shipment]]] = ContextVar("watched")  # each job runs in a new context


class BatchShipment(NamedTuple):
    """The oldest shipment of a batch in one transaction. A rollback that undoes it undoes the later ones."""

    shipment: Shipment
    session: ref[Any] | None

    @property
    def is_open(self) -> bool:
        """Whether its transaction is known to be open."""
        return self.shipment.state is State.OPEN

    def find_options(self) -> TransactionOptions | None:
        """Return the options that join the shipment's transaction, unless nothing can join that any more."""
        if self.shipment.state.has_ended or self.shipment.writer_id is None:
            return None
        return TransactionOptions(self.session and self.session())


class BatchShipments:
    """What an app has enqueued for batches in transactions."""

    def __init__(self, outboxes: OutboxRegistry) -> None:
        self._outboxes = outboxes
        self._by_batch: LRUCache[str, list[BatchShipment]] = LRUCache(MAX_REMEMBERED_BATCHES)
        self._lock = threading.Lock()

    @contextmanager
    def tracking(
        self, options: TransactionOptions, jobs: Sequence[PendingJob], fill: Fill | None
    ) -> Iterator[Shipment]:
        """Yield the jobs as a shipment, which the block adds to its transaction. Remember it if they join a batch."""
        keys = _take_keys(fill, jobs) if fill else []
        shipment = self._outboxes.build_shipment(options, jobs)
        if fill:
            _list_keys_in_use(fill).append((shipment, keys))
        yield shipment
        if options.session is not None:
            note_session(shipment.writer_id, lambda: shipment.state is State.OPEN)
        batch_ids = {job.batch_id for job in jobs if job.batch_id}
        _note_for_own_batch(shipment, batch_ids)
        for batch_id in batch_ids:
            self._remember(batch_id, BatchShipment(shipment, None if options.session is None else ref(options.session)))

    def defer_close(self, batch_id: str) -> bool:
        """If a batch has jobs that are not sent yet, have it closed after them, and return True."""
        found = self._find(batch_id)
        options = found and found.find_options()
        if options and (transaction := self._outboxes.find_transaction(options)):
            transaction.add(self._outboxes.build_shipment(options, [PendingJob.prepare_close(batch_id)]))
            return True
        return self._close_after_rows(batch_id)

    async def adefer_close(self, batch_id: str) -> bool:
        """Like `defer_close`, for asyncio."""
        found = self._find(batch_id)
        options = found and found.find_options()
        if options and (transaction := await self._outboxes.afind_transaction(options)):
            await transaction.aadd(self._outboxes.build_shipment(options, [PendingJob.prepare_close(batch_id)]))
            return True
        if not (found or self._outboxes.list_outboxes()):
            return False
        return await asyncio.to_thread(self._close_after_rows, batch_id)

    def refuse_waiting(self, batch_id: str) -> None:
        """Raise `InvalidArgument` if a batch has jobs in an open transaction."""
        if (found := self._find(batch_id)) and found.is_open:
            raise InvalidArgument("the batch's jobs are sent when their transaction commits: wait for it after that")

    def _remember(self, batch_id: str, new: BatchShipment) -> None:
        with self._lock:
            if batch_id not in self._by_batch:  # forget the batches that need nothing more: a shipment can be large
                for other, known in list(self._by_batch.items()):
                    if all(each.shipment.state is State.SENT for each in known):
                        del self._by_batch[other]
            known = [each for each in self._by_batch.get(batch_id, ()) if each.is_open]
            if all(each.shipment.writer_id != new.shipment.writer_id for each in known):
                known.append(new)
            self._by_batch[batch_id] = known

    def _find(self, batch_id: str) -> BatchShipment | None:
        """Return a batch's open transaction, or else its latest. Raises `InvalidArgument` if several are open."""
        if not self._by_batch:
            return None
        with self._lock:
            known = self._by_batch.get(batch_id, [])
        unfinished = [each for each in known if each.is_open]
        if len(unfinished) > 1:
            raise InvalidArgument("the batch has jobs in several open transactions: commit them first")
        return next(iter(unfinished or known[-1:]), None)

    def _close_after_rows(self, batch_id: str) -> bool:
        """Look for rows even if this process wrote none, because an earlier run of the batch's filler may have."""
        found = self._find(batch_id)
        if found and found.is_open:
            raise InvalidArgument("the batch has jobs in another open transaction: close it after that commits")
        used = found and found.shipment.outbox
        outboxes = self._outboxes.list_outboxes()
        is_deferred = any(_add_close(outbox, batch_id, expects_rows=outbox is used) for outbox in outboxes)
        if found:
            with self._lock:
                self._by_batch.pop(batch_id, None)
        return is_deferred


def _add_close(outbox: Outbox, batch_id: str, *, expects_rows: bool) -> bool:
    """If a batch has rows, commit the request to close it behind them, and return True.

    Unless it ``expects_rows``, a database that cannot be read counts as empty, because most batches use none.
    """

    def add(tables: Sequence[Table]) -> bool:
        nonlocal expects_rows
        for table in tables:
            if table.exists() and table.read(1, batch_id=encode_id(batch_id)):
                expects_rows = True
                table.add(outbox.build_rows([PendingJob.prepare_close(batch_id)]))
                outbox.sweeper.wake()
                return True
        return False

    try:
        return outbox.run(add)
    except Exception as error:
        if expects_rows:
            raise
        outbox.store.log.warning("closing a batch without looking for its jobs in the outbox: %s", describe(error))
        return False


def _list_keys_in_use(fill: Fill) -> list[tuple[Shipment, list[str]]]:
    """Return this thread's latest shipments for a fill, oldest first, each with the keys of its jobs."""
    return _keys_in_use.setdefault(fill, {}).setdefault(threading.get_ident(), [])


def _take_keys(fill: Fill, jobs: Sequence[PendingJob]) -> list[str]:
    """Name jobs as each run of their filler does. A job that was rolled back does not count as an occurrence."""
    in_use = _list_keys_in_use(fill)
    while in_use and in_use[-1][0].state.has_ended:
        shipment, keys = in_use.pop()
        if shipment.state is State.ROLLED_BACK:
            for key in reversed(keys):
                fill.free_key(key)
    keys = [fill.take_key(vars(job)) for job in jobs]
    for job, key in zip(jobs, keys, strict=True):
        job.fill = drop_fence(key)
        job.id_seed = f"{fill.secret} {job.fill}"
    return keys


def watch_batch(batch_id: str) -> list[Shipment]:
    """Return a list that gets the shipments which the running job saves for its own batch."""
    shipments: list[Shipment] = []
    _watched.set((batch_id, shipments))
    return shipments


def _note_for_own_batch(shipment: Shipment, batch_ids: Collection[str]) -> None:
    batch_id, shipments = _watched.get(("", []))
    if shipment.outbox and batch_id in batch_ids:
        while shipments and shipments[-1].state is State.SENT:
            shipments.pop()
        shipments.append(shipment)


def list_unsent(shipments: list[Shipment]) -> dict[Outbox, list[str]]:
    """Return the IDs of the jobs that may still be rows, by outbox."""
    unsent: dict[Outbox, list[str]] = {}
    for shipment in shipments:
        if shipment.outbox and shipment.state is not State.SENT:
            unsent.setdefault(shipment.outbox, []).extend(shipment.job_ids)
    return unsent


def send_added(job: Job, unsent: dict[Outbox, list[str]]) -> None:
    """Send the job's rows. This waits for Redis while the job has its lease, and for a sender that has locked a row."""
    for outbox, job_ids in unsent.items():
        deadline = now() + LOCK_TIME.total_seconds()
        while not job.lost:
            try:
                if outbox.send_all(job_ids) or now() >= deadline:
                    break
            except Unavailable, RateLimited:
                pass
            except Exception as error:  # the job has done its work, so it must not fail
                outbox.leave(error)
                break
            time.sleep(POLL_SECONDS)
