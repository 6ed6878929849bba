"""Throughput, latency and memory, measured the same way for every queue."""

import random
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from operator import itemgetter, truediv

from benchmarks.harness import Options, Row, Table, choose_cores, median_row, on_core, run_relay, run_server
from benchmarks.queues import QUEUES, Deployment, Queue, RunningWorker

OURS = ("shampoo", "shampoo-async")
RIVALS = ("bullmq", "dramatiq", "blitzq")
WARM_UP_JOBS = 5
ACKNOWLEDGE_SECONDS = 1.0
JOB_SECONDS = 0.005
ROUND_TRIP_SECONDS = 0.001


def measure_peers(options: Options) -> Table:
    """Measure throughput and latency."""
    tables = [measure(options) for measure in (measure_drain, measure_unpinned, measure_production, measure_latency)]
    return {
        name: {column: value for table in tables for column, value in table[name].items()} for name in options.queues
    }


def measure_drain(options: Options) -> Table:
    """Measure the rate at which one worker process drains a backlog, while it and the server each have a core."""
    server_core, worker_core = choose_cores()

    def measure(deployment: Deployment) -> Row:
        jobs = options.scaled(20_000 * deployment.queue.job_share)
        deployment.fill(jobs)
        cpu_before = deployment.server.read_cpu_us()
        with deployment.run_worker(jobs, core=worker_core) as worker:
            rate = _wait_for_rate(worker)
            return {"drain/s": rate, "server µs per drained job": (deployment.server.read_cpu_us() - cpu_before) / jobs}

    return _run_rounds(
        options, options.rounds, measure, median_row, score=itemgetter("drain/s"), server_core=server_core
    )


def measure_ratios(options: Options) -> Table:
    """Measure our drain rates as multiples of those of the `RIVALS`. The server and the worker each have a core."""
    server_core, worker_core = choose_cores()

    def measure(deployment: Deployment) -> float:
        jobs = options.scaled(40_000 * deployment.queue.job_share)
        deployment.fill(jobs)
        with deployment.run_worker(jobs, core=worker_core) as worker:
            return _wait_for_rate(worker)

    chosen = replace(options, queues=[name for name in OURS + RIVALS if name in options.queues])
    return compare_rounds(
        _run_rounds(chosen, options.rounds, measure, list[float], score=statistics.median, server_core=server_core)
    )


def compare_rounds(rates: dict[str, list[float]]) -> Table:
    """Return each queue's median rate, and for ours the median ratio to each rival's rate in the same round.

    The machine's speed drifts between rounds, and a ratio within one round cancels most of that.
    """
    table = {}
    for name, rounds in rates.items():
        row = {"drain/s": statistics.median(rounds)}
        for rival in RIVALS:
            if name in OURS and rival in rates:
                row[f"x {QUEUES[rival].title}"] = statistics.median(map(truediv, rounds, rates[rival], strict=False))
        table[QUEUES[name].label] = row
    return table


def measure_unpinned(options: Options) -> Table:
    """Measure the rates of creating jobs and of draining them, while the system chooses the cores."""

    def measure(deployment: Deployment) -> Row:
        share = deployment.queue.job_share
        single_jobs, fill_jobs = options.scaled(5_000 * share), options.scaled(15_000 * share)
        row = {"create/s": single_jobs / deployment.produce("single", single_jobs)}
        fill_seconds = deployment.fill(fill_jobs)
        if deployment.queue.has_bulk:
            row["bulk create/s"] = fill_jobs / fill_seconds
        with deployment.run_worker(single_jobs + fill_jobs) as worker:
            return {"unpinned drain/s": _wait_for_rate(worker)} | row

    return _run_rounds(options, options.rounds, measure, median_row, score=itemgetter("unpinned drain/s"))


def measure_production(options: Options) -> Table:
    """Like `measure_drain`, with jobs that wait for 5 ms, and a server that is 1 ms away."""
    server_core, worker_core = choose_cores()

    def measure(deployment: Deployment) -> Row:
        jobs = options.scaled(4_000 * deployment.queue.job_share)
        deployment.fill(jobs)
        with (
            run_relay(deployment.server, ROUND_TRIP_SECONDS, server_core) as url,
            deployment.run_worker(jobs, core=worker_core, url=url, job_seconds=JOB_SECONDS) as worker,
        ):
            return {"5 ms jobs/s": _wait_for_rate(worker)}

    return _run_rounds(options, options.rounds, measure, median_row, server_core=server_core)


def _wait_for_rate(worker: RunningWorker) -> float:
    """Return the jobs per second in the second half of a backlog, when the worker has warmed up."""
    samples = worker.wait_for_samples()
    warm = samples[len(samples) // 2 :]
    return (len(warm) - 1) / (warm[-1].started_at - warm[0].started_at)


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

    return _run_rounds(options, options.rounds, measure, summarize, score=lambda row: -row["p50 ms"])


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

    return _run_rounds(options, 1, measure, median_row, keep_finished=True)


def _run_rounds[T, S](
    options: Options,
    rounds: int,
    measure: Callable[[Deployment], T],
    summarize: Callable[[list[T]], S],
    *,
    score: Callable[[S], float] | None = None,
    keep_finished: bool = False,
    server_core: int | None = None,
) -> dict[str, S]:
    """Measure each queue once per round on a new server. Shuffling spreads machine noise evenly.

    With ``score``, each variant of a queue is measured, and the one whose summary scores highest is reported.
    """
    results: dict[tuple[str, Queue], list[T]] = {}
    for name in options.queues:
        variants = QUEUES[name].list_variants() if score else [QUEUES[name]]
        results |= {(name, queue): [] for queue in variants}
    for number in range(1, rounds + 1):
        for name, queue in random.sample(list(results), len(results)):
            print(f"round {number}/{rounds}: {name}", file=sys.stderr)
            with run_server(*on_core(server_core, [options.server])) as server:
                results[name, queue].append(measure(Deployment(queue, server, keep_finished=keep_finished)))
    table: dict[str, S] = {}
    for (name, _), measurements in results.items():
        row = summarize(measurements)
        if name not in table or (score and score(row) > score(table[name])):
            table[name] = row
    return table
