"""Detect handlers that hang. Python cannot kill a thread or force a task to end; only a new process gets rid of one."""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Callable
from typing import Any

from shampoo_queue.clock import now
from shampoo_queue.worker.hooks import WorkerFailed
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.slots import Slots
from shampoo_queue.worker.telemetry import log

CHECK_SECONDS = 0.5
STUCK_SECONDS = 2.0  # for an interrupted handler to return
BLOCKED_LOOP_CHECKS = 10  # counted rather than timed, so that a suspended process does not look blocked
STALLED_SECONDS = 300.0
MIN_STUCK_LIMIT = 5  # so that one job that hangs on each of its default attempts does not stop a worker


class StuckMonitor:
    """Frees the slots of stuck handlers, and calls ``fail`` once that no longer helps. Dispatcher thread only.

    Attributes:
        abandoned: The handlers that are still running, but no longer have a slot.
    """

    def __init__(self, slots: Slots, loop: asyncio.AbstractEventLoop | None, fail: Callable[[Exception], None]) -> None:
        self.abandoned: set[Lease] = set()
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
