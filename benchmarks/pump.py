"""The throughput of `shampoo pump`, compared with a bare aiohttp loop and with what its per-host limit allows."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import sys
import time
from datetime import datetime
from typing import Any
from urllib.request import ProxyHandler, build_opener

import aiohttp

from benchmarks.cost import PROFILE, Workload, add_principals, connect
from benchmarks.harness import (
    HOST,
    BenchmarkError,
    Options,
    Process,
    Row,
    Table,
    find_free_port,
    is_listening,
    median_row,
    run_command,
    run_server,
)

PER_HOST = 64
BODY = "." * 100


def measure_pump(options: Options) -> Table:
    """Deliver a backlog to a receiver that responds at once, and to one that takes 100 ms.

    Jobs that are created with a group are claimed once, and the others twice.
    """
    cases: dict[str, tuple[int, float, dict[str, Any]]] = {
        "immediate receiver": (20_000, 0.0, {}),
        "immediate, own group": (20_000, 0.0, {"group": "endpoint", "group_limit": PER_HOST}),
        "100 ms receiver": (6_400, 0.1, {}),
    }
    return {
        name: median_row([_measure(options, options.scaled(jobs), delay, job_options) for _ in range(options.rounds)])
        for name, (jobs, delay, job_options) in cases.items()
    }


def _measure(options: Options, jobs: int, delay_seconds: float, job_options: dict[str, Any]) -> Row:
    port = find_free_port()
    uri = f"http://{HOST}:{port}/"
    with Process([sys.executable, "-m", "benchmarks.receiver", str(port), str(delay_seconds)]) as receiver:
        receiver.wait_for(lambda: is_listening(port))
        row = _run_pump(options, uri, jobs, job_options)
        _require_deliveries(uri, jobs)
        if delay_seconds:
            return row | {"share of limit": row["pump/s"] * delay_seconds / PER_HOST}
        row |= asyncio.run(_run_bare_loop(uri, jobs))
        _require_deliveries(uri, jobs)
        return row | {"share of bare": row["pump/s"] / row["bare/s"]}


def _run_pump(options: Options, uri: str, jobs: int, job_options: dict[str, Any]) -> Row:
    """Time signed deliveries, from the first claim to the last completion. CPU time includes startup."""
    with run_server(options.server) as server, connect(server) as queue:
        add_principals(queue)
        payload = json.dumps({"uri": uri, "body": BODY})
        Workload(queue).bulk_create(jobs, kind="delivery", payload=payload, **job_options)
        last_created = queue.ops.jobs(limit=1).entries[0].last_event
        secrets = server.directory / "secrets.json"
        secrets.write_text(json.dumps({"*": base64.b64encode(os.urandom(32)).decode()}))
        server_before, pump_before = server.read_cpu_us(), _read_children_cpu_us()
        run_command(
            *(sys.executable, "-m", "shampoo_queue.cli", "--url", server.url, "--profile", PROFILE, "pump", "--burst"),
            *("--as", "worker", "--allow-network", f"{HOST}/32", "--per-host", str(PER_HOST)),
            *("--secrets", str(secrets)),
        )
        started_at = datetime.fromisoformat(queue.history(after=last_created, limit=1)[0]["at"])
        ended_at = queue.ops.jobs(limit=1).entries[0].changed_at
        return {
            "pump/s": jobs / (ended_at - started_at).total_seconds(),
            "pump µs": (_read_children_cpu_us() - pump_before) / jobs,
            "server µs": (server.read_cpu_us() - server_before) / jobs,
        }


async def _run_bare_loop(uri: str, requests: int) -> Row:
    remaining = iter(range(requests))

    async def send_all(session: aiohttp.ClientSession) -> None:
        for number in remaining:
            async with session.post(uri, data=BODY.encode(), headers={"Webhook-Id": str(number)}) as response:
                await response.read()

    started_at, cpu_before = time.monotonic(), time.process_time()
    async with aiohttp.ClientSession() as session:
        await asyncio.gather(*(send_all(session) for _ in range(PER_HOST)))
    return {
        "bare/s": requests / (time.monotonic() - started_at),
        "bare µs": (time.process_time() - cpu_before) * 1e6 / requests,
    }


def _require_deliveries(uri: str, expected: int) -> None:
    with build_opener(ProxyHandler({})).open(uri) as response:
        if (received := json.load(response)) != expected:
            raise BenchmarkError(f"the receiver got {received} deliveries, expected {expected}")


def _read_children_cpu_us() -> float:
    times = os.times()
    return (times.children_user + times.children_system) * 1e6
