"""The queues under comparison: how to install each one and run its producer and worker."""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, NamedTuple

from benchmarks.harness import Process, Server, on_core, run_command
from shampoo_queue import __version__

HERE = Path(__file__).parent
ENVIRONMENTS = HERE.parent / "build" / "benchmarks" / str(sys.implementation.cache_tag)
WORKER_TIMEOUT_SECONDS = 180


@dataclass(frozen=True)
class Queue:
    """Commands run in ``adapters/``, with the queue's environment first on PATH."""

    producer: str
    worker: str
    requirements: str | None = None  # a file in requirements/; None uses the current environment
    has_bulk: bool = False
    title: str = "shampoo_queue"
    setup: str = ""
    job_share: float = 1.0  # slower queues get fewer jobs, so that each is timed for a few seconds
    checkout: Path | None = None  # of another version of shampoo_queue
    threaded_worker: str | None = None  # with 8 threads, for jobs that wait, if `worker` has fewer
    tries_threads: bool = False  # whether no-op jobs also run on `threaded_worker`, and the better result counts

    @property
    def label(self) -> str:
        """The heading of the queue's row in a table."""
        return f"baseline, {self.setup}" if self.checkout else f"{self.title} {self.version}, {self.setup}"

    def list_variants(self) -> list[Queue]:
        """Return the setups to measure with no-op jobs."""
        if self.tries_threads and self.threaded_worker:
            return [self, replace(self, worker=self.threaded_worker)]
        return [self]

    @property
    def version(self) -> str:
        """The pinned version."""
        if self.requirements is None:
            return __version__
        pins = (HERE / "requirements" / self.requirements).read_text()
        return str(re.findall(rf'{self.title.lower()}(?:==|": ")([\w.]+)', pins)[0])


_APP = "python with_shampoo_app.py"
_WORK = "python -m shampoo_queue.cli work with_shampoo_app:app"
_CELERY = (
    "celery -q -A with_celery worker --prefetch-multiplier 100 -l ERROR"
    " --without-gossip --without-mingle --without-heartbeat"
)
_DRAMATIQ = "env dramatiq_queue_prefetch=1000 dramatiq with_dramatiq -p 1 --skip-logging"
_HUEY = "huey_consumer with_huey.huey -q"

QUEUES = {
    "shampoo": Queue(_APP, _WORK, has_bulk=True, setup="8 threads"),
    "shampoo-async": Queue(_APP, f"env BENCH_ASYNC=1 {_WORK}", has_bulk=True, setup="200 tasks"),
    "blitzq": Queue(
        "python with_blitzq.py",
        "python with_blitzq.py work",
        "blitzq.txt",
        has_bulk=True,
        title="BlitzQ",
        setup="reliable mode, 200 tasks",
    ),
    "bullmq": Queue(
        "node with_bullmq.js",
        "node with_bullmq.js work",
        "bullmq.json",
        has_bulk=True,
        title="BullMQ",
        setup="200 tasks on Node",
    ),
    "celery": Queue(
        "python with_celery.py",
        f"{_CELERY} -P solo",
        "celery.txt",
        title="Celery",
        setup="solo pool",
        job_share=0.15,
        threaded_worker=f"{_CELERY} -P threads -c 8",
    ),
    "docket": Queue(
        "python with_docket.py",
        "python with_docket.py work",
        "docket.txt",
        has_bulk=True,
        title="Docket",
        setup="50 tasks",
        job_share=0.2,
    ),
    "dramatiq": Queue(
        "python with_dramatiq.py",
        f"{_DRAMATIQ} -t 1",
        "dramatiq.txt",
        title="Dramatiq",
        setup="the better of 1 and 8 threads",
        job_share=0.5,
        threaded_worker=f"{_DRAMATIQ} -t 8",
        tries_threads=True,
    ),
    "huey": Queue(
        "python with_huey.py",
        f"{_HUEY} -w 2",
        "huey.txt",
        title="Huey",
        setup="2 threads",
        job_share=0.5,
        threaded_worker=f"{_HUEY} -w 8",
    ),
    "rq": Queue(
        "python with_rq.py",
        "rq worker -q -w rq.worker.SimpleWorker -u {url} bench",
        "rq.txt",
        has_bulk=True,
        title="RQ",
        setup="SimpleWorker",
        job_share=0.075,
    ),
}


