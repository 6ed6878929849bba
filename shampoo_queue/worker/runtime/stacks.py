"""Find out where handlers are, and notice an event loop that one of them blocks."""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Callable
from typing import Any

from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.slots import Slots
from shampoo_queue.worker.telemetry import log

PING_SECONDS = 0.5
BLOCKED_LOOP_PINGS = 10  # counted rather than timed, so that a suspended process does not look blocked


class LoopMonitor:
    """Warns about a blocked event loop, and calls ``fail`` if a handler that was told to stop is blocking it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, slots: Slots, fail: Callable[[str], None]) -> None:
        self._loop = loop
        self._slots = slots
        self._fail = fail
        self._unanswered_pings = 0

    def ping(self) -> None:
        """Call this every `PING_SECONDS`, from another thread."""
        leases = [*self._slots.running.copy(), *self._slots.abandoned.copy()]
        tasks = [lease for lease in leases if lease.handler.runs_in == "async"]
        if tasks:
            self._unanswered_pings += 1
        else:
            self._unanswered_pings = 0
        if self._unanswered_pings == BLOCKED_LOOP_PINGS:
            stack = _format_thread(max(tasks, key=lambda lease: lease.started))
            log.warning("the event loop is blocked, so no async handler can run\n%s", stack)
        if self._unanswered_pings >= BLOCKED_LOOP_PINGS and any(lease in self._slots.abandoned for lease in tasks):
            self._fail("a stuck handler is blocking the event loop")
        # An idle loop is pinged too: until it wakes, it holds on to its last cancelled timer, and so to a job.
        self._loop.call_soon_threadsafe(setattr, self, "_unanswered_pings", 0)


def format_stack(lease: Lease) -> str:
    """Return where a handler currently is, or an empty string if it runs in another process."""
    task = lease.task
    awaited: Any = task and task.get_coro()
    frames = []
    # `Task.get_stack` would show only the outermost coroutine.
    while True:
        frame = getattr(awaited, "cr_frame", None)
        if frame is None or awaited.cr_running:
            break
        frames.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    return "".join(traceback.StackSummary.extract(frames).format()).rstrip() or _format_thread(lease)


def _format_thread(lease: Lease) -> str:
    frame = sys._current_frames().get(lease.thread_id)  # noqa: SLF001 - public, despite its name
    if frame is None or lease.handler.runs_in == "process":
        return ""
    return "".join(traceback.format_stack(frame)).rstrip()
