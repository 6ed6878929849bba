"""Find out where handlers are, and notice an event loop that one of them blocks."""

import asyncio
import sys
import traceback
from collections.abc import Callable
from itertools import takewhile
from typing import Any

from shampoo_queue.worker import invoke
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.slots import Slots
from shampoo_queue.worker.telemetry import log

PING_SECONDS = 0.5
# The event loop counts as blocked after this many unanswered pings. We count pings and not seconds, so that a process
# that was suspended does not look blocked.
BLOCKED_LOOP_PINGS = 10
BLOCKED_LOOP_WARNING = (
    "the event loop is blocked, so this worker claims no async jobs until it runs again; "
    "set time_limit if a job can hang"
)


class LoopMonitor:
    """Warns about a blocked event loop.

    Args:
        fail: Called if a handler that was told to stop is blocking the loop.
        on_unblocked: Called on the loop when it runs again.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        slots: Slots,
        fail: Callable[[str], None],
        on_unblocked: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._slots = slots
        self._fail = fail
        self._on_unblocked = on_unblocked
        self._unanswered_pings = 0

    @property
    def is_blocked(self) -> bool:
        """Whether the loop has jobs, and has not answered for five seconds."""
        return self._unanswered_pings >= BLOCKED_LOOP_PINGS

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
            log.warning("%s\n%s", BLOCKED_LOOP_WARNING, stack)
        if self.is_blocked and any(lease in self._slots.abandoned for lease in tasks):
            self._fail("a stuck handler is blocking the event loop")
        # Ping the loop even if it has no jobs. Until an idle loop wakes, it keeps its last cancelled timer, which can
        # keep a finished job in memory.
        self._loop.call_soon_threadsafe(self._answer)

    def _answer(self) -> None:
        was_blocked = self.is_blocked
        self._unanswered_pings = 0
        if was_blocked:
            self._on_unblocked()


def format_stack(lease: Lease) -> str:
    """Return where a handler currently is, or an empty string if it runs in another process."""
    task = lease.task
    awaited: Any = task and task.get_coro()
    frames = []
    # Follow the chain of awaits ourselves, because `Task.get_stack` would show only the outermost coroutine.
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
    # Leave out the worker's frames that lead to the handler. They are the same for every job, and would fill a screen.
    frames = takewhile(lambda entry: entry[0].f_globals.get("__name__") != invoke.__name__, traceback.walk_stack(frame))
    return "".join(traceback.StackSummary.extract(reversed(list(frames))).format()).rstrip()
