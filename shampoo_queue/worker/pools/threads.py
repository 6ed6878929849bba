"""Run handlers in threads."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial
from queue import SimpleQueue

from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.invoke import invoke
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import OnFinished, Pool, exit_if_forked
from shampoo_queue.worker.results import HandlerResult

JOIN_SECONDS = 1.0


class ThreadPool(Pool):
    """Daemon threads, started on demand, so that a stuck handler cannot keep the process alive.

    A thread that takes a job wakes one more thread if jobs remain. Fast handlers therefore need few context switches,
    and a slow one does not block the jobs behind it.
    """

    def __init__(self, handler: Handler, on_finished: OnFinished) -> None:
        super().__init__(handler, on_finished)
        self._backlog: deque[Lease] = deque()
        self._wakeups: SimpleQueue[Callable[[], None] | None] = SimpleQueue()  # None makes a thread exit
        self._wakeup_pending = False
        self._unfinished: set[object] = set()  # jobs and fetches, each of which needs a thread
        self._fetches: dict[int, object] = {}  # by thread ID
        self._threads: list[threading.Thread] = []

    def start(self, leases: Sequence[Lease], on_started: Callable[[], None] | None) -> None:
        fetch = self._fetches.get(threading.get_ident())
        self._unfinished.update(leases)
        self._unfinished.discard(fetch)
        self._add_threads()
        self._backlog.extend(leases)
        if fetch is None:  # otherwise this thread takes the job next
            self._wake_one()
        if on_started:
            on_started()

    def lend_thread(self, fetch: Callable[[], None]) -> None:
        """Call ``fetch`` on an idle thread. If it calls `start`, the job runs there without a thread switch."""
        self._unfinished.add(fetch)
        try:
            self._add_threads()
        except RuntimeError:  # out of threads
            self._unfinished.remove(fetch)
            fetch()
        else:
            self._wakeups.put(partial(self._run_fetch, fetch))

    def close(self) -> None:
        for _ in self._threads:
            self._wakeups.put(None)
        for thread in self._threads:
            thread.join(0 if self._unfinished else JOIN_SECONDS)

    def _add_threads(self) -> None:
        while (count := len(self._threads)) < len(self._unfinished):
            thread = threading.Thread(target=self._serve, name=f"{self._handler.kind}-{count}", daemon=True)
            thread.start()
            self._threads.append(thread)

    def _run_fetch(self, fetch: Callable[[], None]) -> None:
        self._fetches[threading.get_ident()] = fetch
        fetch()
        self._unfinished.discard(self._fetches.pop(threading.get_ident()))

    def _wake_one(self) -> None:
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(self._on_wakeup)

    def _on_wakeup(self) -> None:
        self._wakeup_pending = False  # cleared first, so a job that this pass misses wakes a thread again

    def _serve(self) -> None:
        while wake := self._wakeups.get():
            wake()
            self._drain_backlog()

    def _drain_backlog(self) -> None:
        while self._backlog:
            try:
                lease = self._backlog.popleft()
            except IndexError:  # another thread took the last job
                return
            if self._backlog and not self._wakeup_pending:
                self._wake_one()
            try:
                result = Context().run(self._run, lease)
            except BaseException as error:  # even SystemExit must not end the thread
                result = HandlerResult.from_error(error)
            exit_if_forked(self._pid)
            self._unfinished.remove(lease)
            self._on_finished(lease, result)
            del result  # its traceback refers to this frame, a cycle that would keep the handler's locals alive

    def _run(self, lease: Lease) -> HandlerResult:
        return HandlerResult.from_value(invoke(self._handler.function, lease.middleware, lease.begin()))
