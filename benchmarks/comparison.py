"""Creation, latency and memory, measured the same way for every queue."""

import statistics
import sys
import time
from collections.abc import Callable, Mapping

from benchmarks.harness import Options, Row, Table, choose_cores, median_row, on_core, run_relay, run_server
from benchmarks.queues import QUEUES, Deployment, Queue

WARM_UP_JOBS = 5
ACKNOWLEDGE_SECONDS = 1.0
JOB_SECONDS = 0.005
ROUND_TRIP_SECONDS = 0.001


def measure_peers(options: Options) -> Table:
    """Measure the rates of creating jobs and of running jobs that wait, and the latency."""
    tables = [measure(options) for measure in (measure_creation, measure_production, measure_latency)]
    return {
        name: {column: value for table in tables for column, value in table[name].items()} for name in options.queues
    }


def measure_creation(options: Options) -> Table:
    """Measure the rates of creating jobs one by one, and in bulk."""

    def measure(deployment: Deployment) -> Row:
        share = deployment.queue.job_share
        single_jobs, bulk_jobs = options.scaled(5_000 * share), options.scaled(15_000 * share)
        row = {"create/s": single_jobs / deployment.produce("single", single_jobs)}
        if deployment.queue.has_bulk:
            row["bulk create/s"] = bulk_jobs / deployment.produce("bulk", bulk_jobs)
        return row

    return run_rounds(options, options.rounds, measure, median_row)


def measure_production(options: Options) -> Table:
    """Measure the rate of jobs that wait for 5 ms, with a server that is 1 ms away. Each has a core."""
    server_core, worker_core = choose_cores()

    def measure(deployment: Deployment) -> Row:
        jobs = options.scaled(4_000 * deployment.queue.job_share)
        deployment.fill(jobs)
        with (
            run_relay(deployment.server, ROUND_TRIP_SECONDS, server_core) as url,
            deployment.run_worker(jobs, core=worker_core, url=url, job_seconds=JOB_SECONDS) as worker,
        ):
            return {"5 ms jobs/s": worker.wait_for_rate()}

    return run_rounds(options, options.rounds, measure, median_row, server_core=server_core)


def measure_latency(options: Options) -> Table:
    """Measure the time from the create call to the start of the handler, on an idle queue."""
    jobs = options.scaled(60)

    def measure(deployment: Deployment) -> list[float]:
        deployment.produce("single", 1)
        with deployment.run_worker(1 + WARM_UP_JOBS + jobs) as worker:
            worker.wait_for_first_job()
            deployment.produce("spaced", WARM_UP_JOBS + jobs)
            return [(sample.started_at - sample.created_at) * 1000 for sample in worker.wait_for_samples()[-jobs:]]

    def summarize(rounds: list[list[float]]) -> Row:
        percentiles = statistics.quantiles((ms for samples in rounds for ms in samples), n=100, method="inclusive")
        return {f"p{rank} ms": percentiles[rank - 1] for rank in (50, 95)}

    return run_rounds(options, options.rounds, measure, summarize, score=lambda row: -row["p50 ms"])


def measure_memory(options: Options) -> Table:
    """Measure the server's memory per queued and per finished job, with each queue's default retention."""
    jobs = options.scaled(20_000)

    def measure(deployment: Deployment) -> Row:
        server = deployment.server
        server.client.config_set("latency-tracking", "no")  # it allocates a histogram per command
        deployment.fill(1)  # loads scripts and creates the queue's fixed keys
        empty = server.read_memory_bytes()
        deployment.fill(jobs)
        queued = server.read_memory_bytes()
        with deployment.run_worker(1 + jobs) as worker:
            worker.wait_for_samples()
            time.sleep(ACKNOWLEDGE_SECONDS)  # the last jobs have started, but are not acknowledged yet
        finished = server.read_memory_bytes()
        return {"bytes per queued job": (queued - empty) / jobs, "bytes per finished job": (finished - empty) / jobs}

    return run_rounds(options, 1, measure, median_row, keep_finished=True)


def run_rounds[T, S](
    options: Options,
    rounds: int,
    measure: Callable[[Deployment], T],
    summarize: Callable[[list[T]], S],
    *,
    score: Callable[[S], float] | None = None,
    keep_finished: bool = False,
    server_core: int | None = None,
    queues: Mapping[str, Queue] | None = None,
) -> dict[str, S]:
    """Measure each queue once per round on a new server. The order is reversed in every other round.

    With ``score``, each variant of a queue is measured, and the one whose summary scores highest is reported.
    """
    results: dict[tuple[str, Queue], list[T]] = {}
    for name, queue in (queues or {name: QUEUES[name] for name in options.queues}).items():
        results |= {(name, variant): [] for variant in (queue.list_variants() if score else [queue])}
    for number in range(1, rounds + 1):
        for name, queue in results if number % 2 else reversed(results):
            print(f"round {number}/{rounds}: {name}", file=sys.stderr)
            with run_server(*on_core(server_core, [options.server])) as server:
                results[name, queue].append(measure(Deployment(queue, server, keep_finished=keep_finished)))
    table: dict[str, S] = {}
    for (name, _), measurements in results.items():
        row = summarize(measurements)
        if name not in table or (score and score(row) > score(table[name])):
            table[name] = row
    return table
