"""Run workers against the profile under test, in a thread or as ``shampoo work``."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import pytest

from benchmarks.harness import find_free_port, is_listening
from shampoo_queue import Shampoo
from shampoo_queue.contract import JobInfo
from shampoo_queue.util.clock import now
from shampoo_queue.worker import Stats, Worker
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.worker import handlers

ROOT = Path(__file__).parents[2]
TIMEOUT = 40.0
POOLS = ("async", "thread", "process")
WORK_COMMAND = ("work", "tests.worker.handlers:worker", "--as", "w")

each_pool = pytest.mark.parametrize("pool", POOLS)


def make_worker(pool: Any = "thread", **options: Any) -> Worker:
    """Return a worker with the scripted handler for kind ``k``."""
    worker = Worker()
    options.setdefault("concurrency", 1 if pool == "process" else 8)
    worker.handles("k", runs_in=pool, **options)(handlers.handle_async if pool == "async" else handlers.handle)
    return worker


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return True


class WorkerClock:
    """The worker's local clock, which a test can move forward instead of waiting for a lease."""

    def __init__(self) -> None:
        self._offset = 0.0
        self._frozen_at: float | None = None

    def now(self) -> float:
        return (self._frozen_at or now()) + self._offset

    def freeze(self) -> None:
        """Move only by `advance`, until `thaw`."""
        self._frozen_at = now()

    def thaw(self) -> None:
        self._frozen_at = None

    def advance(self, seconds: float) -> None:
        self._offset += seconds


@dataclass
class Run:
    """A worker running in a background thread."""

    worker: Worker
    future: Future[Stats]

    def join(self) -> Stats:
        """Wait for the worker to return, for as long as it keeps completing jobs."""
        completed = None
        while completed != (latest := self.worker.stats().completed):
            completed = latest
            wait([self.future], TIMEOUT)
        return self.future.result(0)

    def stop(self, *, now: bool = False) -> Stats:
        self.worker.stop(now=now)
        return self.join()


class Harness:
    """A profile with a conductor ``c`` and a worker principal ``w`` in project ``p``."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.shampoo = queue.shampoo  # the workers' connection, which a test may replace
        self.env: dict[str, str] = {}  # for workers in other processes
        self.conductor = queue.principal("c", "p", conductor=True)
        self.client = queue.principal("w", "p")

    def create(self, *action: Any, kind: str = "k") -> str:
        """Create a job for the scripted handlers. Without an action it simply completes."""
        return self.conductor.job_create(kind=kind, project="p", payload=json.dumps(action)).job_id

    def create_many(self, count: int, *action: Any, kind: str = "k") -> list[str]:
        job = {"kind": kind, "project": "p", "payload": json.dumps(action)}
        return [created.job_id for created in self.conductor.create_many([job] * count)]

    @contextmanager
    def run(self, worker: Worker, **options: Any) -> Iterator[Run]:
        """Run a worker in a thread, and force it to stop on exit."""
        with ThreadPoolExecutor(1) as executor:
            run = Run(worker, executor.submit(worker.run, self.shampoo, "w", **options))
            try:
                yield run
            finally:
                if not run.future.done():
                    run.stop(now=True)

    def burst(self, worker: Worker) -> Stats:
        with self.run(worker, burst=True) as run:
            return run.join()

    @contextmanager
    def spawn(self, *options: str, lease_seconds: int = 300) -> Iterator[subprocess.Popen[str]]:
        """Run ``shampoo work`` with its log on a pipe, and kill it on exit."""
        env = Cli(self.queue).environment({"TEST_LEASE_SECONDS": str(lease_seconds), **self.env})
        command = [*PROGRAM, *WORK_COMMAND, *options]
        with subprocess.Popen(command, cwd=ROOT, env=env, stderr=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def use_server_process(self) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
        """Connect the workers through a new ``shampoo serve``, and yield its process and port."""
        port, token = find_free_port(), self.queue.shampoo.registry.issue_token("w").token
        with subprocess.Popen([*PROGRAM, "serve", f"--port={port}"], env=Cli(self.queue).environment()) as process:
            try:
                wait_until(lambda: is_listening(port), "the server listens")
                with Shampoo.connect(f"http://127.0.0.1:{port}", token=token) as self.shampoo:
                    yield process, port
            finally:
                process.kill()

    def job(self, job_id: str) -> JobInfo:
        return self.conductor.job(job_id)

    def wait(self, job_id: str) -> JobInfo:
        """Wait until a job is completed or failed."""
        return self.conductor.wait(job_id, timeout=TIMEOUT)

    def events(self, job_id: str) -> list[str]:
        return [name.removeprefix("job.") for name in self.queue.events(job_id)]

    def last_reason(self, job_id: str) -> str:
        return str(self.queue.shampoo.history(job_id)[-1]["reason"])

    def log_entries(self, job_id: str) -> list[str]:
        """Return the text of every entry in a job's log."""
        texts: list[str] = []
        page = self.conductor.job_log(job_id=job_id, cursor="0")
        while page.entries:
            texts += [entry.text for entry in page.entries]
            page = self.conductor.job_log(job_id=job_id, cursor=page.cursor)
        return texts

    def log(self, job_id: str) -> str:
        return "".join(self.log_entries(job_id))

    def delay_seconds(self, job_id: str) -> float:
        """Return the delay with which a job was released."""
        job = self.job(job_id)
        return ((job.due_at or job.changed_at) - job.changed_at).total_seconds()

    def script_calls(self) -> int:
        """Return how many scripts the server has run."""
        stats = self.queue.command("INFO", "commandstats")
        return sum(map(int, re.findall(rb"cmdstat_(?:evalsha|fcall):calls=(\d+)", stats)))

    def script_calls_per_job(self, *, concurrency: int) -> float:
        """Run the waiting jobs of kind ``k``, and return how many scripts the server runs from one job to the next.

        This is a median, which leaves out the worker's start and stop, and calls on a timer such as heartbeats.
        The worker does not claim ahead, because how many calls that saves depends on the machine's speed.
        """
        totals = []
        worker = Worker(concurrency=concurrency)
        worker.handles("k")(lambda _job: totals.append(self.script_calls()))
        with self.run(worker, burst=True, claim_ahead=False) as run:
            assert run.join().completed == len(totals)
        return median(after - before for before, after in pairwise(totals))

    def await_idle(self) -> None:
        """Wait until a worker is blocked in a long poll."""

        def is_polling() -> bool:
            registered = self.queue.command("EXISTS", self.queue.key("sleepers"))
            return bool(registered) and b"\nblocked_clients:0" not in self.queue.command("INFO", "clients")

        wait_until(is_polling, "the worker is idle")
