"""The progress check, against a real worker."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from shampoo_queue import Client, Shampoo
from shampoo_queue.worker import Worker
from shampoo_queue.worker.state.machine import WorkerStateMachine
from tests.soak.progress import BOUND_SECONDS, ProgressChecks, add_probe_handlers
from tests.soak.workload import PROBE_PROJECT, register_principals

pytestmark = pytest.mark.costly


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    """A conductor, beside a running worker that answers the probes for ``tested``."""
    worker = Worker()
    add_probe_handlers(worker, "tested", lease_seconds=20)
    with Shampoo.connect(f"embedded://{tmp_path}", profile="progress") as queue, ThreadPoolExecutor(1) as pool:
        register_principals(queue)
        running = pool.submit(worker.run, queue, "w3")
        yield queue.client("c1")
        worker.stop()
        running.result()


def test_planted_stall_is_caught(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    checks = ProgressChecks()
    checks.run(client, ["tested"])
    assert (checks.runs, checks.probes, checks.problems) == (1, 4, [])

    monkeypatch.setattr(
        WorkerStateMachine, "_is_claim_due", lambda *_: False
    )  # it stays up and idle, but claims no more
    checks.run(client, ["tested"], bound_seconds=0.2)

    assert any("probe-tested-thread did not start within 0.2 seconds" in problem for problem in checks.problems)
    assert any("probe-tested-async did not start within 0.2 seconds" in problem for problem in checks.problems)


def test_late_start_is_caught(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def read_clock() -> float:
        """Only the handlers, which run on other threads, see the later time."""
        return 0.0 if threading.current_thread() is threading.main_thread() else BOUND_SECONDS + 1

    monkeypatch.setattr("tests.soak.progress.time", SimpleNamespace(monotonic=read_clock, sleep=time.sleep))
    checks = ProgressChecks()

    checks.run(client, ["tested"])

    assert ["started only after" in problem for problem in checks.problems] == [True] * 4
    assert checks.longest_wait_seconds == 11


def test_probe_that_runs_again_after_its_check_completes(client: Client, tmp_path: Path) -> None:
    for kind in ("probe-tested-thread", "probe-tested-async"):
        job = client.enqueue(kind=kind, project=PROBE_PROJECT, payload=str(tmp_path / "deleted"), max_attempts=1)
        assert client.wait(job.job_id, timeout=30).status == "completed"
