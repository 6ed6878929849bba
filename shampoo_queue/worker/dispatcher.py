"""The worker's main loop: claim jobs, start handlers, send results.

The dispatcher thread owns the slot counts and the pending results. Other threads post callbacks to its inbox:

- pools, when a handler finishes;
- the fetcher, when jobs may be available;
- the lease keeper, when a job is lost or times out.

Each batch is whatever accumulated during the previous round trip. Only a remote worker waits, briefly, for more.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from queue import Empty, SimpleQueue
from secrets import token_hex
from typing import Any

from shampoo_queue import systemd, trace
from shampoo_queue.client import Shampoo
from shampoo_queue.client.background import Scheduler
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.contract.errors import ConfigurationError, Internal, ShampooError, ToolError, Unavailable
from shampoo_queue.operations.stats import has_due_jobs
from shampoo_queue.operations.workers import remove_worker, send_heartbeat
from shampoo_queue.worker.fetcher import Fetcher, Kinds
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import HookRunner, Hooks, WorkerFailed
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.leases import Lease, LeaseKeeper, Timer
from shampoo_queue.worker.outage import OutageBackoff
from shampoo_queue.worker.pools import Pool
from shampoo_queue.worker.pools.processes import ProcessPool
from shampoo_queue.worker.pools.tasks import TaskPool
from shampoo_queue.worker.pools.threads import ThreadPool
from shampoo_queue.worker.results import DRAINED, HandlerResult, ResultSender, require_claims
from shampoo_queue.worker.slots import KindState, Slots, StuckMonitor, format_stack
from shampoo_queue.worker.telemetry import Stats, describe_lease, lifecycle_log, log, log_start, start_span, use_span

TICK_SECONDS = 1.0
JOIN_SECONDS = 1.0
REMOTE_LINGER_SECONDS = 0.0002  # a small fraction of what another HTTP request would cost
HOOK_BACKLOG_SECONDS = 0.01
HEARTBEAT_SECONDS = 10.0
INTERRUPT_SECONDS = 2.0  # for interrupted handlers to return before they are abandoned
FLUSH_SECONDS = 5.0  # for sending the last results during an outage
HUNG_SECONDS = 60.0  # longer than the 45 seconds for which a single call may be retried


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The settings of one run; see `Worker.run`."""

    concurrency: int | None
    grace_seconds: float
    schedules: Iterable[dict[str, Any]]
    client_id: str | None = None
    holder: str | None = None
    burst: bool = False

    def __post_init__(self) -> None:
        if self.concurrency is not None and self.concurrency < 1:
            raise ConfigurationError("concurrency must be at least 1")
        if not self.grace_seconds >= 0:  # also rejects NaN
            raise ConfigurationError("grace_seconds must be at least 0")


