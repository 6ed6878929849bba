"""The health port of workers and pumps: ``/livez``, ``/readyz`` and ``/metrics``."""

import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from math import inf
from socketserver import ThreadingTCPServer
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from shampoo_queue.client import Client
from shampoo_queue.contract.errors import CallError, ConfigurationError, EngineError
from shampoo_queue.operations.queries.scope import find_grants
from shampoo_queue.util.clock import now
from shampoo_queue.worker.runtime.helper_threads import PeriodicThread
from shampoo_queue.worker.telemetry import Stats

PROBE_SECONDS = 1.0
STALE_SECONDS = 3.0


class HealthServer(ThreadingTCPServer):
    """Reports on the processes whose statistics ``stats`` returns, and on the profiles that ``clients`` maps by name.

    Raises:
        ConfigurationError: It cannot bind.
    """

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, host: str, port: int, clients: Mapping[str, Client], stats: Callable[[], list[Stats]]) -> None:
        if ":" in host:
            self.address_family = socket.AF_INET6
        self.stats = stats
        self._reached_at = dict.fromkeys(clients, -inf)
        self._clients = clients
        try:
            super().__init__((host, port), _RequestHandler)
        except OSError as error:
            raise ConfigurationError(f"cannot listen on health port {port}: {error.strerror}") from None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Serve in the background for the duration of the block."""
        probes = [PeriodicThread("probe", PROBE_SECONDS, partial(self._probe, name)) for name in self._clients]
        for probe in probes:
            probe.start()
        threading.Thread(target=lambda: self.serve_forever(0.1), name="shampoo-health", daemon=True).start()
        try:
            yield
        finally:
            for probe in probes:
                probe.close(0)
            self.shutdown()
            self.server_close()

    def _probe(self, profile: str) -> None:
        """Keep calling the queue, because a worker with long jobs may not notice an outage for minutes."""
        with suppress(CallError, EngineError):
            client = self._clients[profile]
            client.execute(find_grants(client.caller))
            self._reached_at[profile] = now()

    def find_reachable(self) -> dict[str, bool]:
        """Return whether each profile has replied lately."""
        return {profile: now() - at < STALE_SECONDS for profile, at in self._reached_at.items()}

    def collect(self) -> list[Metric]:
        """Return the current metrics."""
        attempts = CounterMetricFamily("shampoo_worker_attempts", "Finished attempts.", labels=["process", "outcome"])
        running = GaugeMetricFamily("shampoo_worker_running_jobs", "Jobs in progress.", labels=["process", "kind"])
        slots = GaugeMetricFamily("shampoo_worker_slots", "Concurrency limit.", labels=["process", "kind"])
        for index, stats in enumerate(self.stats()):
            for outcome in ("completed", "failed", "released", "deferred", "lost"):
                attempts.add_metric([str(index), outcome], getattr(stats, outcome))
            for kind, limit in stats.slots.items():
                running.add_metric([str(index), kind], sum(job.kind == kind for job in stats.running))
                slots.add_metric([str(index), kind], limit)
        up = GaugeMetricFamily("shampoo_worker_profile_up", "Whether the profile can be reached.", labels=["profile"])
        for profile, reachable in self.find_reachable().items():
            up.add_metric([profile], reachable)
        return [attempts, running, slots, up]

    def process_request(self, request: Any, client_address: Any) -> None:
        """Handle a request in a new thread, or in the current thread if no new one can be started.

        A process can run out of threads when a pump's DNS lookups have taken them all.
        """
        try:
            super().process_request(request, client_address)
        except RuntimeError:
            self.process_request_thread(request, client_address)

    def handle_error(self, *_: object) -> None:
        """Print no traceback when a client disconnects early."""


class _RequestHandler(BaseHTTPRequestHandler):
    server: HealthServer
    timeout = 10

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        processes = self.server.stats()
        reachable = any(self.server.find_reachable().values())
        checks = {
            "/livez": all(stats.responsive for stats in processes),
            "/readyz": reachable and any(stats.state == "working" for stats in processes),
        }
        if path == "/metrics":
            self._respond(200, generate_latest(self.server))
        elif path not in checks:
            self._respond(404, b"use /livez, /readyz or /metrics\n")
        elif checks[path]:
            self._respond(200, b"ok\n")
        elif path == "/readyz" and processes and all(stats.state in ("stopping", "stopped") for stats in processes):
            self._respond(503, b"stopping\n")
        else:
            self._respond(503, b"failing\n")

    def _respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", CONTENT_TYPE_LATEST)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Keep probes out of the log."""
