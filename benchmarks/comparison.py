"""Throughput, latency and memory, measured the same way for every queue."""

from __future__ import annotations

import random
import statistics
import sys
import time
from collections.abc import Callable
from typing import TypeVar

from benchmarks.harness import Options, Row, Table, median_row, run_server
from benchmarks.queues import QUEUES, Deployment

T = TypeVar("T")
WARM_UP_JOBS = 5
ACKNOWLEDGE_SECONDS = 1.0


def measure_peers(options: Options) -> Table:
    """Measure throughput and latency."""
    throughput, latency = measure_throughput(options), measure_latency(options)
    return {name: throughput[name] | latency[name] for name in options.queues}


def measure_throughput(options: Options) -> Table:
    """Measure the rates of creating jobs and of draining a backlog with one worker process."""

    def measure(deployment: Deployment) -> Row:
        server, share = deployment.server, deployment.queue.job_share
        single_jobs, fill_jobs = options.scaled(5_000 * share), options.scaled(15_000 * share)
        total = single_jobs + fill_jobs
        row = {"create/s": single_jobs / deployment.produce("single", single_jobs)}
        fill_seconds = deployment.fill(fill_jobs)
        if deployment.queue.has_bulk:
            row["bulk create/s"] = fill_jobs / fill_seconds
        cpu_before = server.read_cpu_us()
        with deployment.run_worker(total) as worker:
            warm = worker.wait_for_samples()[total // 2 :]
            row["drain/s"] = (len(warm) - 1) / (warm[-1].started_at - warm[0].started_at)
            row["server µs per drained job"] = (server.read_cpu_us() - cpu_before) / total
        return row

    return {name: median_row(rows) for name, rows in _run_rounds(options, options.rounds, measure).items()}


def measure_latency(options: Options) -> Table:
    """Measure the time from the create call to the start of the handler, on an idle queue."""
    jobs = options.scaled(60)

    def measure(deployment: Deployment) -> list[float]:
        deployment.produce("single", 1)
        with deployment.run_worker(1 + WARM_UP_JOBS + jobs) as worker:
            worker.wait_for_first_job()
            deployment.produce("spaced", WARM_UP_JOBS + jobs)
            return [(sample.started_at - sample.created_at) * 1000 for sample in worker.wait_for_samples()[-jobs:]]

    table = {}
    for name, rounds in _run_rounds(options, options.rounds, measure).items():
        percentiles = statistics.quantiles((ms for samples in rounds for ms in samples), n=100, method="inclusive")
        table[name] = {f"p{rank} ms": percentiles[rank - 1] for rank in (50, 95)}
    return table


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

    return {name: row for name, (row,) in _run_rounds(options, 1, measure, keep_finished=True).items()}


def _run_rounds(
    options: Options, rounds: int, measure: Callable[[Deployment], T], *, keep_finished: bool = False
) -> dict[str, list[T]]:
    """Measure each queue once per round on a new server. Shuffling spreads machine noise evenly."""
    results: dict[str, list[T]] = {name: [] for name in options.queues}
    for number in range(1, rounds + 1):
        for name in random.sample(list(results), len(results)):
            print(f"round {number}/{rounds}: {name}", file=sys.stderr)
            with run_server(options.server) as server:
                results[name].append(measure(Deployment(QUEUES[name], server, keep_finished=keep_finished)))
    return results
