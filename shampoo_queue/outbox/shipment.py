"""The jobs of one call on their way from a transaction to the queue, and what an adapter supplies for that."""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from itertools import batched
from typing import Protocol

from shampoo_queue.client import Client
from shampoo_queue.client.isolation import refuse_real_queue
from shampoo_queue.contract.errors import CallError
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.pending import Answers, PendingJob, create_jobs, watched_answers
from shampoo_queue.outbox.table import PAGE_ROWS


class State(Enum):
    """How far a shipment has got."""

    OPEN = auto()  # its transaction is open
    UNKNOWN = auto()  # nothing reports the end of its transaction, so only its rows can tell
    ROLLED_BACK = auto()  # its transaction has ended without reporting a commit, or never took it
    COMMITTED = auto()  # its jobs may still be rows
    SENT = auto()  # the queue has them all

    @property
    def has_ended(self) -> bool:
        """Whether the transaction is known to have ended."""
        return self not in (State.OPEN, State.UNKNOWN)


class Shipment:
    """The jobs of one call. An adapter reports what happens to them.

    Args:
        outbox: Where to save them. A test has none, and neither has a replica: they stay in memory until the commit.
        connect: Returns the client that creates them if they are not saved.

    Attributes:
        name: What messages call its first job.
        answers: What the queue has told this process of the jobs that have a unique key.
        writer_id: Tells apart the transactions that are open at the same time. None if no later job can join it.
    """

    def __init__(self, jobs: Sequence[PendingJob], outbox: Outbox | None, connect: Callable[[], Client]) -> None:
        if outbox:
            refuse_real_queue()  # real workers would send the rows
        self.jobs = jobs
        self.job_ids = [job.job_id for job in jobs]
        self.name = jobs[0].name
        self.outbox = outbox
        self.answers = Answers()
        self.writer_id: int | None = None
        self._is_open: Callable[[], bool] | None = None
        self._state = State.ROLLED_BACK  # once the transaction is not open
        self._connect = connect
        self._parents = [watched_answers.get(parent) for job in jobs for parent in job.parents]  # to keep them
        for job_id, job in zip(self.job_ids, jobs, strict=True):
            if "unique_key" in job.options:
                watched_answers[job_id] = self.answers

    @property
    def state(self) -> State:
        """Its current state."""
        is_open = self._is_open
        return State.OPEN if is_open and is_open() else self._state

    def note_saved(self) -> None:
        """Record that the transaction has the rows, and free the jobs, which a handle would keep in memory."""
        self.jobs = []

    def note_open(self, writer_id: int, is_open: Callable[[], bool]) -> None:
        """Follow a transaction that reports its commit. If it ends without doing so, it was rolled back."""
        self.writer_id = writer_id
        self._is_open = is_open

    def note_unknown(self, writer_id: int | None = None, is_open: Callable[[], bool] | None = None) -> None:
        """Follow a transaction that does not report its commit, and perhaps not even whether it is open."""
        self.writer_id = writer_id
        self._state = State.UNKNOWN
        self._is_open = is_open

    def note_ended(self, *, is_committed: bool) -> None:
        """Record the end of the transaction."""
        self._state = State.COMMITTED if is_committed else State.ROLLED_BACK
        self._is_open = None

    def note_sent(self) -> None:
        """Record that the queue has all the jobs of a committed shipment."""
        self._state = State.SENT

    def create_unsaved(self) -> None:
        """Create jobs that have no rows. Raises the first error, like `Client.enqueue`."""
        errors: dict[str, CallError] = {}
        for jobs in batched(self.jobs, PAGE_ROWS, strict=False):
            errors |= create_jobs(self._connect(), jobs, {})
        for error in errors.values():
            raise error
        self.note_sent()


class TransactionAdapter(Protocol):
    """The caller's open transaction, in one database library."""

    def add(self, shipment: Shipment) -> None:
        """Save the jobs in the transaction if they have an outbox, and send them after its commit."""

    async def aadd(self, shipment: Shipment) -> None:
        """Like `add`, for asyncio."""
