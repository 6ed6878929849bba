"""Fixtures for the worker tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.worker import telemetry
from shampoo_queue.worker.handles import worker as lease_handle
from shampoo_queue.worker.pools import processes
from shampoo_queue.worker.runtime import dispatcher, profile_run, queue_calls, reporter
from shampoo_queue.worker.state import machine
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, WorkerClock


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run every test again with a worker that has only a token, unless it is about the Redis connection."""
    if "harness" in metafunc.fixturenames and not metafunc.definition.get_closest_marker("direct_only"):
        metafunc.parametrize("harness", ["direct", pytest.param("http", marks=pytest.mark.slow)], indirect=True)


@pytest.fixture(autouse=True)
def _fork_handler_processes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Spawn for real only where a test asks for it, and in the longer tiers."""
    if not any(map(request.node.get_closest_marker, ("real_spawn", "integration", "slow"))):
        monkeypatch.setattr(processes, "_spawn", request.getfixturevalue("forkserver"))


@pytest.fixture
def harness(request: pytest.FixtureRequest, queue: Queue) -> Iterator[Harness]:
    harness = Harness(queue)
    if getattr(request, "param", "direct") == "direct":
        yield harness
        return
    token = queue.shampoo.registry.issue_token("w").token
    with RunningServer(queue.engine.url) as server, Shampoo.connect(server.url, token=token) as harness.shampoo:
        harness.env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": token}
        yield harness


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Gate]:
    gate = Gate(str(tmp_path / "gate"))
    yield gate
    gate.open()


@pytest.fixture
def worker_clock(monkeypatch: pytest.MonkeyPatch) -> WorkerClock:
    """Replace the worker's local clock, and make its timers notice a jump promptly."""
    clock = WorkerClock()
    for module in (queue_calls, dispatcher, lease_handle, profile_run, reporter, telemetry):
        monkeypatch.setattr(module, "now", clock.now)
    monkeypatch.setattr(machine, "TICK_SECONDS", 0.01)
    return clock
