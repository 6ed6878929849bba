"""Fixtures for the worker tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue.worker import dispatcher, fetcher, leases, results, shutdown, stuck, telemetry
from tests.support.queue import Queue
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, WorkerClock


@pytest.fixture
def harness(queue: Queue) -> Harness:
    return Harness(queue)


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Gate]:
    gate = Gate(str(tmp_path / "gate"))
    yield gate
    gate.open()


@pytest.fixture
def worker_clock(monkeypatch: pytest.MonkeyPatch) -> WorkerClock:
    """Replace the worker's local clock, and make its timers notice a jump promptly."""
    clock = WorkerClock()
    for module in (dispatcher, fetcher, leases, results, shutdown, stuck, telemetry):
        monkeypatch.setattr(module, "now", clock.now)
    monkeypatch.setattr(leases, "MAX_SLEEP_SECONDS", 0.01)
    return clock
