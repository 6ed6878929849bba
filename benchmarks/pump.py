"""The throughput of `shampoo pump`, compared with a bare aiohttp loop and with what its per-host limit allows."""

import asyncio
import base64
import json
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.request import ProxyHandler, build_opener

import aiohttp

from benchmarks import endpoints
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
from shampoo_queue.cli.shared_options import raise_open_file_limit
from shampoo_queue.operations.reports.rates import read_totals

PER_HOST = 64
BODY = "." * 100
LOOKUP_SECONDS = 0.05
ROUND_TRIP_SECONDS = 0.05
DOMAIN = "receivers.test"
CREATE_CERTIFICATE = (
    "openssl req -x509 -nodes -subj /CN=benchmark -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    f" -addext subjectAltName=DNS:*.{DOMAIN}"
)


@dataclass(frozen=True)
class Case:
    """The workload of one row."""

    jobs: int
    delay_seconds: float = 0.0  # how long the receiver takes
    job_options: dict[str, Any] = field(default_factory=dict)
    looks_up_secret: bool = False


def measure_pump(options: Options) -> Table:
    """Deliver a backlog to a receiver that responds at once, to one that takes 100 ms, and to 1,000 distant ones.

    Jobs that are created with a group are claimed once, and the others twice.
    """
    own_group = {"group": "endpoint", "group_limit": PER_HOST}
    cases = {
        "immediate receiver": Case(20_000),
        "immediate, own group": Case(20_000, job_options=own_group),
        "immediate, own group, secret from SQLite": Case(20_000, job_options=own_group, looks_up_secret=True),
        "100 ms receiver": Case(6_400, delay_seconds=0.1),
    }
    table = {name: _summarize([_measure(options, case) for _ in range(options.rounds)]) for name, case in cases.items()}
    table["1,000 HTTPS names"] = _summarize([_measure_broadcast(options) for _ in range(options.rounds)])
    return table


def _summarize(rounds: list[Row]) -> Row:
    """Take medians, except of the lost attempts: a median would hide a bad round."""
    return median_row(rounds) | {"lost attempts": max(row["lost attempts"] for row in rounds)}


def _measure(options: Options, case: Case) -> Row:
    jobs = options.scaled(case.jobs)
    with _serve("benchmarks.receiver", case.delay_seconds) as port:
        uri = f"http://{HOST}:{port}/"
        row = _run_pump(options, ["shampoo_queue.cli", "pump", "--per-host", str(PER_HOST)], [uri] * jobs, case)
        _require_deliveries(uri, jobs)
        if case.delay_seconds:
            return row | {"share of limit": row["pump/s"] * case.delay_seconds / PER_HOST}
        row |= asyncio.run(_run_bare_loop(uri, jobs))
        _require_deliveries(uri, jobs)
        return row | {"share of bare": row["pump/s"] / row["bare/s"]}


def _measure_broadcast(options: Options) -> Row:
    """Send three deliveries to each of 1,000 names over TLS, with default settings and a network's delays."""
    raise_open_file_limit()  # the relay needs two sockets per connection
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        pem_file = str(folder / "receiver.pem")
        status_file = folder / "status"
        run_command(*CREATE_CERTIFICATE.split(), "-keyout", pem_file, "-out", pem_file)
        receiver_port = stack.enter_context(_serve("benchmarks.receiver", 0.0, pem_file))
        port = stack.enter_context(_serve("benchmarks.relay", receiver_port, ROUND_TRIP_SECONDS))
        uris = [f"https://h{number}.{DOMAIN}:{port}/" for number in range(options.scaled(1_000))] * 3
        command = ["benchmarks.slow_dns", str(LOOKUP_SECONDS), str(status_file), "pump", "--ca-file", pem_file]
        row = _run_pump(options, command, uris, Case(len(uris)))
        (peak_kib,) = re.findall(r"VmHWM:\s+(\d+)", status_file.read_text())
        return row | {"peak MiB": int(peak_kib) / 1024}


@contextmanager
def _serve(module: str, *arguments: object) -> Iterator[int]:
    """Run a module whose first argument is a port, and yield that port."""
    port = find_free_port()
    with Process([sys.executable, "-m", module, str(port), *map(str, arguments)]) as process:
        process.wait_for(lambda: is_listening(port))
        yield port


def _run_pump(options: Options, command: list[str], uris: list[str], case: Case) -> Row:
    """Time signed deliveries, from the first claim to the last completion. CPU time includes startup."""
    with run_server(options.server) as server, connect(server) as queue:
        add_principals(queue)
        workload = Workload(queue)
        for uri, repeats in groupby(uris):
            payload = json.dumps({"uri": uri, "body": BODY})
            workload.bulk_create(len(list(repeats)), kind="delivery", payload=payload, **case.job_options)
        last_job = queue.ops.jobs(limit=1).entries[0]
        secret = base64.b64encode(os.urandom(32)).decode()
        path = server.directory / "secrets"
        if case.looks_up_secret:
            endpoints.create_table(path, last_job.project, str(last_job.group), secret)
            signing = ("--secrets-from", "benchmarks.endpoints:find_secret")
        else:
            path.write_text(json.dumps({"*": secret}))
            signing = ("--secrets", str(path))
        server_before, pump_before = server.read_cpu_us(), _read_children_cpu_us()
        run_command(
            *(sys.executable, "-m", *command, "--url", server.url, "--profile", PROFILE, "--burst"),
            *("--as", "worker", "--allow-network", f"{HOST}/32", *signing),
        )
        started_at = datetime.fromisoformat(queue.history(after=last_job.last_event, limit=1)[0]["at"])
        ended_at = queue.ops.jobs(limit=1).entries[0].changed_at
        outcomes = Counter(queue.execute(read_totals(queue.operator))["delivery"])
        return {
            "pump/s": outcomes["completed"] / (ended_at - started_at).total_seconds(),
            "pump µs": (_read_children_cpu_us() - pump_before) / len(uris),
            "server µs": (server.read_cpu_us() - server_before) / len(uris),
            "lost attempts": outcomes["released"] + outcomes["failed"] + outcomes["expired"],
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