def install(queue: Queue) -> Path:
    """Return the queue's environment, building it if it is missing or its pinned versions changed.

    Every queue runs on this process's Python, so that none gains from a faster interpreter.
    """
    if queue.requirements is None:
        return Path(sys.prefix)
    pins = HERE / "requirements" / queue.requirements
    environment = ENVIRONMENTS / pins.stem
    stamp = environment / "installed-pins"
    if stamp.exists() and stamp.read_text() == pins.read_text():
        return environment
    print(f"installing {pins.stem}", file=sys.stderr)
    shutil.rmtree(environment, ignore_errors=True)
    environment.mkdir(parents=True)
    if pins.suffix == ".json":
        shutil.copy(pins, environment / "package.json")
        run_command("npm", "install", "--no-audit", "--no-fund", "--prefix", str(environment))
    else:
        run_command(sys.executable, "-m", "venv", "--without-pip", str(environment))
        run_command(sys.executable, "-m", "pip", "--python", str(environment), "install", "-r", str(pins))
    shutil.copy(pins, stamp)
    return environment


class Sample(NamedTuple):
    """When one job was created and when its handler started, in seconds of the system's monotonic clock."""

    created_at: float
    started_at: float


@dataclass(frozen=True)
class RunningWorker:
    """A worker process, which reports through files (see ``adapters/common.py``)."""

    process: Process
    directory: Path

    def wait_for_first_job(self) -> None:
        """Block until the worker has started a job."""
        self.process.wait_for((self.directory / "first-job").exists, WORKER_TIMEOUT_SECONDS)

    def wait_for_samples(self) -> list[Sample]:
        """Block until the worker has started all expected jobs, and return them in start order."""
        path = self.directory / "samples"
        self.process.wait_for(path.exists, WORKER_TIMEOUT_SECONDS)
        return sorted(map(Sample._make, json.loads(path.read_text())), key=lambda sample: sample.started_at)

    def wait_for_rate(self) -> float:
        """Return the jobs per second in the second half of a backlog, when the worker has warmed up."""
        samples = self.wait_for_samples()
        warm = samples[len(samples) // 2 :]
        return (len(warm) - 1) / (warm[-1].started_at - warm[0].started_at)


class Deployment:
    """One queue on one server.

    With `keep_finished`, the queue retains finished jobs as it does by default. Otherwise it discards them if it can.
    """

    def __init__(self, queue: Queue, server: Server, *, keep_finished: bool = False) -> None:
        self.queue, self.server = queue, server
        environment = install(queue)
        self._env = os.environ | {
            "PATH": f"{environment / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "NODE_PATH": str(environment / "node_modules"),
            "BENCH_URL": server.url,
            "BENCH_OUTPUT": str(server.directory),
            "BENCH_KEEP_FINISHED": "1" if keep_finished else "",
        }
        if queue.checkout:
            self._env["PYTHONPATH"] = str(queue.checkout)

    def produce(self, mode: Literal["single", "bulk", "spaced"], jobs: int) -> float:
        """Create jobs in a new process and return the seconds it took, excluding start-up."""
        with Process([*self.queue.producer.split(), mode, str(jobs)], self._env, HERE / "adapters") as process:
            process.wait()
        return float((self.server.directory / "seconds").read_text())

    def fill(self, jobs: int) -> float:
        """Like `produce`, in the fastest mode that the queue supports."""
        return self.produce("bulk" if self.queue.has_bulk else "single", jobs)

    @contextmanager
    def run_worker(
        self, jobs: int, *, core: int | None = None, url: str | None = None, job_seconds: float = 0.0
    ) -> Iterator[RunningWorker]:
        """Run a worker that reports its samples after `jobs` jobs. Call this once per deployment.

        Args:
            core: The only core that it may use.
            url: Where it connects, if not directly to the server.
            job_seconds: How long each handler waits.
        """
        url = url or self.server.url
        command = self.queue.worker
        if job_seconds and self.queue.threaded_worker:
            command = self.queue.threaded_worker
        env = self._env | {"BENCH_JOBS": str(jobs), "BENCH_URL": url, "BENCH_JOB_SECONDS": str(job_seconds)}
        with Process(on_core(core, command.format(url=url).split()), env, HERE / "adapters") as process:
            yield RunningWorker(process, self.server.directory)
