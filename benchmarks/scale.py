"""What one profile, several profiles on one server, and a three-node cluster carry under the same load."""

import logging
import multiprocessing
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

from redis.crc import REDIS_CLUSTER_HASH_SLOTS

from benchmarks.cost import JOB, Workload, add_principals, limit_retention
from benchmarks.harness import HOST, BenchmarkError, Options, Row, Server, Table, find_free_port, median_row, run_server
from benchmarks.typed import raw_async
from shampoo_queue import Shampoo
from shampoo_queue.worker import Worker

PROFILES = ("shard-1", "shard-2", "shard-3")  # one in each third of the hash slots
WARM_UP_JOBS = 200
JOIN_SECONDS = 60


def measure_scale(options: Options) -> Table:
    """Create, run and delete jobs from three processes, in each layout."""
    layouts = {
        "1 profile, 1 server": (_run_standalone, [PROFILES[0]] * len(PROFILES)),
        "3 profiles, 1 server": (_run_standalone, list(PROFILES)),
        "3 profiles, 3 cluster nodes": (_run_cluster, list(PROFILES)),
    }
    table, jobs = {}, options.scaled(10_000)
    with ProcessPoolExecutor(
        len(PROFILES), multiprocessing.get_context("spawn"), logging.disable, (logging.WARNING,)
    ) as pool:
        for label, (run_nodes, profiles) in layouts.items():
            print(label, file=sys.stderr)
            with run_nodes(options.server) as (url, nodes):
                for profile in set(profiles):
                    with Shampoo.connect(url, profile=profile) as queue:
                        add_principals(queue)
                        limit_retention(queue, WARM_UP_JOBS)
                measure = partial(_measure, pool, url, nodes, profiles)
                measure(WARM_UP_JOBS)
                table[label] = median_row([measure(jobs) for _ in range(options.rounds)])
    return table


def _measure(pool: Executor, url: str, nodes: Sequence[Server], profiles: Sequence[str], jobs: int) -> Row:
    cpu_before, started_at = [node.read_cpu_us() for node in nodes], time.perf_counter()
    completed = sum(pool.map(partial(_create_and_drain, url, jobs), profiles))
    seconds = time.perf_counter() - started_at
    cpu_us = [node.read_cpu_us() - before for node, before in zip(nodes, cpu_before, strict=True)]
    if completed != jobs * len(profiles) or not all(node.client.dbsize() for node in nodes):
        raise BenchmarkError("not every job completed, or a node had no profile")
    utilization = max(cpu_us) / 1e6 / seconds
    return {
        "measured jobs/s": completed / seconds,
        "busiest node, % CPU": 100 * utilization,
        "extrapolated limit, jobs/s": completed / seconds / utilization,
        **{f"node {number}, µs per job": used * len(nodes) / completed for number, used in enumerate(cpu_us, 1)},
    }


def _create_and_drain(url: str, jobs: int, profile: str) -> int:
    worker = Worker()
    worker.handles(JOB["kind"], concurrency=200)(raw_async)
    with Shampoo.connect(url, profile=profile) as queue:
        Workload(queue).bulk_create(jobs)
        return worker.run(queue, "worker", burst=True).completed


@contextmanager
def _run_standalone(binary: str) -> Iterator[tuple[str, list[Server]]]:
    with run_server(binary) as server:
        yield server.url, [server]


@contextmanager
def _run_cluster(binary: str) -> Iterator[tuple[str, list[Server]]]:
    nodes: list[Server] = []
    with ExitStack() as stack:
        for index in range(len(PROFILES)):
            bus_port = find_free_port()
            node = stack.enter_context(run_server(binary, "--cluster-enabled", "yes", "--cluster-port", str(bus_port)))
            port = node.client.get_connection_kwargs()["port"]
            first, end = (REDIS_CLUSTER_HASH_SLOTS * part // len(PROFILES) for part in (index, index + 1))
            node.client.cluster("ADDSLOTSRANGE", first, end - 1)
            for other in nodes:
                other.client.cluster("MEET", HOST, port, bus_port)
            nodes.append(node)
        deadline = time.monotonic() + JOIN_SECONDS
        while any(node.client.cluster("INFO")["cluster_state"] != "ok" for node in nodes):
            if time.monotonic() > deadline:
                raise BenchmarkError("the cluster did not form")
            time.sleep(0.1)
        yield f"redis+cluster://{HOST}:{port}", nodes
