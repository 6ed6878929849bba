"""A worker that reaches the queue through `shampoo serve`, against one with direct access."""

import sys
from contextlib import closing

from benchmarks.harness import HOST, Options, Process, Row, Table, find_free_port, is_listening, median_row, run_server
from benchmarks.typed import drain, raw, raw_async
from shampoo_queue import App


def measure_http(options: Options) -> Table:
    """Drain equal backlogs of no-op jobs in turn, at three levels of concurrency."""
    jobs, port = options.scaled(20_000), find_free_port()
    modes = {"8 threads": (raw, 8), "64 threads": (raw, 64), "200 tasks": (raw_async, 200)}
    with (
        run_server(options.server) as server,
        Process([sys.executable, "-m", "shampoo_queue.cli", "serve", "--url", server.url, f"--port={port}"]) as serve,
        closing(App(server.url, principal="bench")) as direct,
    ):
        direct.queue.registry.add_principal("bench", conductor=True, grants=["bench"])
        serve.wait_for(lambda: is_listening(port))
        with closing(App(f"http://{HOST}:{port}", token=direct.queue.registry.issue_token("bench").token)) as http:
            for kind, (handler, concurrency) in modes.items():
                for app in (direct, http):
                    app.worker.handles(kind, concurrency=concurrency)(handler)
            rounds = range(options.rounds)
            return {kind: median_row([_compare(direct, http, kind, jobs) for _ in rounds]) for kind in modes}


def _compare(direct: App, http: App, kind: str, jobs: int) -> Row:
    direct_rate, http_rate = drain(direct, kind, jobs), drain(http, kind, jobs)
    return {"ratio": http_rate / direct_rate}
