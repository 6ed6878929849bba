"""The progress check: while no fault is active, every worker starts a claimable job within `BOUND_SECONDS`.

It sends each worker probes: jobs of kinds that only this worker handles, in a project that only workers may claim from.
A probe's kind has a free slot however busy the worker is, and no limit or group holds it back.
Its handler answers in a file, because retention may delete a result before it is read.
"""

import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from shampoo_queue import Client
from shampoo_queue.worker import Job, Worker
from tests.soak.workload import PROBE_PROJECT

BOUND_SECONDS = 10.0  # a worker that has missed a wake-up claims within 8 seconds; the rest is for a busy machine
DELAYS_SECONDS = (0.0, 0.3)  # a new job wakes a worker, but no script runs when a delay ends


def add_probe_handlers(worker: Worker, name: str, lease_seconds: int) -> None:
    """Make a worker answer the probes for `name` with the time at which their handler started."""
    thread_kind, async_kind = _list_kinds(name)

    @worker.handles(thread_kind, concurrency=len(DELAYS_SECONDS), lease_seconds=lease_seconds)
    def answer_in_thread(job: Job) -> None:
        _answer(job)

    @worker.handles(async_kind, concurrency=len(DELAYS_SECONDS), lease_seconds=lease_seconds)
    async def answer_on_loop(job: Job) -> None:
        _answer(job)


def _answer(job: Job) -> None:
    # A fault may lose a probe's outcome. It then runs again, after its check has deleted the folder.
    with suppress(FileNotFoundError), Path(job.payload, job.job_id).open("a") as file:
        print(time.monotonic(), file=file)


def _list_kinds(name: str) -> tuple[str, str]:
    return f"probe-{name}-thread", f"probe-{name}-async"


@dataclass(frozen=True)
class _Probe:
    job_id: str
    kind: str
    claimable_at: float  # at the latest, on the monotonic clock that all processes share


@dataclass
class ProgressChecks:
    """The results of all checks so far."""

    runs: int = 0
    probes: int = 0
    longest_wait_seconds: float = 0.0
    problems: list[str] = field(default_factory=list)

    def run(self, client: Client, workers: Iterable[str], bound_seconds: float = BOUND_SECONDS) -> None:
        """Probe the workers with these names, and add a problem for each probe that does not start in time."""
        probes = []
        with tempfile.TemporaryDirectory(prefix="probes-", ignore_cleanup_errors=True) as folder:
            for name in workers:
                for kind in _list_kinds(name):
                    probes += [_send_probe(client, kind, delay_seconds, folder) for delay_seconds in DELAYS_SECONDS]
            for probe in probes:
                self._await_start(probe, Path(folder, probe.job_id), bound_seconds)
        self.probes += len(probes)
        if probes:
            self.runs += 1

    def _await_start(self, probe: _Probe, answer: Path, bound_seconds: float) -> None:
        label = f"job {probe.job_id} of kind {probe.kind}"
        deadline = probe.claimable_at + 2 * bound_seconds  # a probe that starts in time has yet to write its answer
        while not (answer.exists() and answer.read_text()):
            if time.monotonic() > deadline:
                self.problems.append(f"{label} did not start within {bound_seconds:g} seconds")
                return
            time.sleep(0.02)
        started_at = float(answer.read_text().split()[0])
        wait_seconds = started_at - probe.claimable_at
        self.longest_wait_seconds = max(self.longest_wait_seconds, wait_seconds)
        if wait_seconds > bound_seconds:
            self.problems.append(f"{label} started only after {wait_seconds:.1f} seconds")


def _send_probe(client: Client, kind: str, delay_seconds: float, folder: str) -> _Probe:
    job = client.enqueue(kind=kind, project=PROBE_PROJECT, payload=folder, delay_seconds=delay_seconds)
    return _Probe(job.job_id, kind, time.monotonic() + delay_seconds)
