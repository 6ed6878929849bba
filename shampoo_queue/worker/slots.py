"""Concurrency accounting: which kinds have free slots, which may have jobs to claim, and which handlers hang.

Python cannot kill a thread or force a task to end; only a new process gets rid of one.
"""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Any

from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT
from shampoo_queue.worker.fetcher import Kinds
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import WorkerFailed
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import Pool
from shampoo_queue.worker.telemetry import log

# Time spent in the long poll is deducted from a prefetched lease, so short leases are not prefetched.
MIN_PREFETCH_LEASE_SECONDS = 30
# A full worker gets no wake-ups, so it spends up to this fraction of its time on claims for kinds that were empty.
RECHECK_FRACTION = 0.05
MAX_RECHECK_SECONDS = 1.0

CHECK_SECONDS = 0.5
STUCK_SECONDS = 2.0  # for an interrupted handler to return
BLOCKED_LOOP_CHECKS = 10  # counted rather than timed, so that a suspended process does not look blocked
STALLED_SECONDS = 300.0
MIN_STUCK_LIMIT = 5  # so that one job that hangs on each of its default attempts does not stop a worker


@dataclass(slots=True, eq=False)
class KindState:
    """The runtime state of one job kind. ``empty`` means that the last claim found no more jobs."""

    handler: Handler
    pool: Pool
    busy: int = 0
    empty: bool = False
    recheck_at: float = 0.0
    failed_starts: int = 0  # in a row


class Slots:
    """Tracks running jobs against the per-kind and worker-wide limits. Only the dispatcher thread modifies it."""

    def __init__(self, kinds: Iterable[KindState], max_running: int | None) -> None:
        self._round_robin = list(kinds)
        self.kinds = {kind.handler.kind: kind for kind in sorted(self._round_robin, key=lambda kind: kind.handler.kind)}
        self.running: dict[Lease, KindState] = {}
        self.empty_wakeups = 0  # since the last successful claim
        self._max_running = max_running or sys.maxsize
        self.total = min(self._max_running, sum(kind.handler.concurrency for kind in self.kinds.values()))

    def available(self, kind: KindState) -> int:
        """Return how many more jobs of a kind may start."""
        for_kind, in_total = kind.handler.concurrency - kind.busy, self._max_running - len(self.running)
        return for_kind if for_kind < in_total else in_total

    def acquire(self, kind: KindState, leases: Sequence[Lease]) -> None:
        """Count jobs as running."""
        self.running.update(dict.fromkeys(leases, kind))
        kind.busy += len(leases)

    def release(self, lease: Lease) -> KindState | None:
        """Free a job's slot and return its kind, or None if the handler was abandoned and has no slot."""
        kind = self.running.pop(lease, None)
        if kind is None:
            return None
        if len(self.running) + 1 == self._max_running:  # the worker was full, so jobs may have arrived unnoticed
            for other in self._round_robin:
                other.empty = other.empty and now() < other.recheck_at
        kind.busy -= 1
        return kind

    def plan_claims(self) -> Iterator[tuple[KindState, int]]:
        """Yield each kind to claim next, longest waiting first, with its share of the free slots."""
        for _ in range(2 * len(self.kinds)):  # the second round hands out the shares that the first left unused
            if not (waiting := self.claimable()):
                return
            kind = waiting[0]
            self._round_robin.remove(kind)
            self._round_robin.append(kind)
            share = ceil((self._max_running - len(self.running)) / len(waiting))
            yield kind, min(self.available(kind), share, MAX_JOBS_PER_SCRIPT)

    def claimable(self) -> list[KindState]:
        """Return the kinds that have free slots and may have jobs, longest waiting first."""
        return [kind for kind in self._round_robin if not kind.empty and self.available(kind) > 0]

    def idle_kinds(self) -> Kinds:
        """Return the kinds that have free slots but no jobs."""
        return tuple([name for name, kind in self.kinds.items() if kind.empty and self.available(kind) > 0])

    def prefetch_lease_seconds(self, kinds: Kinds) -> int | None:
        """Return the lease with which the fetcher may claim one job of these kinds, or None if it must not.

        The kinds must share one lease duration, and the dispatcher must not be about to fill the slot itself.
        """
        if not kinds or self.claimable():
            return None
        seconds, *others = {self.kinds[name].handler.lease_seconds for name in kinds}
        return seconds if seconds >= MIN_PREFETCH_LEASE_SECONDS and not others else None

    def record_claim(self, kind: KindState, claim: JobClaimResult) -> None:
        """Record a successful claim, which also reports whether more jobs are waiting."""
        if claim.meta.more:
            kind.empty = False
        self.empty_wakeups = 0

    def record_empty(self, kind: KindState, round_trip_seconds: float) -> None:
        """Record that a claim got fewer jobs than it asked for."""
        kind.empty = True
        kind.recheck_at = now() + min(MAX_RECHECK_SECONDS, round_trip_seconds * len(self.kinds) / RECHECK_FRACTION)

    def record_wakeup(self, kinds: Kinds) -> None:
        """Mark kinds as worth claiming. The wake-up counts as empty until a claim succeeds."""
        self.empty_wakeups += 1
        for name in kinds:
            self.kinds[name].empty = False


