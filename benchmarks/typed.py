"""The overhead of `App`: typed no-op jobs against raw handlers that ignore the same payload."""

import time
from contextlib import closing

from benchmarks.harness import BenchmarkError, Options, Row, Table, median_row, run_server
from shampoo_queue import App
from shampoo_queue.worker import Job


def raw(_job: Job) -> None:
    pass


async def raw_async(_job: Job) -> None:
    pass


def typed(number: int, text: str) -> None:
    pass


async def typed_async(number: int, text: str) -> None:
    pass


def measure_typed(options: Options) -> Table:
    """Drain equal backlogs in turn, with 8 threads and with 200 tasks."""
    jobs = options.scaled(20_000)
    with run_server(options.server) as server, closing(App(server.url, principal="bench", project="bench")) as app:
        app.queue.registry.add_principal("bench", conductor=True, grants=["bench"])
        app.worker.handles("raw-threads")(raw)
        app.worker.handles("raw-async", concurrency=200)(raw_async)
        app.job(kind="typed-threads")(typed)
        app.job(kind="typed-async", concurrency=200)(typed_async)
        return {
            mode: median_row([_compare(app, mode, jobs) for _ in range(options.rounds)])
            for mode in ("threads", "async")
        }


def _compare(app: App, mode: str, jobs: int) -> Row:
    raw_rate, typed_rate = drain(app, f"raw-{mode}", jobs), drain(app, f"typed-{mode}", jobs)
    return {"ratio": typed_rate / raw_rate}


def drain(app: App, kind: str, jobs: int) -> float:
    """Create a backlog, and return the jobs per second at which a worker completes it."""
    app.client.create_many([{"kind": kind, "project": "bench", "payload": {"number": 1, "text": "x" * 78}}] * jobs)
    started_at = time.perf_counter()
    if app.run(kinds=[kind], burst=True, signals=False).completed != jobs:
        raise BenchmarkError(f"not all {kind} jobs completed")
    return jobs / (time.perf_counter() - started_at)
