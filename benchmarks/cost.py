"""Server cost per job, in instructions and commands."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import batched, cycle, islice
from pathlib import Path
from typing import Any

from benchmarks.harness import BenchmarkError, Options, Row, Server, Table, run_command, run_server
from shampoo_queue import Shampoo
from shampoo_queue.worker import Job, Worker

JOB: dict[str, Any] = {"kind": "noop", "project": "project", "payload": "." * 100}
HOLDER = "host-7/4242"  # fixed, because its length affects the instruction count
BULK_SIZE = 500
WARM_UP_JOBS = 50
PROFILE = "bench"
SHAPES = {"100 projects, 5 kinds": (100, 5), "200 kinds": (1, 200)}


class Workload:
    """The measured operations, on one project and one kind."""

    def __init__(self, queue: Shampoo) -> None:
        self._queue = queue
        self._kinds: Sequence[str] = [JOB["kind"]]
        self._producer = queue.client("producer", holder=HOLDER)
        self._consumer = queue.client("worker", holder=HOLDER)

    def bulk_create(self, jobs: int, **overrides: Any) -> None:
        """Create jobs with `create_many`."""
        for created in range(0, jobs, BULK_SIZE):
            self._producer.create_many([JOB | overrides] * min(BULK_SIZE, jobs - created))

    def single_create(self, jobs: int) -> None:
        """Create jobs with one call each."""
        for _ in range(jobs):
            self._producer.job_create(**JOB)

    def single_claim(self, jobs: int) -> None:
        """Claim jobs with one call each. Raises `BenchmarkError` if a claim is empty."""
        for _ in range(jobs):
            if not self._consumer.job_claim(kind=JOB["kind"], lease_seconds=3600).claimed:
                raise BenchmarkError("a claim found no job")

    def single_claim_complete(self, jobs: int) -> None:
        """Claim and complete jobs with two calls each."""
        for _ in range(jobs):
            claim = self._consumer.job_claim(kind=JOB["kind"])
            self._consumer.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence)

    def worker_drain(self, jobs: int) -> None:
        """Drain the queue with 100 async handlers a kind. Raises `BenchmarkError` unless exactly `jobs` jobs ran."""
        worker = Worker()
        handled = []

        async def handle(job: Job) -> None:
            handled.append(job.job_id)

        for kind in self._kinds:
            worker.handles(kind, concurrency=100, lease_seconds=300)(handle)
        worker.run(self._queue, "worker", holder=HOLDER, burst=True)
        if len(handled) != jobs:
            raise BenchmarkError(f"the worker ran {len(handled)} jobs, expected {jobs}")

    def life_cycle(self, jobs: int) -> None:
        """Create and run jobs in batches."""
        self.bulk_create(jobs)
        self.worker_drain(jobs)

    def single_life_cycle(self, jobs: int) -> None:
        """Create, claim and complete jobs with three calls each."""
        self.single_create(jobs)
        self.single_claim_complete(jobs)


class SpreadWorkload(Workload):
    """A workload whose bulk calls give each job to the next of many queues."""

    def __init__(self, queue: Shampoo, projects: Sequence[str], kinds: Sequence[str]) -> None:
        super().__init__(queue)
        self._kinds = kinds
        self._jobs = cycle([JOB | {"project": project, "kind": kind} for kind in kinds for project in projects])

    def bulk_create(self, jobs: int, **overrides: Any) -> None:
        """Create jobs with `create_many`."""
        for chunk in batched(islice(self._jobs, jobs), BULK_SIZE, strict=False):
            self._producer.create_many(job | overrides for job in chunk)


class Callgrind:
    """Counts a server's user-space instructions. Machine load barely affects the result."""

    def __init__(self, server: Server) -> None:
        self.server = server

    def measure(self, step: Callable[[int], None], jobs: int) -> Row:
        """Run a step of the workload and return its cost per job."""
        server = self.server
        commands, calls = server.count_commands(), server.count_script_calls()
        run_command("callgrind_control", "--zero", str(server.pid))
        step(jobs)
        run_command("callgrind_control", "--dump", str(server.pid))
        (dump,) = server.directory.glob("callgrind.out.*.*")
        (total,) = re.findall(r"(?m)^totals: (\d+)", dump.read_text())
        dump.unlink()
        return {
            "instructions per job": int(total) / jobs,
            "commands per job": (server.count_commands() - commands) / jobs,
            "script calls per job": (server.count_script_calls() - calls) / jobs,
        }


