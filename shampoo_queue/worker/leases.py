"""Lease tracking, renewal and expiry.

Renewal and expiry each have a thread, so a blocked handler delays neither. The expiry thread never calls Redis, so it
stops handlers on time even when the server hangs. All timestamps are `clock.now` values, in seconds.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from random import uniform
from secrets import token_hex
from typing import Any

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult, Progress
from shampoo_queue.contract.errors import Internal, NotDurable, ShampooError, ToolError, Unavailable
from shampoo_queue.operations.jobs import report_progress
from shampoo_queue.operations.workers import remove_worker, send_heartbeat
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.job import Job, Lost
from shampoo_queue.worker.outage import OutageBackoff

log = logging.getLogger("shampoo_queue.worker")

MARGIN_SECONDS = 0.5  # allows for clock drift and for stopping the handler
RENEWAL_BATCH_SIZE = 100
PROGRESS_SECONDS = 0.25
HEARTBEAT_SECONDS = 10.0
CHECK_SECONDS = 2.0  # bounds how long a cancelled job keeps running
MAX_SLEEP_SECONDS = 1.0  # thread timeouts do not advance while the machine is suspended
WARNING_INTERVAL_SECONDS = 30.0
SWITCH_INTERVAL_SECONDS = 0.0005


class Lease:
    """The worker's local state for one claim.

    The handler, its time limit and lease expiry race to decide the job's outcome. `LeaseSet.settle` picks one.

    Attributes:
        expires_at: When the job counts as lost unless it is renewed.
        renew_at: When the next renewal is due.
        timeout_at: When the handler exceeds its time limit.
        job: The handler's view of the claim. None if the job was never started, and again once it is done.
        thread_id: The thread that started the handler, or 0 if it has not started.
        task: The task of an async handler, while it runs.
        stop_reason: Why the handler must stop. Empty while it may continue.
        settled_at: When the outcome was decided. None while it is open.
        draining: Whether shutdown interrupted the handler.
        outcome_unknown: Whether the result was sent but no reply arrived.
        progress: The handler's latest report.
        sent_progress: The latest report that the server has.
    """

    def __init__(
        self, claim: JobClaimResult, handler: Handler, sent_at: float, schedule_timeout: Callable[[float], None]
    ) -> None:
        self.claim = claim
        self.handler = handler
        self.job: Job | None = None
        self.progress: Progress | None = None
        self.sent_progress: Progress | None = None
        self.span: Any = None
        self.thread_id = 0
        self.task: asyncio.Task[Any] | None = None
        self.stop_reason = ""
        self.settled_at: float | None = None
        self.draining = False
        self.outcome_unknown = False
        self.timeout_at = inf
        self.expires_at = self.renew_at = -inf
        self._schedule_timeout = schedule_timeout
        self._started_at = now()
        self.extend(sent_at)

    @property
    def started(self) -> bool:
        """Whether the handler may have been called."""
        return self.thread_id != 0

    @property
    def elapsed_seconds(self) -> float:
        """The handler's running time, up to the moment the lease was settled."""
        return (self.settled_at or now()) - self._started_at

    def extend(self, sent_at: float) -> None:
        """Restart the lease from when the claim or renewal was *sent*: the server's lease cannot start earlier."""
        seconds = self.handler.lease_seconds
        self.expires_at = max(self.expires_at, sent_at + seconds - min(MARGIN_SECONDS, seconds / 10))
        self.renew_at = sent_at + seconds / 3

    def begin(self) -> bool:
        """Start the attempt and its time limit. Returns False if the handler must not be called any more."""
        # Set before the check: a thread that interrupts this lease and finds it unstarted may safely defer the job.
        self.thread_id = threading.get_ident()
        if self.stop_reason:
            self.thread_id = 0
            return False
        self._started_at = now()
        if self.handler.time_limit is not None:
            self.timeout_at = self._started_at + self.handler.time_limit
            self._schedule_timeout(self.timeout_at)
        return True


class LeaseSet:
    """A thread-safe set of the leases to renew and monitor."""

    def __init__(self) -> None:
        self._leases: dict[Lease, None] = {}
        self._lock = threading.Lock()

    def update(self, leases: Iterable[Lease]) -> None:
        with self._lock:
            self._leases.update(dict.fromkeys(leases))

    def settle(self, lease: Lease) -> bool:
        """Stop renewing a lease, and take the right to decide its outcome. Returns True for exactly one caller."""
        with self._lock:
            self._leases.pop(lease, None)
            if lease.settled_at is not None:
                return False
            lease.settled_at = now()
            return True

    def unsettled(self) -> list[Lease]:
        """Return a snapshot of the leases whose outcome is still open, oldest first."""
        with self._lock:
            return [lease for lease in self._leases if lease.settled_at is None]


