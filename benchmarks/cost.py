"""Server cost per job: instructions and commands, and how the cost changes with queue depth."""

from __future__ import annotations

import re
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.harness import BenchmarkError, Options, Row, Server, Table, median_row, run_command, run_server
from shampoo_queue import Shampoo, ToolError
from shampoo_queue.worker import Job, Worker

JOB: dict[str, Any] = {"kind": "noop", "project": "project", "payload": "." * 100}
HOLDER = "host-7/4242"  # fixed, because its length affects the instruction count
BULK_SIZE = 500
WARM_UP_JOBS = 50
DEPTHS = (1_000, 10_000, 100_000, 500_000)


class Workload:
    """The measured operations, on one project and one kind."""

    def __init__(self, queue: Shampoo) -> None:
        queue.registry.add_principal("producer", conductor=True, grants=[JOB["project"]])
        queue.registry.add_principal("worker", grants=[JOB["project"]])
        self._queue = queue
        self._producer = queue.client("producer", holder=HOLDER)
        self._consumer = queue.client("worker", holder=HOLDER)

    def bulk_create(self, jobs: int) -> None:
        """Create jobs with `create_many`."""
        for created in range(0, jobs, BULK_SIZE):
            for result in self._producer.create_many([JOB] * min(BULK_SIZE, jobs - created)):
                if isinstance(result, ToolError):
                    raise result

    def single_create(self, jobs: int) -> None:
        """Create jobs with one call each."""
        for _ in range(jobs):
            self._producer.job_create(**JOB)

    def single_claim_complete(self, jobs: int) -> None:
        """Claim and complete jobs with two calls each."""
        for _ in range(jobs):
            claim = self._consumer.job_claim(kind=JOB["kind"])
            self._consumer.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence)

    def worker_drain(self, jobs: int) -> None:
        """Drain the queue with 100 async handlers. Raises `BenchmarkError` unless exactly `jobs` jobs ran."""
        worker = Worker()
        handled = []

        @worker.handles(JOB["kind"], concurrency=100, lease_seconds=300)
        async def handle(job: Job) -> None:
            handled.append(job.job_id)

        worker.run(self._queue, "worker", holder=HOLDER, burst=True)
        if len(handled) != jobs:
            raise BenchmarkError(f"the worker ran {len(handled)} jobs, expected {jobs}")


def measure_instructions(options: Options) -> Table:
    """Count the server's user-space instructions with Callgrind. Machine load barely affects the result."""
    jobs = options.scaled(500)
    table = {}
    with tempfile.TemporaryDirectory(prefix="callgrind-") as dumps:
        callgrind = ("valgrind", "-q", "--tool=callgrind", f"--callgrind-out-file={dumps}/out")
        with run_server(*callgrind, options.server, "--hz", "1") as server, _connect(server) as queue:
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
            for step, count in steps.items():
                commands_before = server.count_commands()
                run_command("callgrind_control", "--zero", str(server.pid))
                step(count)
                table[step.__name__] = {
                    "instructions per job": _dump_instructions(server, Path(dumps)) / count,
                    "commands per job": (server.count_commands() - commands_before) / count,
                }
    return table


def _dump_instructions(server: Server, dumps: Path) -> int:
    run_command("callgrind_control", "--dump", str(server.pid))
    (dump,) = dumps.glob("out.*")
    (total,) = re.findall(r"(?m)^totals: (\d+)", dump.read_text())
    dump.unlink()
    return int(total)


def measure_depth(options: Options) -> Table:
    """Measure create, claim and complete as single calls on backlogs of increasing size."""
    jobs = options.scaled(2_000)
    table = {}
    for depth in map(options.scaled, DEPTHS):
        with run_server(options.server) as server, _connect(server) as queue:
            workload = Workload(queue)
            workload.bulk_create(depth)
            _time_jobs(server, workload, WARM_UP_JOBS)
            table[f"{depth:,} queued"] = median_row([_time_jobs(server, workload, jobs) for _ in range(options.rounds)])
    return table


def _time_jobs(server: Server, workload: Workload, jobs: int) -> Row:
    commands_before, cpu_before, started_at = server.count_commands(), server.read_cpu_us(), time.monotonic()
    for _ in range(jobs):  # alternate, so that the depth stays constant
        workload.single_create(1)
        workload.single_claim_complete(1)
    return {
        "jobs/s": jobs / (time.monotonic() - started_at),
        "server µs per job": (server.read_cpu_us() - cpu_before) / jobs,
        "commands per job": (server.count_commands() - commands_before) / jobs,
    }


def _connect(server: Server) -> Shampoo:
    return Shampoo.connect(server.url, profile="bench")
