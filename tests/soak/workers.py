"""The workloads that run a real `Worker`, and the ``shampoo serve`` through which some of them connect.

A busy worker competes for the producer's jobs. An idle one gets only a few, so it depends on wake-ups and polling.
"""

import asyncio
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn
from unittest.mock import patch

from shampoo_queue import AsyncShampoo
from shampoo_queue.cli.invocation import ExitStatus
from shampoo_queue.cli.root import run as run_command
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.worker import Fail, Job, Release, Worker
from tests.soak import progress
from tests.soak.journal import Journal
from tests.soak.workload import FOLLOW_UP_KIND, LEASE_SECONDS, RARE_KIND, Session


def run_busy_worker(session: Session) -> None:
    """Run thread and async handlers for several kinds, with different leases."""
    handlers = Handlers(session)
    handlers.add_async("handler", concurrency=32, lease_seconds=LEASE_SECONDS)
    handlers.add_async("limited", concurrency=2, lease_seconds=LEASE_SECONDS)
    handlers.add_async(FOLLOW_UP_KIND, concurrency=2, lease_seconds=LEASE_SECONDS)
    handlers.add_thread("threaded", concurrency=6, lease_seconds=2 * LEASE_SECONDS)
    handlers.add_thread("single", concurrency=2, lease_seconds=LEASE_SECONDS)
    _run_with_probes(session, handlers.worker)


def run_idle_worker(session: Session) -> None:
    """Wait for rare jobs."""
    handlers = Handlers(session)
    handlers.add_thread(RARE_KIND, concurrency=2, lease_seconds=2 * LEASE_SECONDS)
    _run_with_probes(session, handlers.worker)


class Handlers:
    """A worker whose handlers sometimes fail. They end the process if it starts a claim twice or exceeds a limit."""

    def __init__(self, session: Session) -> None:
        self.worker = Worker(grace_seconds=1)
        self._rng = session.rng
        self._lock = threading.Lock()
        self._running = Counter[str]()
        self._started: set[tuple[str, int | None]] = set()

    def add_async(self, kind: str, concurrency: int, lease_seconds: int) -> None:
        """Handle a kind on the event loop."""

        @self.worker.handles(kind, concurrency=concurrency, lease_seconds=lease_seconds, backoff=(0.1,))
        async def handle(job: Job) -> object:
            with self._use_slot(job, concurrency):
                await asyncio.sleep(self._begin(job))
                return self._end(job)

    def add_thread(self, kind: str, concurrency: int, lease_seconds: int) -> None:
        """Handle a kind in the thread pool."""

        @self.worker.handles(kind, concurrency=concurrency, lease_seconds=lease_seconds, backoff=(0.1,))
        def handle(job: Job) -> object:
            with self._use_slot(job, concurrency):
                time.sleep(self._begin(job))
                return self._end(job)

    def _begin(self, job: Job) -> float:
        """Return how long the job takes. A few take long enough to be renewed, or cancelled while they run."""
        if self._rng.random() < 0.05:
            job.progress(0.5, str(job.fence))
        longest_seconds = 0.8 if self._rng.random() < 0.01 else 0.01
        return self._rng.uniform(0, longest_seconds)

    def _end(self, job: Job) -> object:
        if self._rng.random() < 0.02:
            raise self._rng.choice((Fail("random failure"), Release(delay_seconds=0.1), ValueError()))
        return self._rng.choice(("done", {"fence": job.fence}))

    @contextmanager
    def _use_slot(self, job: Job, concurrency: int) -> Iterator[None]:
        with self._lock:
            if (job.job_id, job.fence) in self._started:
                _crash(f"job {job.job_id} started twice with fence {job.fence}")
            self._started.add((job.job_id, job.fence))
            self._running[job.kind] += 1
            excess = self._running[job.kind] - concurrency
            if excess > 0 and excess > self.worker.stats().abandoned:  # a pause can make a handler look stuck
                _crash(f"more than {concurrency} handlers of kind {job.kind} run at once")
        try:
            yield
        finally:
            with self._lock:
                self._running[job.kind] -= 1


def _crash(problem: str) -> NoReturn:
    """End the process, which the fleet reports. An exception would only fail the job."""
    print(problem, file=sys.stderr, flush=True)
    os._exit(1)


def _run_with_probes(session: Session, worker: Worker) -> None:
    progress.add_probe_handlers(worker, session.name, 2 * LEASE_SECONDS)
    run_until_stopped(session, worker, lambda: worker.run(session.queue, session.principal, signals=False))


def run_pump(session: Session) -> None:
    """Deliver webhooks to the local receiver."""
    from shampoo_queue.pump import Pump, Sender, parse_networks  # only this client needs the HTTP stack

    pump = Pump(sender=Sender(allowed=parse_networks(["127.0.0.0/8"])), lease_seconds=2, retry_schedule=[0.1] * 4)
    run_until_stopped(
        session, pump.worker, lambda: pump.run(session.queue, session.principal, signals=False, grace_seconds=1)
    )


def run_until_stopped(session: Session, worker: Worker, run: Callable[[], object]) -> None:
    """Run a worker until the round ends, restarting it if the server was unreachable at start-up."""

    def stop_with_session() -> None:
        session.stopped.wait()
        worker.stop()

    while not session.stopped.is_set():
        threading.Thread(target=stop_with_session, daemon=True).start()
        with suppress(Unavailable):
            run()
            if not session.stopped.is_set():
                _crash("the worker stopped by itself")
        session.stopped.wait(0.1)


def run_http_server(session: Session) -> None:
    """Run ``shampoo serve`` until it is killed, and record the script calls that it makes for its clients."""
    config = session.config
    journal = Journal(config.journal)

    class RecordingBackend(AsyncShampoo):
        async def execute[T](self, operation: Operation[T]) -> T:
            return await super().execute(journal.record(operation))

    command = ["--url", config.url, "serve", "--port", str(config.http_port)]
    with patch("shampoo_queue.server.redis_clients.AsyncShampoo", RecordingBackend):
        while run_command([*command, "--log-level", "warning"]) == ExitStatus.UNAVAILABLE:  # Redis is down
            time.sleep(0.1)
    _crash("the server stopped by itself")
