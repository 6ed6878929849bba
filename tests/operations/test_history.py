"""Reading the event stream and the events of one entity."""

from typing import Any

import pytest

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.history import Event, job_history, list_events
from shampoo_queue.storage.codec import format_timestamp
from tests.operations.helpers import PROJECT_A, WILDCARD
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    add_principals,
    create_sample_jobs,
)


def all_events(queue: Queue, **options: Any) -> list[Event]:
    events: list[Event] = []
    cursor, more = None, True
    while more:
        page = queue.shampoo.execute(list_events(WILDCARD, cursor=cursor, **options))
        events += page.entries
        cursor, more = page.cursor, bool(page.cursor)
    return events


def test_events_are_paged_in_both_directions(queue: Queue) -> None:
    add_principals(queue)["boss"].create_many([{"kind": "k", "project": "a"}] * 250)
    expected = list(range(1, queue.command("XLEN", queue.key("history")) + 1))
    for size in (37, 1_000):
        assert [event.id for event in queue.shampoo.history(after=1, limit=size)] == expected[1 : size + 1]
        assert [event.id for event in all_events(queue, limit=size)] == expected[::-1]


def test_event_filters(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    events = all_events(queue)
    for prefix in ("job.", "job.claimed", "principal."):
        assert all_events(queue, event=prefix) == [event for event in events if event.event.startswith(prefix)] != []
    assert all_events(queue, project="b") == [event for event in events if event.project == "b"] != []
    assert all_events(queue, actor="boss") == [event for event in events if event.actor == "boss"] != []
    assert all_events(queue, event="none.") == all_events(queue, actor="nobody") == []


def test_only_visible_events_are_listed(queue: Queue) -> None:
    conductor = add_principals(queue)["boss"]
    queue.create(conductor, project="b")
    visible = queue.create(conductor, project="a")
    assert [event.entity_id for event in queue.shampoo.execute(list_events(PROJECT_A)).entries] == visible


def test_job_history_is_paged_newest_first(queue: Queue) -> None:
    clients = add_principals(queue)
    job_id, _ = queue.create(clients["boss"], 2, project="a")
    clients["a"].release(clients["a"].job_claim())
    first = queue.shampoo.execute(job_history(PROJECT_A, job_id, limit=2))
    last = queue.shampoo.execute(job_history(PROJECT_A, job_id, limit=1, cursor=first.cursor))
    assert [event.event for event in first.entries + last.entries] == ["job.released", "job.claimed", "job.created"]
    assert first.cursor != last.cursor == ""


def test_entities_that_share_a_name_are_merged_in_order(queue: Queue) -> None:
    queue.principal("shared")
    for concurrency in range(1, 211):  # More than one script call returns.
        queue.shampoo.ops.limit_kind("shared", concurrency)
        if concurrency % 100 == 0:
            queue.shampoo.registry.grant("shared", f"p{concurrency}")
    assert [event.id for event in queue.shampoo.history("shared", limit=1_000)] == list(range(1, 214))
    assert [event.id for event in queue.shampoo.history("shared", after=100, limit=3)] == [101, 102, 103]


def test_event_before_accepts_durations_and_timestamps(queue: Queue, clock: Clock) -> None:
    conductor, ops = add_principals(queue)["boss"], queue.shampoo.ops
    for _ in range(40):
        clock.advance(1.5)
        queue.create(conductor, project="a")
    events = queue.shampoo.history()
    for duration, milliseconds in (("10s", 10_000), ("1m", 60_000), ("2500ms", 2_500)):
        timestamp = format_timestamp(clock.now - milliseconds)
        expected = max((event.id for event in events if event.at < timestamp), default=0)
        assert ops.event_before(duration) == ops.event_before(timestamp) == str(expected)
    assert ops.event_before("2w") == ops.event_before("0") == "0"
    assert ops.event_before("2999-01-01") == str(events[-1].id)
    for invalid in ("", "yesterday", "5", "-5s", "5y", "1e9s", "9999-99-99"):
        with pytest.raises(InvalidArgument):
            ops.event_before(invalid)