@contextmanager
def run_callgrind(options: Options, snapshot: Path | None = None) -> Iterator[Callgrind]:
    """Run a server under Callgrind. Instrumentation is slow, so it starts only once the snapshot is loaded."""
    callgrind = ("valgrind", "-q", "--tool=callgrind", "--instr-atstart=no")
    quiet = ("--hz", "1", "--slowlog-log-slower-than", "-1")  # their cost depends on elapsed time
    with run_server(*callgrind, options.server, *quiet, snapshot=snapshot) as server:
        run_command("callgrind_control", "--instr=on", str(server.pid))
        yield Callgrind(server)


def measure_instructions(options: Options) -> Table:
    """Measure each operation on one queue, and then whole jobs on many queues."""
    table = measure_one_queue(options)
    for label, shape in SHAPES.items():
        table[f"life_cycle, {label}"] = measure_many_queues(options, *shape)
    return table


def measure_one_queue(options: Options) -> Table:
    """Measure single and batched operations on a small backlog, and then whole jobs at the retention limits."""
    jobs = options.scaled(500)
    with run_callgrind(options) as callgrind, connect(callgrind.server) as queue:
        add_principals(queue)
        workload = Workload(queue)
        # In this order the backlog is never empty during single calls.
        steps = {
            workload.bulk_create: 3 * jobs,
            workload.single_create: jobs,
            workload.single_claim_complete: jobs,
            workload.worker_drain: 3 * jobs,
        }
        for step in steps:
            step(WARM_UP_JOBS)
        table = {step.__name__: callgrind.measure(step, count) for step, count in steps.items()}
        limit_retention(queue, jobs)
        workload.life_cycle(3 * jobs)  # reaches the limits
        table["life_cycle"] = callgrind.measure(workload.life_cycle, 3 * jobs)
        table["single_life_cycle"] = callgrind.measure(workload.single_life_cycle, jobs)
        return table


def measure_many_queues(options: Options, project_count: int, kind_count: int) -> Row:
    """Measure whole jobs at the retention limits. The profile reaches them on a server without Callgrind."""
    jobs = options.scaled(500)
    projects, kinds = [f"project-{n}" for n in range(project_count)], [f"kind-{n}" for n in range(kind_count)]
    with run_server(options.server) as server, connect(server) as queue:
        queue.registry.add_principal("producer", conductor=True, grants=projects)
        queue.registry.add_principal("worker", grants=["*"])
        limit_retention(queue, jobs)
        SpreadWorkload(queue, projects, kinds).life_cycle(3 * jobs)
        server.client.save()
        with (
            run_callgrind(options, server.directory / "dump.rdb") as callgrind,
            # Under Callgrind, one call for 100 queues takes seconds.
            Shampoo.connect(f"{callgrind.server.url}?socket_timeout=120", profile=PROFILE) as measured,
        ):
            workload = SpreadWorkload(measured, projects, kinds)
            workload.life_cycle(1)  # loads the scripts
            return callgrind.measure(workload.life_cycle, 2 * jobs)


def limit_retention(queue: Shampoo, jobs: int) -> None:
    """Keep few finished jobs and their events, so that each further job costs a deletion."""
    queue.ops.change_setting("keep_jobs", jobs)
    queue.ops.change_setting("keep_history", 3 * jobs)


def connect(server: Server) -> Shampoo:
    """Connect to the benchmark's profile."""
    return Shampoo.connect(server.url, profile=PROFILE)


def add_principals(queue: Shampoo) -> None:
    """Register the principals that `Workload` uses."""
    queue.registry.add_principal("producer", conductor=True, grants=[JOB["project"]])
    queue.registry.add_principal("worker", grants=[JOB["project"]])
