"""The processes of the endurance run, and how they are measured."""

import base64
import json
import os
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
from redis.exceptions import RedisError

from shampoo_queue import Shampoo
from tests.endurance import ledger
from tests.endurance.checks import MIB, Reading
from tests.endurance.workload import HEADROOM, PRIMARY, PROBE_PROJECT, PROJECTS, SHARES
from tests.support.deployment import SentinelGroup
from tests.support.long_run.fleet import Fleet, fetch
from tests.support.servers import HOST, Server, free_port

DURABILITY = "replicated:1"
# Three servers that write, rewrite and load an append-only file leave two cores too little time for the fleet.
# A killed server therefore has at most the snapshot of its last full sync, and only replication keeps the jobs.
NO_PERSISTENCE = ("--appendonly", "no")
# The kinds of each worker, besides its probes and the schedules' jobs.
WORKERS = {
    "worker-1": ("direct", "threaded"),
    "worker-2": ("direct", "threaded"),
    "worker-http": ("remote",),
    "worker-idle": (),
}
PRODUCERS = {"producer": ("direct", "threaded", "delivery"), "producer-http": ("remote",)}


class EnduranceFleet(Fleet):
    """A Sentinel group, and the services and producers that use it."""

    def __init__(self, stack: ExitStack, binary: str, directory: Path) -> None:
        super().__init__(stack, directory)
        self.redis = stack.enter_context(SentinelGroup(binary, directory, *NO_PERSISTENCE))
        for prefix, servers in (("redis", self.redis.nodes), ("sentinel", self.redis.sentinels)):
            self.members |= {f"{prefix}-{number}": server for number, server in enumerate(servers, 1)}
        self.queue = Shampoo.connect(self.redis.url, profile="default", durability=DURABILITY, retry_seconds=2)
        stack.enter_context(self.queue)
        self.queue.registry.add_principal("app", conductor=True, grants=[*PROJECTS, PROBE_PROJECT])
        self._metrics_token = self.queue.registry.issue_token("app", scope="metrics").token
        self._serve_port = free_port()
        token = self.queue.registry.issue_token("app").token
        self._http_env = {"SHAMPOO_URL": f"http://{HOST}:{self._serve_port}", "SHAMPOO_TOKEN": token}

    def start_services(self) -> None:
        """Start everything but the producers."""
        self.start_receiver("tests.endurance.receiver")
        serve = ["shampoo_queue.cli", "serve", "--log-level", "warning", "--port", str(self._serve_port)]
        self.start_program("serve", serve, self._serve_port)
        secrets = self.directory / "secrets.json"
        secrets.touch(0o600)
        secrets.write_text(json.dumps({"*": base64.b64encode(os.urandom(32)).decode()}))
        pump = ["pump", "--secrets", str(secrets), "--allow-network", f"{HOST}/32", "--retry-schedule", "2s,5s,10s,30s"]
        self._start_worker("pump", pump)
        for name, kinds in WORKERS.items():
            options = [f"--kind={kind}" for kind in (*kinds, "tick", f"probe-{name}")]
            self._start_worker(name, ["work", "tests.endurance.jobs:app", *options])

    def start_producers(self, started_at: float, seconds: float, rate: float) -> None:
        """Offer a little more than `rate` jobs a second in total."""
        for name, streams in PRODUCERS.items():
            rates = [f"{stream}={SHARES[stream] * rate * HEADROOM}" for stream in streams]
            self.start_program(
                name, ["tests.endurance.producer", str(started_at), str(seconds), self.receiver_url, *rates]
            )

    def find_name(self, target: str) -> str:
        """Return the name of the process that a planned kill is aimed at."""
        if target != PRIMARY:
            return target
        return next(name for name, member in self.members.items() if member is self.redis.primary)

    def scrape(self) -> str:
        """Return the metrics. Raises `OSError`."""
        return fetch(f"http://{HOST}:{self._serve_port}/metrics", {"Authorization": f"Bearer {self._metrics_token}"})

    def measure(self) -> dict[str, Reading]:
        """Return a reading of each process that answers, and one of the primary's data, which outlives them all."""
        sockets = Counter(connection.pid for connection in psutil.net_connections("tcp"))
        readings = {"harness": _measure_process(os.getpid(), sockets)}
        for name, member in self.members.items():
            with suppress(psutil.Error, RedisError, RuntimeError):  # it is being restarted
                reading = _measure_process(member.pid, sockets)
                if isinstance(member, Server) and member in self.redis.nodes:
                    info = member.call("INFO", timeout=2)
                    buffers = info["mem_total_replication_buffers"]
                    data = {"data_mib": round((info["used_memory"] - buffers - info["mem_clients_normal"]) / MIB, 2)}
                    reading["role"] = "loading" if info["loading"] else info["role"]
                    reading["levels"] |= data
                    # The replication backlog has a fixed limit, but fills again after every restart.
                    resident = info["used_memory_rss"] - buffers
                    reading["levels"]["memory_mib"] = round(resident / MIB, 2)
                    reading["cpu_seconds"] += info["used_cpu_user_children"] + info["used_cpu_sys_children"]
                    if member is self.redis.primary and reading["role"] == "master":
                        levels = data | {"keys": info["db0"]["keys"], "connections": info["connected_clients"]}
                        readings[PRIMARY] = Reading(pid=0, role="", cpu_seconds=0, levels=levels)
                readings[name] = reading
        return readings

    def _start_worker(self, name: str, arguments: list[str]) -> None:
        port = free_port()
        self.start_program(
            name, ["shampoo_queue.cli", *arguments, "--log-level", "warning", f"--health-port={port}"], port
        )

    def build_environment(self, name: str) -> dict[str, str]:
        environment = super().build_environment(name) | {ledger.DIRECTORY_VARIABLE: str(self.directory)}
        if name.endswith("-http"):
            return environment | self._http_env
        return environment | {
            "SHAMPOO_URL": self.redis.url,
            "SHAMPOO_PRINCIPAL": "app",
            "SHAMPOO_DURABILITY": DURABILITY,
        }


def _measure_process(pid: int, sockets: Counter[int]) -> Reading:
    """Return what the operating system knows about a process."""
    process = psutil.Process(pid)
    memory = process.memory_info()
    levels = {
        # `shared` is mostly mapped program files. The kernel may drop their pages, which would hide a leak.
        "memory_mib": round((memory.rss - memory.shared) / MIB, 2),
        "connections": sockets[pid],
        "files": process.num_fds(),
        "threads": process.num_threads(),
    }
    cpu = process.cpu_times()
    return Reading(pid=pid, role="", cpu_seconds=round(cpu.user + cpu.system, 2), levels=levels)
