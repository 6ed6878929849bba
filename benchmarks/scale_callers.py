"""Read what Redis spends on a fleet between jobs: looks of idle callers, wake-ups, renewals, connections."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import redis

from benchmarks.cluster import wait_until
from benchmarks.contestants import KIND, PRODUCER, PROFILE, PROJECT, WORKER
from benchmarks.environments import Environments
from benchmarks.scale_gauge import Gauge, sides
from benchmarks.scale_processes import created, peopled
from benchmarks.scale_side import HOLD_LEASE, PLACES
from benchmarks.servers import Server
from benchmarks.waiters import Herd
from shampoo_queue import Shampoo

FORMS = ("async", "thread", "process")
RENEWED = 500  # leases
HERD = 20  # callers of whom one is woken for each job
GAP = 0.005  # seconds between jobs that wake somebody


def measure(
    server: Server, callers: int, seconds: float, jobs: int, say: Callable[[str], None]
) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Give the costs of one look, renewal and wake-up in microseconds; and the connections of a worker by its form."""
    say(f"{callers} idle callers for {seconds:.0f} seconds")
    found = _looks(server, callers, seconds)
    say("renewals")
    found |= _renewals(server, jobs)
    say("wake-ups")
    found |= _wakes(server, jobs)
    say("connections of a worker")
    return found, [_connections(server, form) for form in FORMS]


def _looks(server: Server, callers: int, seconds: float) -> dict[str, Any]:
    server.flush()
    with Gauge(server) as alone:
        time.sleep(seconds / 4)
    with server.client() as client, Herd(server, callers, Environments()):
        _all_wait(client, callers)
        with Gauge(server) as waiting:
            time.sleep(seconds)
        facts = client.info("clients")
        held = client.info("memory")["mem_clients_normal"]
    spent = waiting.cpu_us - alone.busy * waiting.seconds * 1e6
    return {
        "callers": callers,
        "seconds": seconds,
        "looks_a_caller_second": round(waiting.scripts / callers / waiting.seconds, 4),
        "look_us": round(spent / waiting.scripts, 1),
        "alone_busy": round(alone.busy, 4),
        "caller_connections": round(facts["connected_clients"] / callers, 2),
        "bytes_a_connection": round(held / facts["connected_clients"]),
    }


def _all_wait(client: redis.Redis, callers: int) -> None:
    """Wait until nearly all callers wait: a few always look just then."""
    wait_until(lambda: client.info("clients")["blocked_clients"] >= 0.95 * callers, "every caller waits")


def _renewals(server: Server, jobs: int) -> dict[str, Any]:
    """Renew leases one by one, as a worker with one job does, and by batches, as one with many does."""
    server.flush()
    peopled(server.url, PROFILE)
    created(server.url, RENEWED, 100)
    with Shampoo.connect(server.url, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        claims = client.claim_many(RENEWED, kind=KIND, lease_seconds=600)
        client.renew(claims[0])
        with Gauge(server) as one_by_one:
            for n in range(jobs):
                client.renew(claims[n % RENEWED])
        rounds = max(1, jobs // 100)
        with Gauge(server) as batches:
            for n in range(rounds):
                client.renew_many(claims[n * 100 % RENEWED :][:100])
    return {
        "renewal_us": round(one_by_one.cpu_us / jobs, 1),
        "renewal_in_batch_us": round(batches.cpu_us / (rounds * 100), 1),
    }


def _wakes(server: Server, jobs: int) -> dict[str, Any]:
    """Make jobs one by one, first with nobody waiting, then each waking an idle caller; the difference is a wake-up."""
    job: dict[str, Any] = {"kind": KIND, "project": PROJECT}
    server.flush()
    peopled(server.url, PROFILE)
    with Shampoo.connect(server.url, profile=PROFILE) as shampoo:
        producer, worker = shampoo.client(PRODUCER), shampoo.client(WORKER)
        producer.job_create(**job)
        worker.complete(worker.claim_wait(KIND))
        with Gauge(server) as unattended:
            for _ in range(jobs):
                producer.job_create(**job)
                worker.complete(worker.job_claim(kind=KIND, lease_seconds=60))
    with Herd(server, HERD, Environments()) as herd, Shampoo.connect(server.url, profile=PROFILE) as shampoo:
        producer = shampoo.client(PRODUCER)
        with server.client() as client:
            _all_wait(client, HERD)
        before = herd.told()
        with Gauge(server) as attended:
            for _ in range(jobs):
                producer.job_create(**job)
                time.sleep(GAP)
            wait_until(lambda: herd.told()["won"] - before["won"] == jobs, "every job is won")
        woken = herd.told()["woken"] - before["woken"]
    single, waking = unattended.cpu_us / jobs, attended.cpu_us / jobs
    return {
        "single_job_us": round(single, 1),
        "waking_job_us": round(waking, 1),
        "wake_us": round(waking - single, 1),
        "woken_a_job": round(woken / jobs, 2),
    }


def _connections(server: Server, form: str) -> dict[str, Any]:
    """Count the connections of one worker process: idle, and at most while half its places are taken and renewed."""
    server.flush()
    peopled(server.url, PROFILE)
    with server.client() as client, sides(server, f"hold {form}", 1):

        def count() -> int:
            return len(client.client_list()) - 1

        _all_wait(client, 1)
        idle = count()
        for _ in range(PLACES // 2):
            created(server.url, 1, 100)
        until, most = time.monotonic() + HOLD_LEASE / 2, 0
        while time.monotonic() < until:
            time.sleep(0.05)  # before the first look, too: the connections of the creation are to be gone
            most = max(most, count())
    return {"form": form, "places": PLACES, "idle": idle, "busy": most}