OnLost = Callable[[Lease, str], None]


class _TimerThread(threading.Thread):
    """Calls `tick` at the earliest time that has been scheduled."""

    def __init__(self, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self._condition = threading.Condition()
        self._wake_at = -inf
        self._closed = False

    def tick(self, late_seconds: float) -> float:
        """Do the work that is due and return when to run next. ``late_seconds`` is how far this call is overdue."""
        raise NotImplementedError

    def schedule(self, wake_at: float) -> None:
        """Run `tick` no later than the given time."""
        with self._condition:
            if wake_at < self._wake_at:
                self._wake_at = wake_at
                self._condition.notify()

    def close(self) -> None:
        with self._condition:
            self._closed = True
            self._condition.notify()

    def run(self) -> None:
        late_seconds = 0.0
        while not self._closed:
            with self._condition:
                self._wake_at = inf
            try:
                self.schedule(self.tick(late_seconds))
            except Exception:
                log.exception("unexpected error in %s; continuing", self.name)
                self.schedule(now() + MAX_SLEEP_SECONDS)
            with self._condition:
                while not self._closed and (remaining := self._wake_at - now()) > 0:
                    self._condition.wait(min(remaining, MAX_SLEEP_SECONDS))
                late_seconds = max(0.0, now() - self._wake_at)


class LeaseRenewer(_TimerThread):
    """Renews each lease after a third of its duration. A rejection loses the job; an outage is retried."""

    def __init__(self, leases: LeaseSet, client: Client, on_lost: OnLost, outage: OutageBackoff) -> None:
        super().__init__("shampoo-renewals")
        self._leases = leases
        self._client = client
        self._on_lost = on_lost
        self._outage = outage
        self._warned_at = -inf
        self._shortest_lease = inf  # since the last tick, so it includes leases that expired before this one

    def watch(self, lease: Lease) -> None:
        """Schedule the first renewal of a new lease."""
        self._shortest_lease = min(self._shortest_lease, lease.handler.lease_seconds)
        self.schedule(lease.renew_at)

    def is_lost(self, lease: Lease) -> bool:
        """Implement `Job.lost`. It reads the clock, because after a suspension a handler can run before any timer."""
        expired = lease.expires_at <= now()
        if expired:
            self._on_lost(lease, "the lease expired before it could be renewed")
        return expired or bool(lease.stop_reason)

    def check(self, lease: Lease) -> None:
        """Renew one lease now, in the calling thread. Implements `Job.check`."""
        if lease.stop_reason or lease.settled_at is not None:
            raise Lost(lease.stop_reason or "the job has ended")
        sent_at = now()
        try:
            with suppress(NotDurable):  # the primary has applied the renewal
                self._client.renew(lease.claim)
        except (Unavailable, Internal):
            raise
        except ToolError as error:
            self._on_lost(lease, error.message)
            raise Lost(lease.stop_reason or error.message) from None
        lease.extend(sent_at)
        if lease.stop_reason:
            raise Lost(lease.stop_reason)

    def tick(self, late_seconds: float) -> float:
        started_at = now()
        due = [lease for lease in self._leases.unsettled() if lease.renew_at <= started_at]
        shortest = min([self._shortest_lease, *(lease.handler.lease_seconds for lease in due)])
        for start in range(0, len(due), RENEWAL_BATCH_SIZE):
            self._renew(due[start : start + RENEWAL_BATCH_SIZE])
        if not self._outage.active:
            self._warn_if_starved(late_seconds + now() - started_at, shortest)
        remaining = self._leases.unsettled()
        self._shortest_lease = min((lease.handler.lease_seconds for lease in remaining), default=inf)
        return min((lease.renew_at for lease in remaining), default=inf)

    def _renew(self, leases: list[Lease]) -> None:
        sent_at = now()
        try:
            replies = self._client.renew_many([lease.claim for lease in leases])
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
                    self._on_lost(lease, reply.message)
                case _:
                    self._outage.record_success()
                    lease.extend(sent_at)

    def _warn_if_starved(self, late_seconds: float, lease_seconds: float) -> None:
        if late_seconds > lease_seconds / 3 and now() > self._warned_at + WARNING_INTERVAL_SECONDS:
            self._warned_at = now()
            log.warning(
                "lease renewals are %.1f s late: the process was suspended or handlers are holding the GIL; "
                "use runs_in='process' or a longer lease",
                late_seconds,
            )


class ProgressReporter(_TimerThread):
    """Sends progress in batches, and notices cancelled jobs long before their next renewal would."""

    def __init__(self, leases: LeaseSet, client: Client, on_lost: OnLost) -> None:
        super().__init__("shampoo-progress")
        self._leases = leases
        self._client = client
        self._on_lost = on_lost
        self._check_at = -inf

    def tick(self, late_seconds: float) -> float:
        leases = self._leases.unsettled()
        due = {lease for lease in leases if lease.progress != lease.sent_progress}
        if now() >= self._check_at:
            self._check_at = now() + CHECK_SECONDS
            due.update(lease for lease in leases if lease.elapsed_seconds >= CHECK_SECONDS / 2)
        reports = [(lease, lease.progress) for lease in due]
        with suppress(ToolError):  # the renewer deals with outages
            for start in range(0, len(reports), RENEWAL_BATCH_SIZE):
                self._send(reports[start : start + RENEWAL_BATCH_SIZE])
        return now() + PROGRESS_SECONDS

    def _send(self, reports: list[tuple[Lease, Progress | None]]) -> None:
        changes = [(lease.claim, None if progress == lease.sent_progress else progress) for lease, progress in reports]
        errors = self._client.execute(report_progress(self._client.caller, changes))
        for (lease, progress), error in zip(reports, errors, strict=True):
            lease.sent_progress = progress
            if error:
                self._on_lost(lease, error.message)


class Heartbeat(_TimerThread):
    """Keeps the worker in the list of live workers until closed. Errors are left to claims and renewals to report."""

    def __init__(self, leases: LeaseSet, client: Client, slots: dict[str, int], concurrency: int | None) -> None:
        super().__init__("shampoo-heartbeat")
        self._leases = leases
        self._client = client
        self._kinds = list(slots)
        self._concurrency = min(sum(slots.values()), concurrency or sys.maxsize)
        self._id = token_hex(8)

    def tick(self, late_seconds: float) -> float:
        running = len(self._leases.unsettled())
        with suppress(ShampooError):
            self._client.execute(send_heartbeat(self._client.caller, self._id, self._kinds, self._concurrency, running))
        return now() + HEARTBEAT_SECONDS

    def run(self) -> None:
        super().run()
        with suppress(ShampooError):
            self._client.execute(remove_worker(self._client.caller, self._id))


class DeadlineMonitor(_TimerThread):
    """Reports expired leases and exceeded time limits. Also drives ``heartbeat``, which returns its next due time."""

    def __init__(
        self, leases: LeaseSet, on_lost: OnLost, on_timeout: Callable[[Lease], None], heartbeat: Callable[[], float]
    ) -> None:
        super().__init__("shampoo-deadlines")
        self._leases = leases
        self._on_lost = on_lost
        self._on_timeout = on_timeout
        self._heartbeat = heartbeat

    def tick(self, late_seconds: float) -> float:
        checked_at = now()
        wake_at = self._heartbeat()
        for lease in self._leases.unsettled():
            if lease.expires_at <= checked_at:
                self._on_lost(lease, "the lease expired before it could be renewed")
            elif lease.timeout_at <= checked_at:
                self._on_timeout(lease)
            else:
                wake_at = min(wake_at, lease.expires_at, lease.timeout_at)
        return wake_at


class LeaseLink:
    """The `WorkerLink` of a thread or async handler."""

    def __init__(self, lease: Lease, client: Client, renewer: LeaseRenewer) -> None:
        self.client = client
        self._lease = lease
        self._renewer = renewer

    @property
    def lost(self) -> bool:
        return self._renewer.is_lost(self._lease)

    def report(self, progress: Progress) -> None:
        self._lease.progress = progress

    def check(self) -> None:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self._renewer.check(self._lease)
        else:
            raise RuntimeError("job.check() would block the event loop: await job.acheck() instead")

    async def acheck(self) -> None:
        await asyncio.to_thread(self._renewer.check, self._lease)


class _ShortSwitchInterval:
    """Lowers the GIL switch interval while any worker runs in this process.

    After each I/O call a renewal queues behind every CPU-bound thread. At the default 5 ms that can outlast a lease.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._workers = 0
        self._original = 0.0

    def __enter__(self) -> None:
        with self._lock:
            if self._workers == 0:
                self._original = sys.getswitchinterval()
                sys.setswitchinterval(min(self._original, SWITCH_INTERVAL_SECONDS))
            self._workers += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._workers -= 1
            if self._workers == 0:
                sys.setswitchinterval(self._original)


short_switch_interval = _ShortSwitchInterval()