class Dispatcher:
    """One run of a worker. Calls ``on_exit`` when it is over; ``error`` is then the exception that ended it, if any."""

    def __init__(
        self,
        shampoo: Shampoo,
        handlers: Collection[Handler],
        hooks: Hooks,
        options: RunOptions,
        loop: asyncio.AbstractEventLoop | None,
        on_exit: Callable[[], None],
    ) -> None:
        self.error: BaseException | None = None
        self._shampoo = shampoo
        self._options = options
        self._logged_blocked = False
        self._on_exit = on_exit
        self._client = shampoo.client(... if options.client_id is None else options.client_id, holder=options.holder)

        self._inbox: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._wakeup_pending = False
        self._unconfirmed: deque[tuple[Unavailable, float]] = deque()  # claims without a reply, and when sent
        # A resent claim, including its retries, must arrive while Redis still has the request ID.
        self._recovery_seconds = limit("replay_library") / 1000 - shampoo.retry_seconds - 1
        self._next_claim_at = -inf
        self._iterated_at = now()
        self._ready = self._warmed_up = False
        self._stopping = self._forced = False
        self._interrupt_at = self._abandon_at = self._give_up_at = inf  # the deadlines of a shutdown

        declared = [{"project": shampoo.project} | schedule for schedule in options.schedules]
        self._scheduler = Scheduler(self._client.caller, shampoo.profile, declared)
        self._execute_schedules = partial(self._client.execute, projects=[each["project"] for each in declared])
        self._hooks = HookRunner(hooks)
        self._outage = OutageBackoff(on_recovery=lambda: self._post(self._clear_backoff))
        self._results = ResultSender(self._client, self._outage, self._hooks)
        self._fetcher = Fetcher(self._client, self._on_wakeup, self._on_unconfirmed, self._outage)
        self._leases = LeaseKeeper(self._client, self._outage, handlers, self._on_lost, self._on_timeout)
        kinds = [KindState(handler, self._create_pool(handler, hooks, loop)) for handler in handlers]
        self._slots = Slots(kinds, options.concurrency)
        self._mixed_pools = len({handler.runs_in for handler in handlers}) > 1
        self._last_started: KindState | None = None
        self._stuck = StuckMonitor(self._slots, loop, self._fail)
        self._id = token_hex(8)
        self._timers = [*self._leases.timers, Timer("heartbeat", self._send_heartbeat, on_close=self._unregister)]
        if seconds := systemd.watchdog_seconds():
            self._timers.append(Timer("watchdog", partial(self._ping_watchdog, seconds)))

    def _create_pool(self, handler: Handler, hooks: Hooks, loop: asyncio.AbstractEventLoop | None) -> Pool:
        on_finished = partial(self._post, self._finish)
        if handler.runs_in == "async":
            assert loop is not None
            return TaskPool(handler, on_finished, loop)
        if handler.runs_in == "process":
            return ProcessPool(handler, hooks, on_finished)
        return ThreadPool(handler, on_finished)

    # Called from any thread

    def start(self) -> None:
        """Start the dispatcher thread and its helpers."""
        trace.find_api(refresh=True)  # tracing may have been configured just now
        for thread in (self._hooks, self._fetcher, *self._timers):
            thread.start()
        if not self._options.burst:
            self._scheduler.start(self._execute_schedules)
        threading.Thread(target=self._run, name="shampoo-dispatcher", daemon=True).start()

    def stop(self, force: bool = False) -> None:
        """Request a shutdown; ``force`` skips the grace period. Safe to call from a signal handler."""
        self._forced = self._forced or force
        self._stopping = True
        self._wake()

    def stats(self) -> Stats:
        """Return a snapshot of this run."""
        state = "stopping" if self._stopping else "reconnecting" if self._outage.active else "working"
        slots = {name: kind.handler.concurrency for name, kind in self._slots.kinds.items()}
        running = tuple(map(describe_lease, list(self._slots.running)))
        responsive = self._outage.active or now() - self._iterated_at < HUNG_SECONDS
        return Stats(
            state,
            slots,
            running,
            responsive=responsive,
            abandoned=len(self._stuck.abandoned),
            **self._results.counts.copy(),
        )

    def _post(self, callback: Callable[..., object], *arguments: object) -> None:
        """Have the dispatcher thread make a call. Takes no lock."""
        self._inbox.append((callback, arguments))
        self._wake()

    def _wake(self) -> None:
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(None)

    def _on_lost(self, lease: Lease, reason: str) -> None:
        if self._leases.settle(lease):
            self._interrupt(lease, reason)
            self._post(self._results.report_lost, lease, reason)

    def _on_timeout(self, lease: Lease) -> None:
        if self._leases.settle(lease):
            reason = f"time limit of {lease.handler.time_limit:g} s exceeded"
            result = HandlerResult.failure("retry", "TimeLimitExceeded", reason, format_stack(lease))
            self._interrupt(lease, reason)
            self._post(self._results.add, lease, result)

    def _on_wakeup(self, kinds: Kinds, claim: JobClaimResult | None, sent_at: float) -> None:
        if claim is None:
            self._post(self._slots.record_wakeup, kinds)
        elif self._warmed_up and self._start_prefetched(claim, sent_at):
            return
        else:
            self._post(self._start_jobs, [claim], sent_at)
        self._post(self._fetcher.acknowledge)

    def _on_unconfirmed(self, error: Unavailable) -> None:
        self._post(self._unconfirmed.append, (error, now()))

    def _start_prefetched(self, claim: JobClaimResult, sent_at: float) -> bool:
        """Start a job directly from the fetcher's thread, saving a thread switch. Returns False if it may not start."""
        kind = self._slots.kinds[claim.kind]
        lease = Lease(claim, kind.handler, sent_at, self._leases)
        if claim.attempts > kind.handler.attempts or lease.expires_at <= now() or self._free_slots(kind) <= 0:
            return False
        self._inbox.append((self._adopt_prefetched, (lease, kind)))  # ahead of the handler's result
        self._launch(kind, [lease], self._wake)  # woken earlier, the dispatcher would compete for the GIL
        if self._mixed_pools:  # the other kinds must not depend on the event loop
            self._wake()
        return True

    def _free_slots(self, kind: KindState) -> int:
        return 0 if self._stopping else self._slots.available(kind)

    def _create_jobs(self, leases: Sequence[Lease]) -> None:
        tracing, hooks = trace.find_api(), self._hooks.registered
        for lease in leases:
            claim = lease.claim
            lease.job, lease.middleware = Job.from_claim(claim, lease), hooks.middleware
            if tracing or claim.meta.trace:
                lease.span = tracing and start_span(tracing, claim)
                lease.middleware = [partial(use_span, lease.span, claim.meta.trace), *hooks.middleware]
            for hook in hooks.on_claim:
                self._hooks.submit(hook, lease.job)

    def _launch(self, kind: KindState, batch: Sequence[Lease], on_started: Callable[[], None] | None = None) -> None:
        self._leases.add(batch)  # first, because starting many threads can outlast a short lease
        self._last_started = kind
        try:
            self._create_jobs(batch)
            kind.pool.start(batch, on_started)
        except Exception as error:  # usually out of threads, or the event loop is closed
            self._fail(WorkerFailed(f"cannot start handlers of kind {kind.handler.kind!r}: {error}"))
            for lease in batch:
                self._post(self._finish, lease, HandlerResult.from_error(error))

    def _fail(self, error: Exception) -> None:
        """Shut down gracefully, and end the run with an error."""
        if not self._stopping:
            log.error("stopping the worker: %s", error)
            self.error = error
            self.stop()

    def _interrupt(self, lease: Lease, reason: str) -> None:
        lease.stop_reason = lease.stop_reason or reason
        self._slots.kinds[lease.handler.kind].pool.interrupt(lease)

    def _ping_watchdog(self, interval_seconds: float) -> float:
        if now() - self._iterated_at < HUNG_SECONDS:
            systemd.notify("WATCHDOG=1")
        return now() + interval_seconds

    def _send_heartbeat(self) -> float:
        """Stay in the list of live workers. Errors are left to claims and renewals to report."""
        kinds, running = list(self._slots.kinds), len(self._slots.running)
        with suppress(ShampooError):
            self._client.execute(send_heartbeat(self._client.caller, self._id, kinds, self._slots.total, running))
        return now() + HEARTBEAT_SECONDS

    def _unregister(self) -> None:
        with suppress(ShampooError):
            self._client.execute(remove_worker(self._client.caller, self._id))

    # The main loop. Everything below runs on the dispatcher thread.

    def _run(self) -> None:
        try:
            log_start(self._shampoo, self._client, list(self._slots.kinds), self._slots.total)
            while True:
                self._iterated_at = now()
                self._stuck.check()
                self._recover_claims()
                if self._options.burst and not self._scheduler.caught_up and self._may_claim():
                    self._scheduler.poll(self._execute_schedules)  # only once, so that the run ends
                self._fill_slots()
                self._results.flush()
                self._update_fetcher()
                if self._stopping:
                    self._advance_shutdown()
                if self._should_exit():
                    return
                self._process_inbox(self._idle_seconds())
                if self._client.caller.remote and self._results and self._slots.running:
                    self._process_inbox(REMOTE_LINGER_SECONDS)
        except BaseException as error:
            self._abort(error)
        finally:
            self._close()

    def _process_inbox(self, timeout: float = 0.0) -> None:
        """Run all posted callbacks, waiting up to ``timeout`` seconds for the first."""
        with suppress(Empty):
            self._wakeups.get(timeout=timeout)
        self._wakeup_pending = False  # cleared first, so a callback that this pass misses wakes the thread again
        while self._inbox:
            callback, arguments = self._inbox.popleft()
            callback(*arguments)

    def _idle_seconds(self) -> float:
        """Return how long the loop may sleep if nothing is posted."""
        wake_at = self._interrupt_at if self._abandon_at == inf else self._abandon_at
        if self._results:
            wake_at = min(wake_at, self._results.retry_at)
        if not self._stopping and self._slots.claimable():
            wake_at = min(wake_at, self._next_claim_at)
        return TICK_SECONDS if wake_at == inf else min(TICK_SECONDS, max(0.0, wake_at - now()))

    def _clear_backoff(self) -> None:
        self._next_claim_at = self._results.retry_at = -inf

    def _finish(self, lease: Lease, result: HandlerResult) -> None:
        """Free a handler's slot, and queue its result unless the job was lost or timed out."""
        if not (kind := self._slots.release(lease)):
            self._stuck.abandoned.discard(lease)
            return
        if kind.empty and (result.group or lease.claim.meta.group):  # the outcome itself can make a job claimable
            kind.empty = False
        if self._options.burst and not self._slots.running:  # the handlers may have created jobs of any kind
            for other in self._slots.kinds.values():
                other.empty = False
        if self._leases.settle(lease):
            if lease.thread_id or lease.draining:
                kind.failed_starts = 0
                self._results.add(lease, result)
            else:
                self._record_failed_start(lease, kind, result)

    def _record_failed_start(self, lease: Lease, kind: KindState, result: HandlerResult) -> None:
        """Defer the job, because the worker is at fault."""
        log.error("could not start job %s: %s", lease.claim.job_id, result.traceback_text or result.reason)
        self._results.defer(lease, "not started")
        kind.failed_starts += 1
        if kind.failed_starts > kind.handler.concurrency:  # one incident can hit every slot once
            self._fail(WorkerFailed(f"cannot start handlers of kind {kind.handler.kind!r}: {result.reason}"))

    # Claiming

    def _may_claim(self) -> bool:
        return not self._stopping and now() >= self._next_claim_at

    def _fill_slots(self) -> None:
        if self._hooks.is_backlogged():
            self._next_claim_at = max(self._next_claim_at, now() + HOOK_BACKLOG_SECONDS)
        for kind, count in self._slots.plan_claims():
            if not self._may_claim():
                return
            self._claim(kind, count)

    def _update_fetcher(self) -> None:
        if self._may_claim():
            kinds = self._slots.idle_kinds()
            lease_seconds = None if self._options.burst else self._slots.prefetch_lease_seconds(kinds)
            last = self._last_started
            # Lending can add a thread, and a handler with a concurrency of 1 may rely on keeping the same one.
            pool = last.pool if last and last.handler.kind in kinds and last.handler.concurrency > 1 else None
            self._fetcher.pool = pool if type(pool) is ThreadPool else None
            self._fetcher.watch(kinds, self._slots.empty_wakeups, lease_seconds)

    def _claim(self, kind: KindState, count: int) -> None:
        """Claim one batch of jobs, sending any pending results in the same round trip."""
        sent_at = now()
        try:
            claims = self._results.flush_and_claim(count, kind.handler)
        except (Unavailable, Internal) as error:
            if isinstance(error, Unavailable) and error.outcome_unknown:
                self._unconfirmed.append((error, sent_at))
            self._next_claim_at = now() + self._outage.record_failure(error)
            return
        self._outage.record_success()
        if not self._ready:
            self._ready = True
            systemd.notify("READY=1")
        if len(claims) < count:
            self._slots.record_empty(kind, now() - sent_at)
        if claims:
            self._start_jobs(claims, sent_at)

    def _recover_claims(self) -> None:
        """Resend claims whose reply was lost. Their jobs would otherwise sit idle until the leases expire."""
        while self._unconfirmed and now() >= self._next_claim_at:
            original_error, sent_at = self._unconfirmed[0]
            resent_at = now()
            if resent_at < sent_at + self._recovery_seconds:
                try:
                    reply = self._client.resume(original_error)
                    if not isinstance(reply, JobClaimResult):
                        for claim in require_claims(*reply):
                            self._start_jobs([claim], sent_at if claim.replayed else resent_at)
                    elif reply.claimed:  # by the fetcher, at an unknown time
                        self._start_jobs([reply], -inf)
                except Unavailable as error:
                    self._next_claim_at = now() + self._outage.record_failure(error)
                    return
                except ToolError as error:  # if it persists, the next claim raises it
                    log.warning("could not recover unconfirmed claims; their leases will expire: %s", error.message)
            self._unconfirmed.popleft()

    def _start_jobs(self, claims: Sequence[JobClaimResult], sent_at: float) -> None:
        """Pass claims of one kind to its pool. Fail those without attempts left, and defer those that cannot start."""
        kind = self._slots.kinds[claims[0].kind]
        self._slots.record_claim(kind, claims[-1])
        if not self._warmed_up:
            # Load the renewal script now, before handlers compete for the GIL.
            self._warmed_up = True
            with suppress(ToolError):
                self._client.renew(claims[0])
        free_slots, checked_at = self._free_slots(kind), now()
        batch: list[Lease] = []
        for claim in claims:
            lease = Lease(claim, kind.handler, sent_at, self._leases)
            if claim.attempts > kind.handler.attempts:
                self._create_jobs([lease])
                reason = f"no attempts left: the handler allows {kind.handler.attempts}, and the last did not finish"
                self._results.add(lease, HandlerResult.failure("fail", "NoAttemptsLeft", reason))
            elif len(batch) < free_slots and lease.expires_at > checked_at:
                batch.append(lease)
            else:
                self._results.defer(lease, "not started")
        if batch:
            self._slots.acquire(kind, batch)
            self._launch(kind, batch)

    def _adopt_prefetched(self, lease: Lease, kind: KindState) -> None:
        self._slots.acquire(kind, [lease])
        self._slots.record_claim(kind, lease.claim)
        self._fetcher.acknowledge()

    # Shutting down

    def _should_exit(self) -> bool:
        if self._slots.running:
            return False
        if not self._stopping:
            return self._options.burst and not (self._results or self._slots.claimable() or self._has_blocked_jobs())
        if self._results or self._unconfirmed:
            self._give_up_at = min(self._give_up_at, now() + FLUSH_SECONDS)
            return self._outage.active and (self._forced or now() >= self._give_up_at)
        return True

    def _has_blocked_jobs(self) -> bool:
        """Return whether a burst run that found nothing to claim must wait, because jobs are or may be due."""
        try:
            blocked = self._client.execute(has_due_jobs(self._client.caller, self._slots.kinds))
        except (Unavailable, Internal) as error:
            self._outage.record_failure(error)
            return True
        if blocked and not self._logged_blocked:
            self._logged_blocked = True
            lifecycle_log.info(
                "waiting for due jobs that are held back by a concurrency limit, a rate limit or a group delay"
            )
        return blocked

    def _advance_shutdown(self) -> None:
        """Let handlers finish, then interrupt them, and at last release their jobs even if they still run."""
        if self._interrupt_at == inf:
            self._interrupt_at = now() + self._options.grace_seconds
            lifecycle_log.info("stopping: waiting for %d running jobs", len(self._slots.running))
            systemd.notify("STOPPING=1")
            self._scheduler.stop()
            self._fetcher.close()
            self._fetcher.join(JOIN_SECONDS)
            self._process_inbox()  # the fetcher may have claimed one last job
            if self.error:  # a failed worker may never get to the jobs that wait in its pools
                self._drain([lease for lease in self._slots.running if not lease.started])
        if self._abandon_at == inf and (self._forced or now() >= self._interrupt_at):
            self._abandon_at = now() + INTERRUPT_SECONDS
            self._drain(list(self._slots.running))
        elif now() >= self._abandon_at:
            for lease in list(self._slots.running):
                self._stuck.abandon(lease)
                if self._leases.settle(lease):
                    self._results.add(lease, HandlerResult("retry"))
            self._results.flush()

    def _drain(self, leases: Iterable[Lease]) -> None:
        """Interrupt handlers, and defer at once the jobs that have not started."""
        for lease in leases:
            lease.draining = True
            self._interrupt(lease, "the worker is stopping")
            if not lease.started and self._leases.settle(lease):
                self._slots.release(lease)
                self._results.defer(lease, DRAINED)

    def _abort(self, error: BaseException) -> None:
        """Interrupt all handlers after a fatal error. Their leases are left to expire."""
        self.error = error
        if not isinstance(error, ToolError):
            log.error("the dispatcher failed", exc_info=error)
        self.stop(force=True)
        for lease in self._slots.running:
            self._interrupt(lease, "the worker failed")

    def _close(self) -> None:
        self._scheduler.stop(JOIN_SECONDS)
        self._process_inbox()
        for lease in self._slots.running:
            self._leases.settle(lease)
        self._fetcher.close()
        self._fetcher.join(JOIN_SECONDS)
        for kind in self._slots.kinds.values():
            kind.pool.close()
        for thread in self._timers:
            thread.close()
            thread.join(JOIN_SECONDS)
        self._process_inbox()
        if not self._outage.active:
            with suppress(ToolError):
                self._results.flush()  # defers a job whose prefetch arrived late
        self._results.close()
        self._hooks.close()
        self._on_exit()
