"""`PendingHandle`: the handle of a job that was enqueued in a transaction."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from shampoo_queue.app.handles import JobHandle
from shampoo_queue.contract import JobInfo
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, Unavailable
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.operations.calls.arguments import is_number
from shampoo_queue.operations.jobs.values import Message
from shampoo_queue.outbox.shipment import Shipment, State
from shampoo_queue.util.clock import now

POLL_SECONDS = 0.25
SENDER_SECONDS = 2.0  # how long a method without a timeout waits for a sender that has locked the job's row


class PendingHandle[R](JobHandle[R]):
    """Its methods first send the job if it is still in the outbox, and say why if the queue has no such job."""

    def __init__(self, handle: JobHandle[R], shipment: Shipment, *, has_unique_key: bool) -> None:
        vars(self).update(vars(handle))  # the class is frozen; the property hides the copy of `job_id`
        self._own = handle
        self._shipment = shipment
        self._has_unique_key = has_unique_key
        self._was_found = False

    @property
    def job_id(self) -> str:
        """The job's ID. With a unique key, it may be that of an existing job, so only the queue can tell.

        Raises:
            InvalidArgument: The job has a unique key, and its transaction is open.
            JobNotFound: It has a unique key, and the ID cannot be learned. In an outage, `Unavailable` instead.
        """
        if not self._has_id:
            self.flush()
        if not self._has_id:  # another process has sent the row
            self.info()
        return self.provisional_id

    @property
    def provisional_id(self) -> str:
        """The ID as far as this process knows. The outbox replaces it in a dependent if the job is a duplicate."""
        return self._shipment.answers.get(self._own.job_id, self._own.job_id)

    @property
    def may_be_undone(self) -> bool:
        """Whether its transaction has ended, and is not known to have committed."""
        return self._shipment.state is State.ROLLED_BACK

    @property
    def _has_id(self) -> bool:
        return not self._has_unique_key or self._was_found or self._own.job_id in self._shipment.answers

    @property
    def _name(self) -> str:
        return f"job {self.provisional_id}" if self._has_id else f"the job {self._shipment.name} with a unique_key"

    def __eq__(self, other: object) -> bool:
        if isinstance(other, PendingHandle):
            return self.provisional_id == other.provisional_id
        return isinstance(other, JobHandle) and self.provisional_id == other.job_id

    def __hash__(self) -> int:
        return hash(replace(self._own, job_id=self.provisional_id))

    def __repr__(self) -> str:
        return f"JobHandle(job_id={self.provisional_id!r})" if self._has_id else "JobHandle(job_id=<not known yet>)"

    def result(self, timeout: Duration | None = None) -> R:
        deadline = _find_deadline(timeout)
        self._flush(deadline, TimeoutError)
        with self._explaining() as handle:
            return handle.result(_find_rest(timeout, deadline))

    async def aresult(self, timeout: Duration | None = None) -> R:
        deadline = _find_deadline(timeout)
        await self._aflush(deadline, TimeoutError)
        with self._explaining() as handle:
            return await handle.aresult(_find_rest(timeout, deadline))

    def info(self) -> JobInfo:
        self.flush()
        with self._explaining() as handle:
            return handle.info()

    async def ainfo(self) -> JobInfo:
        await self.aflush()
        with self._explaining() as handle:
            return await handle.ainfo()

    def cancel(self, reason: str = "cancelled") -> bool:
        self.flush()
        with self._explaining() as handle:
            return handle.cancel(reason)

    @property
    def _known_id(self) -> str:
        return self.provisional_id

    def _send_now(self, message: Message) -> None:
        self.flush()
        with self._explaining():
            super()._send_now(message)

    async def _asend_now(self, message: Message) -> None:
        await self.aflush()
        with self._explaining():
            await super()._asend_now(message)

    def flush(self) -> None:
        """Send the job if it is still in the outbox. Raises `JobNotFound` if it stays there."""
        self._flush(now() + SENDER_SECONDS, JobNotFound)

    async def aflush(self) -> None:
        """Like `flush`, for asyncio."""
        await self._aflush(now() + SENDER_SECONDS, JobNotFound)

    def _flush(self, deadline: float, error_type: type[Exception]) -> None:
        while self._may_have_row() and self._stays_in_outbox(deadline, error_type):
            time.sleep(POLL_SECONDS)

    async def _aflush(self, deadline: float, error_type: type[Exception]) -> None:
        while self._may_have_row() and await asyncio.to_thread(self._stays_in_outbox, deadline, error_type):
            await asyncio.sleep(POLL_SECONDS)

    def _may_have_row(self) -> bool:
        shipment = self._shipment
        if shipment.state is State.OPEN:
            raise InvalidArgument(
                f"{self._name} is created when its transaction commits: use its handle after that, "
                "or send it at once with options(on_commit=False)"
            )
        return shipment.outbox is not None and not (shipment.state is State.SENT or self._was_found)

    def _stays_in_outbox(self, deadline: float, error_type: type[Exception]) -> bool:
        assert self._shipment.outbox
        try:
            row = self._shipment.outbox.send_now(self._own.job_id)
            if row is None:
                return False
            reason = row.error or "it is being sent, or waits for another job there"
        except Unavailable as error:
            self._connection.client.grants()  # unlike the outbox, this waits for Redis as long as any other call does
            reason = error.message
        if now() >= deadline:
            raise error_type(f"{self._name} is still in the outbox: {reason}")
        return True

    @contextmanager
    def _explaining(self) -> Iterator[JobHandle[R]]:
        try:
            yield replace(self._own, job_id=self.provisional_id)
        except JobNotFound:
            if self._was_found or self._shipment.state is State.SENT:
                raise
            causes = "its transaction has not committed, or retention has deleted it"
            if not self._has_id:
                causes = f"it was a duplicate of a job with the same unique_key, {causes}"
            raise JobNotFound(f"{self._name} is in neither the queue nor the outbox: {causes}") from None
        self._was_found = True


@dataclass(frozen=True)
class PendingParent:
    """A handle in `after` or `after_any`, which need not wait for the queue's answer."""

    handle: PendingHandle[Any]

    @property
    def job_id(self) -> str:
        """What the option's validation reads."""
        return self.handle.provisional_id


def _find_deadline(timeout: Duration | None) -> float:
    seconds = to_seconds(timeout)
    if seconds is None:
        return inf
    return now() + (seconds if is_number(seconds) else 0)


def _find_rest(timeout: Duration | None, deadline: float) -> Duration | None:
    """Return what is left of a timeout. An invalid one is left for `JobHandle.result` to reject."""
    seconds = to_seconds(timeout)
    return max(round(deadline - now(), 2), 0) if is_number(seconds) and seconds > 0 else timeout
