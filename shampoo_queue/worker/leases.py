"""Lease tracking, renewal and expiry.

Renewal and expiry each have a thread, so a blocked handler delays neither. The expiry thread never calls Redis, so it
stops handlers on time even when the server hangs. All timestamps are `clock.now` values, in seconds.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from math import inf
from random import uniform
from typing import Any

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult, Progress
from shampoo_queue.contract.errors import Internal, NotDurable, ToolError, Unavailable
from shampoo_queue.operations.jobs import report_progress
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Middleware
from shampoo_queue.worker.job import Job, Lost, WorkerLink
from shampoo_queue.worker.outage import OutageBackoff

log = logging.getLogger("shampoo_queue.worker")

RENEWAL_BATCH_SIZE = 100
PROGRESS_SECONDS = 0.25
CHECK_SECONDS = 2.0  # bounds how long a cancelled job keeps running
MAX_SLEEP_SECONDS = 1.0  # thread timeouts do not advance while the machine is suspended
WARNING_INTERVAL_SECONDS = 30.0

_EXPIRED = "the lease expired before it could be renewed"


class Lease(WorkerLink):
    """The worker's local state for one claim.

    The handler, its time limit and lease expiry race to decide the job's outcome. `LeaseKeeper.settle` picks one.
    """

    def __init__(self, claim: JobClaimResult, handler: Handler, sent_at: float, keeper: LeaseKeeper) -> None:
        self.claim = claim
        self.handler = handler
        self.expires_at = sent_at + handler.usable_lease_seconds  # when the job counts as lost, unless renewed
        self.renew_at = sent_at + handler.lease_seconds / 3
        self.timeout_at = inf  # when the handler exceeds its time limit
        self.settled_at: float | None = None  # when the outcome was decided
        self.job: Job | None = None  # from when the worker accepts the job until it is done
        self.middleware: Sequence[Middleware] = ()
        self.span: Any = None
        self.thread_id = 0  # of the thread that started the handler
        self.task: asyncio.Task[Any] | None = None  # while an async handler runs
        self.progress: Progress | None = None
        self.sent_progress: Progress | None = None
        self.stop_reason = ""  # why the handler must stop
        self.draining = False  # whether a shutdown interrupted the handler
        self.outcome_unknown = False  # whether the result was sent, but no reply arrived
        self._keeper = keeper
        self._started_at = inf

    @property
    def started(self) -> bool:
        """Whether the handler may have been called."""
        return self.thread_id != 0

    @property
    def elapsed_seconds(self) -> float:
        """The handler's running time, up to the moment the lease was settled."""
        return max(0.0, (self.settled_at or now()) - self._started_at)

    def extend(self, sent_at: float) -> None:
        """Restart the lease from when the claim or renewal was *sent*: the server's lease cannot start earlier."""
        self.expires_at = max(self.expires_at, sent_at + self.handler.usable_lease_seconds)
        self.renew_at = sent_at + self.handler.lease_seconds / 3

    def begin(self) -> Job:
        """Start the attempt and its time limit, or raise `Lost` if the handler must not be called any more."""
        # Set before the check: a thread that interrupts this lease and finds it unstarted may safely defer the job.
        self.thread_id = threading.get_ident()
        if (job := self.job) is None or self.stop_reason:
            self.thread_id = 0
            raise Lost(self.stop_reason)
        self._started_at = now()
        if self.handler.time_limit is not None:
            self.timeout_at = self._started_at + self.handler.time_limit
            self._keeper.deadlines.schedule(self.timeout_at)
        return job

    @property
    def client(self) -> Client:
        return self._keeper.client

    def is_lost(self) -> bool:
        expired = self.expires_at <= now()  # after a suspension, a handler can run before any timer
        if expired:
            self._keeper.on_lost(self, _EXPIRED)
        return expired or bool(self.stop_reason)

    def report(self, progress: Progress) -> None:
        self.progress = progress

    def check(self) -> None:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self._renew_now()
        else:
            raise RuntimeError("job.check() would block the event loop: await job.acheck() instead")

    async def acheck(self) -> None:
        await asyncio.to_thread(self._renew_now)

    def _renew_now(self) -> None:
        if self.stop_reason or self.settled_at is not None:
            raise Lost(self.stop_reason or "the job has ended")
        sent_at = now()
        try:
            with suppress(NotDurable):  # the primary has applied the renewal
                self.client.renew(self.claim)
        except (Unavailable, Internal):
            raise
        except ToolError as error:
            self._keeper.on_lost(self, error.message)
            raise Lost(self.stop_reason or error.message) from None
        self.extend(sent_at)
        if self.stop_reason:
            raise Lost(self.stop_reason)


class Timer(threading.Thread):
    """Calls ``tick``, which returns when to call it next, until closed. Then it calls ``on_close``."""

    def __init__(self, name: str, tick: Callable[[], float], on_close: Callable[[], None] = lambda: None) -> None:
        super().__init__(name=f"shampoo-{name}", daemon=True)
        self.due_at = self._wake_at = now()  # of the current and the next tick
        self._tick = tick
        self._on_close = on_close
        self._condition = threading.Condition()
        self._closed = False

    def schedule(self, wake_at: float) -> None:
        """Tick no later than the given time."""
        if wake_at < self._wake_at:  # otherwise an earlier tick will see the caller's change
            with self._condition:
                self._wake_at = min(self._wake_at, max(wake_at, now()))
                self._condition.notify()

    def close(self) -> None:
        self._closed = True
        self.schedule(-inf)

    def run(self) -> None:
        while self._wait_until_due():
            try:
                self.schedule(self._tick())
            except Exception:
                log.exception("unexpected error in %s; continuing", self.name)
                self.schedule(now() + MAX_SLEEP_SECONDS)
        self._on_close()

    def _wait_until_due(self) -> bool:
        with self._condition:
            while (remaining := self._wake_at - now()) > 0:
                self._condition.wait(min(remaining, MAX_SLEEP_SECONDS))
            self.due_at, self._wake_at = self._wake_at, inf
        return not self._closed


