"""What a job's step costs beside a single create, and what jobs that wait for a message cost an idle worker."""

import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from benchmarks.cost import BULK_SIZE, JOB, Workload, add_principals, connect
from benchmarks.harness import BenchmarkError, Options, Row, Server, Table, run_server
from shampoo_queue import JobOutcome, Shampoo
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.jobs.values import receive_text
from shampoo_queue.worker import Job, Worker

STEPS = 1_000
TURN = 100  # steps and creates take turns this often, so that a change in the machine's speed affects them alike
DAY = 86_400
IDLE_SECONDS = 40  # five polls and four heartbeats


def measure_resume(options: Options) -> Table:
    """Run jobs of 1,000 steps, and then watch two idle workers, of which one has 100,000 waiting jobs."""
    return _measure_steps(options) | _measure_idling(options)


def _return_payload() -> str:
    return str(JOB["payload"])


def _measure_steps(options: Options) -> Table:
    totals: defaultdict[str, Counter[str]] = defaultdict(Counter)
    jobs = options.scaled(5 * options.rounds)
    with run_server(options.server) as server, connect(server) as queue:
        add_principals(queue)
        workload = Workload(queue)

        @contextmanager
        def measure(*rows: str) -> Iterator[None]:
            before = _read_meters(server)
            yield
            after = _read_meters(server)
            for row in rows:
                totals[row].update({name: (after[name] - before[name]) / TURN for name in after}, turns=1)

        def run_steps(job: Job) -> None:
            job.load("the one call that reads all values")
            for first in range(0, STEPS, TURN):
                with measure("single create"):
                    workload.single_create(TURN)
                part = {0: ["step, first 100"], STEPS - TURN: ["step, last 100"]}.get(first, [])
                with measure("step", *part):
                    for number in range(first, first + TURN):
                        job.step(f"step {number}", _return_payload)

        worker = Worker()
        worker.handles("steps", concurrency=1)(run_steps)
        for count in (1, jobs):  # the first job loads the scripts
            totals.clear()
            workload.bulk_create(count, kind="steps")
            if worker.run(queue, "worker", burst=True, signals=False).completed != count:
                raise BenchmarkError("a job with steps did not complete")
    return {
        row: {name: value / total["turns"] for name, value in total.items() if name != "turns"}
        for row, total in totals.items()
    }


def _read_meters(server: Server) -> Row:
    return {
        "µs": time.perf_counter() * 1e6,
        "client CPU µs": time.thread_time() * 1e6,
        "server CPU µs": server.read_cpu_us(),
        "commands": server.count_commands(),
    }


def _measure_idling(options: Options) -> Table:
    servers = {}
    with ExitStack() as stack:
        threads = stack.enter_context(ThreadPoolExecutor())
        sites = []
        for jobs in (0, options.scaled(100_000)):
            server = servers[f"idle second, {jobs:,} waiting jobs"] = stack.enter_context(run_server(options.server))
            sites.append(stack.enter_context(connect(server)))
            add_principals(sites[-1])
            _add_waiting_jobs(sites[-1], jobs)
        seconds = max(1.0, IDLE_SECONDS * min(1.0, options.scale))
        for queue in sites:
            worker = Worker()
            worker.handles(JOB["kind"])(lambda job: job.receive("approval"))
            run = threads.submit(worker.run, queue, "worker", signals=False)
            stack.callback(run.result)
            stack.callback(worker.stop)
        time.sleep(seconds / 4)  # the workers start, and the timer of the last lease runs out
        before = {row: _read_meters(server) for row, server in servers.items()}
        time.sleep(seconds)
        after = {row: _read_meters(server) for row, server in servers.items()}
    names = "server CPU µs", "commands"
    return {row: {name: (after[row][name] - before[row][name]) / seconds for name in names} for row in servers}


def _add_waiting_jobs(queue: Shampoo, jobs: int) -> None:
    """Make the calls with which a worker leaves jobs waiting, but in bulk."""
    print(f"making {jobs:,} jobs wait", file=sys.stderr)
    Workload(queue).bulk_create(jobs)
    client = queue.client("worker")
    while claims := client.claim_many(BULK_SIZE, lease_seconds=5):
        client.execute(gather_all(receive_text(client.caller, claim, "approval", DAY) for claim in claims))
        client.finish_many(JobOutcome(claim, "deferred", delay_seconds=DAY) for claim in claims)
    if queue.ops.status().jobs["delayed"] != jobs:
        raise BenchmarkError("not all jobs are waiting")
