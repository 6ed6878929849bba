"""What is left after pruning holds: verify replays it from the checkpoint, doctor finds every index in place."""

from __future__ import annotations

import pytest

from tests.conftest import REAL
from tests.operations.queries.looks import something_of_everything
from tests.operations.retention.pruning import DAY, Ended, keep, prune_jobs, trim
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)


def differences(queue: Queue) -> list[str]:
    """What verify says of the whole history."""
    found, page = list[str](), None
    while page is None or page.cursor:
        page = queue.shampoo.ops.verify_page(page, payloads=True)
        found += map(str, page.differences)
    return found


def drifts(queue: Queue) -> list[str]:
    """What doctor says of all keys."""
    page = queue.shampoo.ops.doctor_page()
    found = [*page.drifts]
    while page.cursor:
        page = queue.shampoo.ops.doctor_page(page.cursor)
        found += page.drifts
    return [str(drift) for drift in found if drift.key != "test-clock"]


def checked(queue: Queue) -> list[str]:
    return differences(queue) + drifts(queue)


@pytest.mark.parametrize("history", [1, 7, 60])
def test_after_every_pass_of_pruning_verify_and_doctor_find_nothing(queue: Queue, clock: Clock, history: int) -> None:
    something_of_everything(queue, clock)
    ended = Ended(queue)
    ended.end(6)
    keep(queue, keep_history=history)
    trim(queue)
    assert checked(queue) == []
    ended.end(3)
    keep(queue, keep_jobs=4)
    prune_jobs(queue)
    assert checked(queue) == []
    clock.advance(2 * DAY)
    keep(queue, keep_jobs_seconds=DAY, keep_history_seconds=DAY)
    Pruner(queue.shampoo).release_lock("test", prune_jobs(queue), trim(queue))
    ended.create(2)
    ended.end(2, "failed")
    assert checked(queue) == []


def test_a_walk_that_pruning_overtakes_finds_nothing(queue: Queue) -> None:
    ended = Ended(queue)
    ended.end(12)
    page = queue.shampoo.ops.verify_page(events=10)
    keep(queue, keep_jobs=3, keep_history=9)
    prune_jobs(queue)
    trim(queue)
    found = list(map(str, page.differences))
    while page.cursor:
        page = queue.shampoo.ops.verify_page(page, events=10)
        found += map(str, page.differences)
    assert found == []
