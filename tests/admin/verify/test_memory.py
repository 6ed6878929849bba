"""A walk takes as much memory for a long history as for a short one, and reads it in short runs."""

from __future__ import annotations

import tracemalloc

import pytest

from shampoo_queue.admin import reckoning, verify
from tests.admin.verify.scene import walked
from tests.conftest import REAL
from tests.support.queue import Queue


def _worked(queue: Queue, jobs: int) -> None:
    """Create jobs, then claim all and end some: each job's events stand far from one another."""
    boss, worker = queue.shampoo.client("boss"), queue.shampoo.client("worker", holder="h")
    created = 0
    while created < jobs:
        created += len(boss.create_many({"kind": "k", "project": "p", "payload": "x" * 50} for _ in range(200)))
    while claims := worker.claim_many(200):
        worker.complete_many((claim, None) for claim in claims[::2])


def _peak(queue: Queue) -> tuple[int, int]:
    """Walk, and give the most memory that took, in bytes, and the number of events."""
    tracemalloc.start()
    try:
        found, page = walked(queue)
        assert found == []
        return tracemalloc.get_traced_memory()[1], page.total
    finally:
        tracemalloc.stop()


def _growth(queue: Queue, few: int, more: int) -> float:
    """Give how many bytes each event takes by which a history is longer."""
    queue.principal("boss", "p", conductor=True)
    queue.principal("worker", "*")
    _worked(queue, few)
    walked(queue, 100)  # what is imported or cached once is no growth
    short, begun = _peak(queue)
    _worked(queue, more)
    long, ended = _peak(queue)
    assert ended > 1.9 * begun
    return (long - short) / (ended - begun)


def _small(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """Keep and read so little at a time that a short history fills it."""
    monkeypatch.setattr(reckoning, "_REMEMBERED", size)
    for module in (reckoning, verify):
        monkeypatch.setattr(module, "AT_ONCE", size)


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_a_longer_history_takes_no_more_memory(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    _small(monkeypatch, 20)
    assert _growth(queue, 200, 400) < 40  # the facts of a job take a thousand


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_a_history_of_any_length_takes_the_same_memory(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    _small(monkeypatch, 200)
    assert _growth(queue, 1_200, 2_400) < 20


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_what_fell_out_of_mind_is_read_back(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reckoning, "_REMEMBERED", 1)
    queue.principal("boss", "p", conductor=True)
    queue.principal("worker", "*")
    _worked(queue, 600)
    for n in range(300):
        assert queue.shampoo.registry.grant("boss", f"q{n}")  # a chain that takes several runs to walk back
    queue.create(queue.shampoo.client("boss"), 1, project="p")
    assert queue.shampoo.registry.grant("boss", "last")
    found, page = walked(queue)
    assert found == []
    assert page.entities == 600 + 1 + 2
