"""The cost of a claim on a long queue, behind a full group, and during a burst of timers."""

from collections.abc import Callable

from benchmarks.cost import JOB, PROFILE, WARM_UP_JOBS, Workload, add_principals, connect, run_callgrind
from benchmarks.harness import Options, Row, Server, Table, run_server
from shampoo_queue.storage.keys import build_key

CLAIMS = 300
CLAIMS_DURING_BURST = 20  # few enough for the burst to outlast them
SHALLOW = 1_000

Fill = Callable[[Server, Workload, int], None]


def measure_depth(options: Options) -> Table:
    """Count the instructions of single claims on each backlog."""
    deep, blocked = max(2 * SHALLOW, options.scaled(1_000_000)), options.scaled(100_000)
    return {
        f"{SHALLOW:,} queued": _measure(options, _fill_queue, SHALLOW, CLAIMS),
        f"{deep:,} queued": _measure(options, _fill_queue, deep, CLAIMS),
        f"{blocked:,} behind a full group": _measure(options, _fill_group, blocked, CLAIMS),
        f"{blocked:,} timers due": _measure(options, _fill_timers, blocked, CLAIMS_DURING_BURST),
    }


def _measure(options: Options, fill: Fill, jobs: int, claims: int) -> Row:
    """Build the backlog at full speed, then claim from a copy of it under Callgrind."""
    with run_server(options.server, "--rdbcompression", "no") as source:
        with connect(source) as queue:
            add_principals(queue)
            fill(source, Workload(queue), jobs)
        source.client.save()
        with run_callgrind(options, source.directory / "dump.rdb") as callgrind, connect(callgrind.server) as queue:
            workload = Workload(queue)
            workload.single_claim(min(claims, WARM_UP_JOBS))
            return callgrind.measure(workload.single_claim, claims)


def _fill_queue(_server: Server, workload: Workload, jobs: int) -> None:
    workload.bulk_create(jobs)


def _fill_group(_server: Server, workload: Workload, jobs: int) -> None:
    """Put the group's jobs ahead of the others, in the same queue, and take its only slot."""
    workload.bulk_create(1 + jobs, group="busy")
    workload.single_claim(1)
    workload.bulk_create(SHALLOW)


def _fill_timers(server: Server, workload: Workload, jobs: int) -> None:
    """Delay jobs of another kind, then backdate their timers, so that none is promoted during the fill."""
    workload.bulk_create(SHALLOW)
    workload.bulk_create(jobs, kind="burst", delay_seconds=3600)
    for key in (build_key(PROFILE, "delayed", JOB["project"], "burst"), build_key(PROFILE, "timers")):
        server.client.zunionstore(key, {key: 0})
    server.client.hset(build_key(PROFILE, "profile"), "next_due", "0")
