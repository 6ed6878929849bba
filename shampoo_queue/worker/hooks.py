"""User callbacks for job events."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from queue import SimpleQueue
from typing import Any

from shampoo_queue.operations.jobs import JobOutcome
from shampoo_queue.worker.job import Job

log = logging.getLogger("shampoo_queue.worker")

FLUSH_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class JobResult:
    """The result of one attempt, passed to `Worker.on_done` hooks.

    Attributes:
        outcome: ``completed``, ``failed``, ``released`` or ``deferred``.
        seconds: How long the handler ran.
        result_ref: The handler's return value, if the job completed.
        reason: Why the job failed, or was released or deferred.
    """

    outcome: str
    seconds: float
    result_ref: str | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Hooks:
    """The registered callbacks, by event."""

    on_claim: list[Callable[[Job], Any]] = field(default_factory=list)
    on_done: list[Callable[[Job, JobResult], Any]] = field(default_factory=list)
    on_lost: list[Callable[[Job], Any]] = field(default_factory=list)


class HookRunner(threading.Thread):
    """Calls hooks in order on a separate thread, so that a slow hook does not delay jobs."""

    def __init__(self, hooks: Hooks) -> None:
        super().__init__(name="shampoo-hooks", daemon=True)
        self._hooks = hooks
        self._calls: SimpleQueue[partial[Any] | None] = SimpleQueue()

    def notify_claimed(self, job: Job) -> None:
        for hook in self._hooks.on_claim:
            self._calls.put(partial(hook, job))

    def notify_done(self, job: Job, outcome: JobOutcome, seconds: float) -> None:
        for hook in self._hooks.on_done:
            self._calls.put(partial(hook, job, JobResult(outcome.outcome, seconds, outcome.result_ref, outcome.reason)))

    def notify_lost(self, job: Job) -> None:
        for hook in self._hooks.on_lost:
            self._calls.put(partial(hook, job))

    def run(self) -> None:
        while call := self._calls.get():
            try:
                call()
            except BaseException:
                log.exception("hook %s failed", getattr(call.func, "__qualname__", "?"))

    def close(self) -> None:
        """Wait up to `FLUSH_SECONDS` for pending hooks."""
        self._calls.put(None)
        self.join(FLUSH_SECONDS)
