"""Run handlers in threads."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context
from queue import SimpleQueue

from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.invoke import invoke
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import OnFinished, exit_if_forked
from shampoo_queue.worker.results import HandlerResult
from shampoo_queue.worker.telemetry import use_span

JOIN_SECONDS = 15.0  # an idle thread may wait for the shutdown hooks of its child process

Runner = Callable[[Lease], HandlerResult]


class ThreadPool:
    """Daemon threads, started on demand, so that a stuck handler cannot keep the process alive.

    A thread that takes a job wakes one more thread if jobs remain. Fast handlers therefore need few context switches,
    and a slow one does not block the jobs behind it.
    """

    def __init__(self, handler: Handler, hooks: Hooks, on_finished: OnFinished) -> None:
        self._handler = handler
        self._hooks = hooks
        self._on_finished = on_finished
        self._backlog: deque[Lease] = deque()
        self._wakeups: SimpleQueue[bool] = SimpleQueue()  # False makes a thread exit
        self._wakeup_pending = False
        self._lock = threading.Lock()
        self._busy = 0
        self._threads: list[threading.Thread] = []

    def start(self, leases: Sequence[Lease]) -> None:
        with self._lock:
            self._busy += len(leases)
            new_threads = [
                threading.Thread(target=self._serve, name=f"{self._handler.kind}-{index}", daemon=True)
                for index in range(len(self._threads), self._busy)
            ]
            self._threads += new_threads
        for thread in new_threads:
            thread.start()
        self._backlog.extend(leases)
        self._wake_one()

    def interrupt(self, lease: Lease) -> None:
        """Do nothing: a thread cannot be killed, so the handler has to poll `Job.lost`."""

    def close(self) -> None:
        for _ in self._threads:
            self._wakeups.put(False)
        for thread in self._threads:
            if thread.is_alive():  # joining a thread that failed to start would raise
                thread.join(0 if self._busy else JOIN_SECONDS)

    def _wake_one(self) -> None:
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(True)

    def _serve(self) -> None:
        with self._open_runner() as run:
            while self._wakeups.get():
                self._wakeup_pending = False  # cleared first, so a job that this pass misses wakes a thread again
                self._drain_backlog(run)

    def _drain_backlog(self, run: Runner) -> None:
        pid = os.getpid()
        while self._backlog:
            try:
                lease = self._backlog.popleft()
            except IndexError:  # another thread took the last job
                return
            if self._backlog:
                self._wake_one()
            try:
                result = Context().run(run, lease)
            except BaseException as error:  # even SystemExit must not end the thread
                result = HandlerResult.from_error(error)
            exit_if_forked(pid)
            with self._lock:
                self._busy -= 1
            self._on_finished(lease, result)
            del result  # its traceback refers to this frame, a cycle that would keep the handler's locals alive

    @contextmanager
    def _open_runner(self) -> Iterator[Runner]:
        """Yield the function with which one thread runs all of its jobs."""
        yield self._run

    def _run(self, lease: Lease) -> HandlerResult:
        if (job := lease.job) is None or not lease.begin():
            return HandlerResult("retry", reason=lease.stop_reason)
        with use_span(lease):
            return HandlerResult.from_value(invoke(self._handler.function, self._hooks.middleware, job))