class LeaseKeeper:
    """Renews and monitors the leases whose outcome is open, while its ``timers`` run. Thread-safe."""

    def __init__(
        self,
        client: Client,
        outage: OutageBackoff,
        handlers: Iterable[Handler],
        on_lost: Callable[[Lease, str], None],
        on_timeout: Callable[[Lease], None],
    ) -> None:
        self.client = client
        self.on_lost = on_lost
        self._on_timeout = on_timeout
        self._outage = outage
        self._open: dict[Lease, bool] = {}  # needs no lock, because assignment, pop and copy are atomic
        self._warn_at = self._check_at = -inf
        self._shortest_lease = min(handler.lease_seconds for handler in handlers)
        self._renewals = Timer("renewals", self._renew_due)
        self.deadlines = Timer("deadlines", self._enforce_deadlines)
        self.timers = [self._renewals, self.deadlines, Timer("progress", self._report_progress)]

    def add(self, batch: Sequence[Lease]) -> None:
        """Keep leases that were claimed together, and so share their deadlines."""
        for lease in batch:
            self._open[lease] = True
        self._renewals.schedule(batch[0].renew_at)
        self.deadlines.schedule(batch[0].expires_at)

    def settle(self, lease: Lease) -> bool:
        """Stop renewing a lease, and take the right to decide its outcome. Returns True for exactly one caller."""
        if was_open := self._open.pop(lease, False):
            lease.settled_at = now()
        return was_open

    def _enforce_deadlines(self) -> float:
        checked_at, wake_at = now(), inf
        for lease in self._open.copy():
            if lease.expires_at <= checked_at:
                self.on_lost(lease, _EXPIRED)
            elif lease.timeout_at <= checked_at:
                self._on_timeout(lease)
            else:
                wake_at = min(wake_at, lease.expires_at, lease.timeout_at)
        return wake_at

    def _renew_due(self) -> float:
        """Renew each lease after a third of its duration. A rejection loses the job; an outage is retried."""
        started_at = now()
        due = [lease for lease in self._open.copy() if lease.renew_at <= started_at]
        for start in range(0, len(due), RENEWAL_BATCH_SIZE):
            self._renew(due[start : start + RENEWAL_BATCH_SIZE])
        self._warn_if_starved(now() - self._renewals.due_at)
        return min((lease.renew_at for lease in self._open.copy()), default=inf)

    def _renew(self, leases: list[Lease]) -> None:
        sent_at = now()
        try:
            replies = self.client.renew_many([lease.claim for lease in leases])
        except ToolError as error:
            replies = [error] * len(leases)
        for lease, reply in zip(leases, replies, strict=True):
            match reply:
                case NotDurable():  # the primary has applied the renewal
                    lease.extend(sent_at)
                case Unavailable() | Internal():
                    self._outage.record_failure(reply)
                    lease.renew_at = now() + min(1.0, lease.handler.lease_seconds / 10) * uniform(0.5, 1.0)
                case ToolError():
                    self.on_lost(lease, reply.message)
                case _:
                    self._outage.record_success()
                    lease.extend(sent_at)

    def _warn_if_starved(self, late_seconds: float) -> None:
        if late_seconds > self._shortest_lease / 3 and not self._outage.active and now() > self._warn_at:
            self._warn_at = now() + WARNING_INTERVAL_SECONDS
            log.warning(
                "lease renewals are %.1f s late: Redis was slow or unreachable, the process was suspended, "
                "or handlers are holding the GIL; use a longer lease, or runs_in='process' for CPU-bound handlers",
                late_seconds,
            )

    def _report_progress(self) -> float:
        """Send progress in batches, and notice cancelled jobs long before their next renewal would."""
        leases = self._open.copy()
        due = {lease for lease in leases if lease.progress != lease.sent_progress}
        if now() >= self._check_at:
            self._check_at = now() + CHECK_SECONDS
            due.update(lease for lease in leases if not lease.started or lease.elapsed_seconds >= CHECK_SECONDS / 2)
        reports = [(lease, lease.progress) for lease in due]
        with suppress(ToolError):  # renewals deal with outages
            for start in range(0, len(reports), RENEWAL_BATCH_SIZE):
                self._send_progress(reports[start : start + RENEWAL_BATCH_SIZE])
        return now() + PROGRESS_SECONDS

    def _send_progress(self, reports: list[tuple[Lease, Progress | None]]) -> None:
        changes = [(lease.claim, None if progress == lease.sent_progress else progress) for lease, progress in reports]
        errors = self.client.execute(report_progress(self.client.caller, changes))
        for (lease, progress), error in zip(reports, errors, strict=True):
            lease.sent_progress = progress
            if error:
                self.on_lost(lease, error.message)
