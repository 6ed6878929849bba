"""One `shampoo work` serves a profile on each node of a cluster, while one of the nodes fails."""

import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest

from benchmarks.harness import find_free_port, is_listening
from shampoo_queue import Shampoo
from shampoo_queue.util.clock import now
from tests.support.cli import PROGRAM
from tests.support.cluster import owns_slot
from tests.support.servers import Cluster, Server, wait_until

pytestmark = pytest.mark.integration

PROFILES = ("shard-1", "shard-2", "shard-3")
OPTIONS = [f"--profile={name}" for name in PROFILES]
JOBS = 1000
MODULE = """
import os, time
from shampoo_queue import Worker

worker = Worker()

@worker.handles("k", concurrency=8, lease_seconds=5)
def handle(job):
    time.sleep(0.01)
    with open("runs", "a") as file:
        file.write(f"{job.profile} {job.job_id}\\n")
"""


class Fleet:
    """Three profiles with a backlog, each on its own node."""

    def __init__(self, binary: str, folder: Path, cleanup: ExitStack, replicas: int) -> None:
        cluster = Cluster(binary, folder, "--cluster-require-full-coverage", "no", replicas=replicas)
        self.cluster = cleanup.enter_context(cluster)
        self.folder = folder
        self._cleanup = cleanup
        self.queues = [cleanup.enter_context(Shampoo.connect(cluster.url, profile=name)) for name in PROFILES]
        for queue in self.queues:
            queue.registry.ensure_principal("w", conductor=True, grants=["p"])
            queue.client("w").create_many([{"kind": "k", "project": "p"}] * JOBS)
        self.primaries = [self._find_primary(name) for name in PROFILES]
        assert len(set(self.primaries)) == 3
        (folder / "fleet.py").write_text(MODULE)
        (folder / "runs").touch()

    def _find_primary(self, profile: str) -> Server:
        slot = self.cluster.nodes[0].call("CLUSTER", "KEYSLOT", profile)
        return next(node for node in self.cluster.nodes if owns_slot(node, slot))

    def work(self, *options: str) -> subprocess.Popen[bytes]:
        command = [*PROGRAM, "work", "fleet", "--as=w", f"--url={self.cluster.url}", *OPTIONS, *options]
        log = self._cleanup.enter_context((self.folder / "log").open("w"))
        process = self._cleanup.enter_context(subprocess.Popen(command, cwd=self.folder, stderr=log))
        self._cleanup.callback(process.kill)
        return process

    def runs(self, profile: str = "") -> list[str]:
        return [line for line in (self.folder / "runs").read_text().splitlines() if line.startswith(profile)]

    def count_completed(self, index: int) -> int:
        return self.queues[index].ops.status().jobs["completed"]


def test_worker_drains_three_profiles_through_a_failover(binary: str, tmp_path: Path, cleanup: ExitStack) -> None:
    fleet = Fleet(binary, tmp_path, cleanup, replicas=1)
    victim = fleet.primaries[0]
    assert victim.call("WAIT", 1, 0) == 1
    worker = fleet.work()
    wait_until(lambda: len(fleet.runs("shard-1")) >= 50, "the worker is busy")
    victim.kill()
    killed_at = now()
    before = len(fleet.runs("shard-1"))
    assert before < JOBS - 100
    wait_until(lambda: len(fleet.runs("shard-1")) > before + 16, "the replica takes over", 60)
    print(f"shard-1 resumed after {now() - killed_at:.1f} s; {len(fleet.runs())} runs by then")

    wait_until(lambda: all(fleet.count_completed(index) == JOBS for index in range(3)), "all jobs are completed", 120)
    worker.terminate()
    assert worker.wait(60) == 0
    runs = fleet.runs()
    print(f"{len(runs)} runs of {len(set(runs))} jobs, drained {now() - killed_at:.1f} s after the crash")
    assert len(set(runs)) == 3 * JOBS
    assert len(fleet.runs("shard-2")) == len(fleet.runs("shard-3")) == JOBS


def test_node_that_is_down_at_startup_stops_only_its_profile(binary: str, tmp_path: Path, cleanup: ExitStack) -> None:
    fleet = Fleet(binary, tmp_path, cleanup, replicas=0)
    victim = fleet.primaries[0]
    victim.call("SAVE")
    victim.kill()
    port = find_free_port()
    worker = fleet.work("--burst", f"--health-port={port}")
    wait_until(lambda: fleet.count_completed(1) == fleet.count_completed(2) == JOBS, "the others are drained", 120)
    assert is_listening(port)
    with urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        assert b'shampoo_worker_profile_up{profile="shard-1"} 0.0' in response.read()

    command = [*PROGRAM, "status", f"--url={fleet.cluster.url}", *OPTIONS]
    status = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (status.returncode, status.stdout.count('"throughput"')) == (3, 2)
    assert "unavailable: profile shard-1: " in status.stderr

    log = tmp_path / "log"
    wait_until(lambda: "profile shard-1: queue unavailable" in log.read_text(), "the outage is logged", 60)
    victim.start()
    assert worker.wait(120) == 0
    assert fleet.count_completed(0) == JOBS