class StuckMonitor:
    """Frees the slots of stuck handlers, and calls ``fail`` once that no longer helps. Dispatcher thread only."""

    def __init__(self, slots: Slots, loop: asyncio.AbstractEventLoop | None, fail: Callable[[Exception], None]) -> None:
        self.abandoned: set[Lease] = set()  # the handlers that are still running, but no longer have a slot
        self._slots = slots
        self._loop = loop
        self._fail = fail
        self._checked_at = self._warned_at = now()
        self._unanswered_pings = 0

    def check(self) -> None:
        """Run the checks, if they are due."""
        if now() < self._checked_at + CHECK_SECONDS:
            return
        self._checked_at = now()
        for lease in list(self._slots.running):
            if lease.settled_at is not None and now() >= lease.settled_at + STUCK_SECONDS:
                self.abandon(lease)
                count = sum(other.handler is lease.handler for other in self.abandoned)
                if count > max(lease.handler.concurrency, MIN_STUCK_LIMIT):
                    self._fail(WorkerFailed(f"{count} handlers of kind {lease.handler.kind!r} are stuck"))
        if self._loop:
            self._check_loop(self._loop)
        self._warn_if_stalled()

    def abandon(self, lease: Lease) -> None:
        """Stop waiting for an interrupted handler, and log where it is."""
        job_id, stack = lease.claim.job_id, format_stack(lease)
        log.error("abandoning the handler of job %s, which did not stop (%s)\n%s", job_id, lease.stop_reason, stack)
        self._slots.release(lease)
        self.abandoned.add(lease)

    def _check_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        tasks = [lease for lease in (*self._slots.running, *self.abandoned) if lease.handler.runs_in == "async"]
        self._unanswered_pings = self._unanswered_pings + 1 if tasks else 0
        if self._unanswered_pings == BLOCKED_LOOP_CHECKS:
            stack = _format_thread(max(tasks, key=lambda lease: lease.started))
            log.warning("the event loop is blocked, so no async handler can run\n%s", stack)
        if self._unanswered_pings >= BLOCKED_LOOP_CHECKS and self.abandoned.intersection(tasks):
            self._fail(WorkerFailed("a stuck handler is blocking the event loop"))
        # An idle loop is pinged too: until it wakes, it holds on to its last cancelled timer, and so to a job.
        loop.call_soon_threadsafe(setattr, self, "_unanswered_pings", 0)

    def _warn_if_stalled(self) -> None:
        if now() < self._warned_at + STALLED_SECONDS:
            return
        for name, kind in self._slots.kinds.items():
            if kind.busy and kind.handler.time_limit is None and self._slots.available(kind) <= 0:
                newest = next(lease for lease in reversed(self._slots.running) if lease.handler is kind.handler)
                if newest.elapsed_seconds >= STALLED_SECONDS:
                    self._warned_at = now()
                    message = "all slots of kind %r have been busy for %.0f s; set time_limit if it can hang\n%s"
                    log.warning(message, name, newest.elapsed_seconds, format_stack(newest))


def format_stack(lease: Lease) -> str:
    """Return where a handler currently is, or an empty string if it runs in another process."""
    task = lease.task
    awaited: Any = task and task.get_coro()
    frames = []
    # `Task.get_stack` would show only the outermost coroutine.
    while (frame := getattr(awaited, "cr_frame", None)) and not awaited.cr_running:
        frames.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    return "".join(traceback.StackSummary.extract(frames).format()).rstrip() or _format_thread(lease)


def _format_thread(lease: Lease) -> str:
    frame = sys._current_frames().get(lease.thread_id)  # noqa: SLF001 - public, despite its name
    return "".join(traceback.format_stack(frame)).rstrip() if frame and lease.handler.runs_in != "process" else ""
