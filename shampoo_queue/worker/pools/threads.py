"""Run handlers in threads."""

import threading
from collections import deque
from collections.abc import Sequence
from contextvars import Context
from queue import SimpleQueue

from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handles.worker import begin
from shampoo_queue.worker.invoke import invoke
from shampoo_queue.worker.pools import OnFinished, Pool, exit_if_forked
from shampoo_queue.worker.state.leases import Lease

JOIN_SECONDS = 1.0


class ThreadPool(Pool):
    """Daemon threads, started on demand, so that a stuck handler cannot keep the process alive.

    A thread that takes a job wakes one more thread if jobs remain. Fast handlers therefore need few context switches,
    and a slow one does not block the jobs behind it.
    """

    def __init__(self, on_finished: OnFinished, name: str = "handler") -> None:
        super().__init__(on_finished)
        self._name = name
        self._backlog: deque[Lease] = deque()
        self._wakeups: SimpleQueue[bool] = SimpleQueue()  # False makes a thread exit
        self._wakeup_pending = False
        self._unfinished: set[Lease] = set()  # the jobs that are waiting or running; each needs its own thread
        self._threads: list[threading.Thread] = []

    def start(self, leases: Sequence[Lease]) -> None:
        while len(self._threads) < len(self._unfinished) + len(leases):
            thread = threading.Thread(target=self._serve, name=f"{self._name}-{len(self._threads)}", daemon=True)
            thread.start()
            self._threads.append(thread)
        self._unfinished.update(leases)
        self._backlog.extend(leases)
        self._wake_one()

    def close(self) -> None:
        for _ in self._threads:
            self._wakeups.put(False)
        for thread in self._threads:
            thread.join(0 if self._unfinished else JOIN_SECONDS)

    def _wake_one(self) -> None:
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(True)

    def _serve(self) -> None:
        while self._wakeups.get():
            # Clear the flag before draining, so that a job added just as the drain ends still wakes a thread.
            self._wakeup_pending = False
            self._drain_backlog()

    def _drain_backlog(self) -> None:
        while self._backlog:
            try:
                lease = self._backlog.popleft()
            except IndexError:  # another thread took the last job
                return
            if self._backlog:
                self._wake_one()
            try:
                result = Context().run(self._run, lease)
            except BaseException as error:  # even SystemExit must not end the thread
                result = HandlerResult.from_error(error, lease.handler.retry_filter)
            exit_if_forked(self._pid)
            self._unfinished.remove(lease)
            self._on_finished(lease, result)
            del result  # its traceback refers to this frame, a cycle that would keep the handler's locals alive

    def _run(self, lease: Lease) -> HandlerResult:
        return HandlerResult.from_value(invoke(lease.handler.function, lease.middleware, begin(lease)))
