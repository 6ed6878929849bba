"""Reading the event stream and the events of one entity."""

from typing import Any

import pytest

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.jobs.creation import create
from shampoo_queue.operations.queries.history import Event, events_after, job_history, lane_history, list_events
from shampoo_queue.operations.queries.scope import Scope
from shampoo_queue.storage.codec import format_timestamp
from tests.operations.helpers import PROJECT_A, WILDCARD, after_each_step
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.support.sample_jobs import (
    add_principals,
    create_sample_jobs,
)


def all_events(queue: Queue, scope: Scope = WILDCARD, **options: Any) -> list[Event]:
    events: list[Event] = []
    cursor, more = None, True
    while more:
        page = queue.shampoo.execute(list_events(scope, cursor=cursor, **options))
        events += page.entries
        cursor, more = page.cursor, bool(page.cursor)
    return events


def test_events_are_paged_in_both_directions(queue: Queue) -> None:
    add_principals(queue)["boss"].create_many([{"kind": "k", "project": "a"}] * 250)
    expected = list(range(1, queue.command("XLEN", queue.key("history")) + 1))
    for size in (37, 1_000):
        assert [event.id for event in queue.shampoo.history(after=1, limit=size)] == expected[1 : size + 1]
        assert [event.id for event in all_events(queue, limit=size)] == expected[::-1]


@pytest.mark.costly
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


def trim_with_jobs(queue: Queue, clock: Clock) -> None:
    """Add enough job events to push every earlier event out of the history."""
    clock.advance(60)
    queue.shampoo.ops.change_setting("keep_history", 150)
    queue.create(queue.shampoo.client("c"), 600, project="p")


@pytest.mark.costly
def test_feed_is_the_journal_and_then_the_history(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "p", conductor=True)
    queue.create(conductor, 3, project="p")  # events 3 to 5
    for number in range(120):  # more than a page of the journal
        queue.shampoo.registry.add_task(f"t{number}")
    trim_with_jobs(queue, clock)
    queue.shampoo.registry.add_task("in both streams")
    oldest = 728 - queue.command("XLEN", queue.key("history"))
    expected = [1, 2, *range(6, 127), *range(oldest, 728)]
    assert oldest > 127
    for size in (1, 41, 1_000):
        events: list[Event] = []
        while page := queue.shampoo.history(after=events[-1].id if events else None, limit=size):
            events += page
        assert [event.id for event in events] == expected
        assert {event.id: event.missed for event in events if event.missed} == {6: 3, oldest: oldest - 127}
        assert [event.id for event in all_events(queue, queue.shampoo.operator, limit=size)] == expected[::-1]
    assert queue.shampoo.history(after=oldest - 2, limit=1)[0].missed == 1
    assert queue.shampoo.history(after=oldest - 1, limit=1)[0].missed is None


@pytest.mark.costly
def test_only_jobs_lose_their_events_to_job_traffic(queue: Queue, clock: Clock) -> None:
    conductor, registry = queue.principal("c", "p", conductor=True), queue.shampoo.registry
    quorum_id = registry.quorum_open("p", ["c"])
    lane_id = conductor.lane_create(quorum_id=quorum_id).lane_id
    conductor.add_schedule("nightly", "0 0 * * *", project="p")
    entities = ["c", quorum_id, lane_id, registry.issue_token("c").token_id]
    (job_id,) = queue.create(conductor, project="p")
    before = [queue.shampoo.history(entity) for entity in entities]
    trim_with_jobs(queue, clock)
    assert all(before)
    assert [queue.shampoo.history(entity) for entity in entities] == before
    assert queue.events(queue.profile) == ["profile.scheduled", "profile.set"]
    (created,) = queue.shampoo.execute(lane_history(conductor.caller, lane_id)).entries
    assert created.event == "lane.created"
    assert queue.shampoo.execute(job_history(conductor.caller, job_id)).entries == ()
    queue.shampoo.client("c").job_claim()
    assert queue.events(job_id) == ["job.claimed"]


@pytest.mark.costly
def test_event_before_searches_the_journal(queue: Queue, clock: Clock) -> None:
    queue.principal("c", "p", conductor=True)
    clock.advance(60)
    queue.shampoo.registry.add_task("third")
    trim_with_jobs(queue, clock)
    assert [queue.shampoo.ops.event_before(since) for since in ("150s", "90s", "30s")] == ["0", "2", "3"]


def change_limit(queue: Queue, kind: str, times: int) -> None:
    for number in range(times):
        queue.shampoo.ops.limit_kind(kind, 1 + number % 2)


def count_calls(queue: Queue, entity_id: str, after: int | None, limit: int) -> tuple[int, list[int]]:
    """Return how many script calls a page of an entity's history takes, and its event IDs."""
    steps: list[object] = []
    operation = events_after(Operator("root"), entity_id, after, limit)
    events = queue.shampoo.execute(after_each_step(operation, steps.append))
    return len(steps), [event.id for event in events]


@pytest.mark.costly
def test_page_of_an_entity_does_not_read_its_later_events(queue: Queue) -> None:
    change_limit(queue, "busy", 20)
    queue.shampoo.ops.limit_kind("other", 1)
    queue.shampoo.ops.pause("holder", "busy")  # a holder's events are not part of an entity's history
    change_limit(queue, "busy", 900)
    whole = [event.id for event in queue.shampoo.history("busy", limit=1_000)]
    assert whole == [*range(1, 21), *range(23, 923)]
    for start in range(0, len(whole) + 1, 46):
        calls, page = count_calls(queue, "busy", whole[start - 1] if start else None, 46)
        assert page == whole[start : start + 46]
        assert calls <= 2


@pytest.mark.costly
def test_page_of_an_entity_does_not_read_a_long_history_of_others(queue: Queue) -> None:
    add_principals(queue)["boss"].create_many([{"kind": "k", "project": "a"}] * 4_000)
    change_limit(queue, "late", 300)
    calls, page = count_calls(queue, "late", None, 10)
    assert page == [event.id for event in queue.shampoo.history("late", limit=300)][:10]
    assert calls <= 3


@pytest.mark.costly
def test_page_of_a_job_lacks_the_events_of_a_deleted_job_with_its_id(unaudited: Queue) -> None:
    queue = unaudited  # the audit takes all events with one ID for one job's
    boss = add_principals(queue)["boss"]

    def send() -> str:
        """Create a job as a resend from Django's outbox does, with the same ID each time."""
        return boss.execute(create(boss.caller, {"kind": "k", "project": "a"}, {}, None, "seed")).job_id

    job_id = send()
    boss.job_complete(job_id=boss.job_claim().job_id, outcome="completed")
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    assert send() == job_id
    for _ in range(101):
        boss.defer(boss.job_claim())
    whole = queue.shampoo.history(job_id, limit=1_000)
    assert len(whole) == 203
    assert queue.shampoo.history(job_id, limit=10) == whole[:10]
