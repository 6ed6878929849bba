"""Long-poll Redis for new jobs, so that an idle worker does not have to keep claiming."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial
from math import inf
from random import uniform

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import Internal, NotDurable, ToolError, Unavailable
from shampoo_queue.operations.waiting import new_waiter
from shampoo_queue.worker.outage import OutageBackoff
from shampoo_queue.worker.pools.threads import ThreadPool

log = logging.getLogger("shampoo_queue.worker")

WAIT_SECONDS = 600.0
MAX_DELAY_SECONDS = 2.0

Kinds = tuple[str, ...]
# Receives the kinds waited for, the prefetched claim if any, and a time no later than the start of its lease.
OnWakeup = Callable[[Kinds, JobClaimResult | None, float], None]


class Fetcher(threading.Thread):
    """Blocks until a job of a watched kind may be available, then calls ``on_wakeup``.

    It can also prefetch: a claim pipelined behind the blocking read takes the first job without another round trip.
    If the reply to that claim is lost, it calls ``on_unconfirmed``.
    After a wake-up it stays idle until the dispatcher has called `acknowledge` and then `watch`.
    """

    def __init__(
        self, client: Client, on_wakeup: OnWakeup, on_unconfirmed: Callable[[Unavailable], None], outage: OutageBackoff
    ) -> None:
        super().__init__(name="shampoo-fetcher", daemon=True)
        # Where the next job will probably run. Prefetching on one of its threads saves a thread switch.
        self.pool: ThreadPool | None = None
        self._client = client
        self._on_wakeup = on_wakeup
        self._on_unconfirmed = on_unconfirmed
        self._outage = outage
        self._lock = threading.Lock()
        self._condition = threading.Condition(self._lock)
        self._kinds: Kinds = ()
        self._lease_seconds: int | None = None
        self._delay_seconds = 0.0
        self._waiter: str | None = None  # the ID of the long poll in progress
        self._awaiting_ack = False
        self._fetching = False
        self._closed = False
        self._sent_at = 0.0

    def watch(self, kinds: Kinds, empty_wakeups: int, lease_seconds: int | None) -> None:
        """Set the kinds to wait for, restarting the long poll if they have changed.

        Args:
            kinds: Kinds with free slots and no known jobs.
            empty_wakeups: Consecutive wake-ups that yielded no job. Each doubles the delay before the next poll.
            lease_seconds: If set, prefetch one job with this lease. The caller must keep a slot free for it.
        """
        if not (kinds or self._kinds):  # a busy worker
            return
        with self._lock:
            if self._awaiting_ack or (kinds, lease_seconds) == (self._kinds, self._lease_seconds):
                return
            self._delay_seconds = 0.0
            if empty_wakeups:
                self._delay_seconds = min(MAX_DELAY_SECONDS, 0.01 * 2.0 ** min(empty_wakeups, 10)) * uniform(0.5, 1.0)
            self._kinds, self._lease_seconds = kinds, lease_seconds
            waiter = self._waiter
            self._condition.notify_all()
        if waiter:
            self._cancel_poll(waiter)

    def acknowledge(self) -> None:
        """Confirm that the dispatcher's slot counts reflect the last wake-up."""
        self._awaiting_ack = False

    def close(self) -> None:
        """Cancel the long poll and let the thread exit."""
        with self._lock:
            self._closed = True
            waiter = self._waiter
            self._condition.notify_all()
        if waiter and not self._outage.active:
            self._cancel_poll(waiter)

    def run(self) -> None:
        while fetch := self._next_fetch():
            if (pool := self.pool) and self._lease_seconds:
                pool.lend_thread(fetch)
            else:
                fetch()

    def _next_fetch(self) -> Callable[[], None] | None:
        """Block until the last fetch has ended and there are kinds to watch. Returns None once closed."""
        with self._lock:
            while self._fetching or not self._closed:
                if self._fetching or not self._kinds:
                    self._condition.wait()
                elif self._delay_seconds:
                    delay, self._delay_seconds = self._delay_seconds, 0.0
                    self._condition.wait(delay)
                else:
                    self._fetching = True
                    self._waiter = new_waiter()  # a fresh ID cannot receive a notification meant for the last poll
                    return partial(self._fetch, self._waiter, self._kinds, self._lease_seconds)
        return None

    def _fetch(self, waiter: str, kinds: Kinds, lease_seconds: int | None) -> None:
        woken, claim, retry_delay = False, None, 0.0
        try:
            woken, claim = self._poll(waiter, kinds, lease_seconds)
            self._outage.record_success()
        except NotDurable as error:
            woken, claim = True, error.result
        except (Unavailable, Internal) as error:
            retry_delay = self._outage.record_failure(error)
        except ToolError:
            woken = True  # the dispatcher's next claim gets the same error and handles it
        except Exception:
            log.exception("unexpected error while waiting for jobs; continuing")
            retry_delay = MAX_DELAY_SECONDS
        with self._lock:
            self._waiter = None
            if woken:
                self._kinds, self._awaiting_ack = (), True
            elif retry_delay and not self._closed:
                self._condition.wait(retry_delay)
        if woken:
            # A replayed lease began at an unknown time. Treated as expired, its job is deferred and claimed again.
            self._on_wakeup(kinds, claim, -inf if claim is not None and claim.meta.replayed else self._sent_at)
        with self._lock:
            self._fetching = False
            if self._kinds or self._closed:
                self._condition.notify_all()

    def _poll(self, waiter: str, kinds: Kinds, lease_seconds: int | None) -> tuple[bool, JobClaimResult | None]:
        """Wait once. Return whether a wake-up arrived, and the prefetched claim if there is one."""
        timeout = WAIT_SECONDS * uniform(0.8, 1.0)
        if not lease_seconds:
            return self._client.wait_for_work(waiter, kinds, timeout), None
        try:
            result = self._client.wait_and_claim(waiter, kinds, timeout, lease_seconds, self._mark_sent)
        except Unavailable as error:
            if error.outcome_unknown and error.resume:
                self._on_unconfirmed(error)
            raise
        return (True, result) if isinstance(result, JobClaimResult) else (result, None)

    def _mark_sent(self) -> None:
        self._sent_at = now()

    def _cancel_poll(self, waiter: str) -> None:
        try:
            self._client.stop_waiting(waiter)
        except ToolError as error:
            self._outage.record_failure(error)
