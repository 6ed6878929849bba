"""The events of one script are a run under one link: they are trimmed together, and only where they hold."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from shampoo_queue.operations.replay import read_entry
from tests.conftest import REAL
from tests.operations.retention.pruning import Ended, keep, profile, trim
from tests.operations.retention.test_history import feed, numbers, rewrite
from tests.support.queue import Queue
from tests.support.retention import Pruner

real = pytest.mark.parametrize("engine", REAL, indirect=True)
one = pytest.mark.parametrize("engine", ["embedded"], indirect=True)


def batched(queue: Queue) -> list[int]:
    """Make single moves and runs by turns; give where the runs begin, and the single events stand."""
    ended = Ended(queue)
    for size in (7, 1, 12, 3):
        ended.conductor.create_many([{"kind": "k", "project": "p"}] * size)
        ended.worker.complete_many((claim, None) for claim in ended.worker.claim_many(size, kind="k"))
        ended.create()
    ended.conductor.create_many([{"kind": "k", "project": "p"}] * 5)
    return [int(event["number"]) for event in map(read_entry, feed(queue)) if event["link"]]


@real
def test_a_run_is_trimmed_as_a_whole_or_not_at_all(queue: Queue) -> None:
    begins = batched(queue)
    last = numbers(queue)[-1]
    for most in range(last - 1, 5, -3):
        keep(queue, keep_history=most)
        trim(queue)
        stands = numbers(queue)
        assert stands[0] in begins or stands[0] > last
        assert not queue.problems()
        page = queue.shampoo.ops.verify_page()
        assert (page.differences, page.number) == ((), stands[-1])
    keep(queue, keep_history_seconds=0)
    assert trim(queue)


@one
def test_no_more_events_go_than_are_due_and_the_newest_run_stays(queue: Queue) -> None:
    begins = batched(queue)
    last = numbers(queue)[-1]
    for most in (30, 15, 6):
        keep(queue, keep_history=most)
        newest = int(profile(queue)["seq"])
        trim(queue)
        due = newest - most + 1  # the newest that may go, with room for the event that tells of it
        assert numbers(queue)[0] == max(begin for begin in (*begins, *range(last + 1, newest + 1)) if begin <= due + 1)
    queue.shampoo.client("c").create_many([{"kind": "k", "project": "p"}] * 5)
    keep(queue, keep_history=1)
    queue.shampoo.client("c").create_many([{"kind": "k", "project": "p"}] * 5)
    trim(queue)
    assert len(numbers(queue)) == 5
    assert not queue.problems()


@one
def test_many_full_runs_go_in_pages(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    for _ in range(7):
        client.create_many([{"kind": "k", "project": "p"}] * 90)
    keep(queue, keep_history=50)
    newest = int(profile(queue)["seq"])
    assert trim(queue) == newest - 66  # the runs of 25, 25 and 15 that hold the newest 50, and the setting, stay
    assert queue.shampoo.ops.verify_page().found == 0


@one
@pytest.mark.parametrize("changed", [{"actor": "somebody else"}, {"link": "0" * 40}, {"link": None}])
def test_a_run_that_does_not_hold_is_not_trimmed(engine: Any, changed: dict[str, str | None]) -> None:
    queue = Queue(engine)  # not audited: its keys are wrong on purpose
    begins = batched(queue)
    keep(queue, keep_history=2)
    first = next(begin for begin, following in pairwise(begins) if following > begin + 2)
    rewrite(queue, first + 1, **changed)
    before = numbers(queue)
    page = Pruner(queue.shampoo).events_to_trim()
    assert "altered or taken out" in page.broken
    assert not Pruner(queue.shampoo).trim_history(page)
    assert numbers(queue) == before
    queue.close()


@real
def test_the_script_cuts_no_run_in_two(queue: Queue) -> None:
    begins = batched(queue)
    keep(queue, keep_history=2)
    page = Pruner(queue.shampoo).events_to_trim()
    assert page.events
    inside = next(n for n in range(page.after + 1, page.upto) if n + 1 not in begins)
    assert not Pruner(queue.shampoo).trim_history(replace(page, upto=inside))
    assert Pruner(queue.shampoo).trim_history(page)
