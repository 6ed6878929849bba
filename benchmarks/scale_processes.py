"""Let several worker processes work off one profile's backlog, and read what Redis spends on a job."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from benchmarks.contestants import KIND, PRODUCER, PROFILE, PROJECT, WORKER
from benchmarks.scale_gauge import Gauge, sides
from benchmarks.servers import Server
from shampoo_queue import Shampoo

BATCH = 200


@dataclass(frozen=True)
class Case:
    """So many worker processes, each with so many places, and a payload of so many bytes."""

    workers: int
    places: int = 8
    payload: int = 100


CASES = (Case(1), Case(2), Case(4), Case(8), Case(2, places=100), Case(2, payload=10_000))


def measure(server: Server, cases: Sequence[Case], jobs: int, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Give for each case the rate, and what Redis spent on the creation of a job and on its claim and completion.

    ``saturates_at`` is computed: so many jobs a second, created and worked off, fill Redis' one thread.
    """
    rows = []
    for case in cases:
        say(f"{case.workers} worker processes of {case.places} places, {jobs} jobs of {case.payload} bytes")
        rows.append({"jobs": jobs, **vars(case), **_drained(server, case, jobs)})
    return rows


def peopled(server_url: str, profile: str) -> None:
    """Register who creates and who works in a profile."""
    with Shampoo.connect(server_url, profile=profile, operator="bench") as shampoo:
        shampoo.registry.add_principal(PRODUCER, conductor=True, grants=[PROJECT])
        shampoo.registry.add_principal(WORKER, grants=[PROJECT])


def created(server_url: str, jobs: int, payload: int) -> None:
    """Create a backlog by batches."""
    job = {"kind": KIND, "project": PROJECT, "payload": "x" * payload}
    with Shampoo.connect(server_url, profile=PROFILE) as shampoo:
        client = shampoo.client(PRODUCER)
        for first in range(0, jobs, BATCH):
            client.create_many([job] * min(BATCH, jobs - first))


def _drained(server: Server, case: Case, jobs: int) -> dict[str, Any]:
    server.flush()
    peopled(server.url, PROFILE)
    with Gauge(server) as creating:
        created(server.url, jobs, case.payload)
    with sides(server, f"drain {case.places}", case.workers) as workers, Gauge(server) as draining:
        began = time.monotonic()
        for worker in workers:
            worker.ask()
        told = [worker.answer() for worker in workers]
    if (done := sum(one["jobs"] for one in told)) != jobs:
        raise RuntimeError(f"{done} of {jobs} jobs were completed")
    seconds = max(one["ended_at"] for one in told) - began
    create_us, drain_us = creating.cpu_us / jobs, draining.cpu_us / jobs
    return {
        "jobs_a_second": round(jobs / seconds, 1),
        "redis_us_create": round(create_us, 2),
        "redis_us_drain": round(drain_us, 2),
        "redis_busy": round(draining.cpu_us / 1e6 / seconds, 3),
        "saturates_at": round(1e6 / (create_us + drain_us)),
        "client_us": round(sum(one["cpu_us"] for one in told) / jobs, 1),
        "scripts_a_job": round(draining.scripts / jobs, 2),
        "bytes_in": round((creating.bytes_in + draining.bytes_in) / jobs),
        "bytes_out": round((creating.bytes_out + draining.bytes_out) / jobs),
    }
