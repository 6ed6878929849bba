"""Events go once the checkpoint carries what they told; the looks that read the feed go on over what is carried."""

from __future__ import annotations

import json
from typing import Any

import pytest

from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import fold, read_entry
from tests.conftest import REAL
from tests.operations.queries.looks import Looks
from tests.operations.retention.pruning import DAY, Ended, keep, profile, prune_jobs, trim
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner

OPERATOR = Operator("operator")
real = pytest.mark.parametrize("engine", REAL, indirect=True)


def feed(queue: Queue) -> list[Any]:
    found: list[Any] = queue.command("XRANGE", queue.key("history"), "-", "+")
    return found


def numbers(queue: Queue) -> list[int]:
    return [int(entry_id.split(b"-")[0]) for entry_id, _ in feed(queue)]


def test_old_events_go_and_what_they_told_is_carried(queue: Queue, clock: Clock) -> None:
    ended = Ended(queue)
    ended.end(3)
    told: dict[str, Any] = {}
    for event in map(read_entry, feed(queue)):
        member = f"{event['event'].partition('.')[0]}:{event['entity_id']}"
        told[member] = fold(told.get(member), event)
    keep(queue, keep_history_seconds=DAY)
    clock.advance(DAY)
    alive = ended.create(2)
    before = int(profile(queue)["seq"])
    assert trim(queue) == before - 2
    assert numbers(queue) == [before - 1, before]
    carried = {k: json.loads(facts) for k, facts in queue.snapshot()[queue.key("checkpoint")][1].items()}
    assert {member: carried[member] for member in told} == told
    assert carried.keys() == {*told, f"profile:{queue.profile}"}
    assert {job["job_id"] for job in Looks(queue, OPERATOR).jobs(page=2)} >= set(alive)


def test_the_oldest_go_when_there_are_too_many_and_the_newest_always_stays(queue: Queue) -> None:
    Ended(queue).end(4)
    keep(queue, keep_history=6)
    newest = int(profile(queue)["seq"])
    assert trim(queue) == newest - 5  # room is made for the event that tells of it
    assert numbers(queue) == list(range(newest - 4, newest + 1))
    keep(queue, keep_history_seconds=0, keep_history=1)
    trim(queue)
    assert numbers(queue) == [newest + 2]


@real
def test_the_oldest_go_when_they_are_too_large(queue: Queue) -> None:
    ended = Ended(queue)
    ended.end(20)
    size = int(profile(queue)["history_bytes"])
    keep(queue, keep_history_bytes=size // 2)
    assert 0 < trim(queue) < 80
    assert size // 2 - 1_500 < int(profile(queue)["history_bytes"]) <= size // 2 - 1_000
    ended.end()


@real
def test_trimming_in_many_batches_comes_to_the_same(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.retention.BATCH_SIZE", 7)
    ended = Ended(queue)
    ended.end(5)
    alive = ended.create(3)
    keep(queue, keep_history=4)
    assert trim(queue) > 14
    assert len(numbers(queue)) in (3, 4)
    ended.end(3)
    assert trim(queue) > 7
    queued = {job["job_id"] for job in Looks(queue, OPERATOR).jobs(page=3, status="queued")}
    assert len(queued) == len(alive)


@pytest.mark.parametrize("page", [1, 3, 100])
@real
def test_jobs_are_listed_over_the_whole_of_feed_and_checkpoint(queue: Queue, page: int) -> None:
    ended = Ended(queue)
    first, alive, last = ended.end(4), ended.create(3, kind="other"), ended.end(2)
    keep(queue, keep_history=7)
    trim(queue)
    found = [job["job_id"] for job in Looks(queue, OPERATOR).jobs(page=page)]
    assert found == [*last[::-1], *alive[::-1], *first[::-1]]
    assert [job["job_id"] for job in Looks(queue, "w").jobs(page=page, kind="other")] == alive[::-1]
    queue.principal("stranger", "elsewhere")
    assert Looks(queue, "stranger").jobs(page=page) == []


@real
def test_the_events_of_one_job_are_read_as_far_back_as_there_are_any(queue: Queue) -> None:
    ended = Ended(queue)
    gone, kept = ended.end()[0], ended.end()[0]
    keep(queue, keep_history=3)
    trim(queue)
    looks = Looks(queue, OPERATOR)
    assert looks.job_history(gone)["events"] == []
    assert [event["event"] for event in looks.job_history(kept)["events"]] == ["job.completed"]
    assert [event.event for event in queue.shampoo.history(kept)] == ["job.completed"]
    assert queue.shampoo.history(gone) == []


@real
def test_rates_are_counted_from_the_events_that_there_are(queue: Queue, clock: Clock) -> None:
    ended = Ended(queue)
    ended.end(5)
    clock.advance(120)
    ended.end(2)
    keep(queue, keep_history=6)
    trim(queue)
    minutes = Looks(queue, OPERATOR).queue_rates(minutes=4)["minutes"]
    assert [minute["events"] for minute in minutes] == [0, 0, 0, 5]
    assert minutes[-1]["sampled"] == 5
    assert minutes[-1]["completed"] == 2


@real
def test_an_idle_queue_comes_to_rest(queue: Queue, clock: Clock) -> None:
    """What tells of pruning is no work for the next pass, or a queue at its bound would never be still."""
    Ended(queue).end(8)
    keep(queue, keep_history=10, keep_jobs=3, keep_history_seconds=DAY)

    def a_pass() -> int:
        jobs, events = prune_jobs(queue), trim(queue)
        Pruner(queue.shampoo).release_lock("test", jobs, events)
        return jobs + events

    assert a_pass() > 10
    assert a_pass() == 0
    clock.advance(2 * DAY)
    assert a_pass() > 5
    assert [a_pass() for _ in range(3)][-2:] == [0, 0]
    clock.advance(2 * DAY)
    assert a_pass() == 0


@real
def test_a_job_is_pruned_while_a_part_of_its_events_is_trimmed(queue: Queue) -> None:
    ended = Ended(queue)
    (first,) = ended.end()
    (second,) = ended.end()
    keep(queue, keep_history=4)
    trim(queue)  # the last event of the second stands
    keep(queue, keep_jobs=0)
    assert prune_jobs(queue) == 2
    snapshot = queue.snapshot()
    kept = {name for family in ("carried", "checkpoint") for name in dict(snapshot[queue.key(family)][1])}
    assert not kept & {f"job:{first}", f"job:{second}"}
    assert not queue.problems()
    ended.end(4)
    trim(queue)
    assert f"job:{second}" not in queue.snapshot()[queue.key("checkpoint")][1]


def rewrite(queue: Queue, number: int, **changed: str | None) -> None:
    """Put an altered event in the place of one, as somebody with the feed in hand could; None takes a field out."""
    entries = feed(queue)
    queue.command("DEL", queue.key("history"))
    for entry_id, fields in entries:
        named = dict(zip(fields[::2], fields[1::2], strict=True))
        if entry_id == b"%d-0" % number:
            named |= {name.encode(): value.encode() for name, value in changed.items() if value is not None}
            named = {name: value for name, value in named.items() if changed.get(name.decode(), "") is not None}
        flat = [part for pair in named.items() for part in pair]
        queue.command("XADD", queue.key("history"), entry_id, *flat)


@pytest.mark.parametrize("how", ["altered", "taken out", "first taken out", "robbed of its link"])
@real
def test_a_history_that_does_not_hold_is_not_trimmed(engine: Any, how: str) -> None:
    queue = Queue(engine)  # not audited: its keys are wrong on purpose
    Ended(queue).end(3)
    keep(queue, keep_history=2)
    if how == "altered":
        rewrite(queue, 6, actor="somebody else")
    elif how == "robbed of its link":
        rewrite(queue, 6, link="")
    else:
        queue.command("XDEL", queue.key("history"), "6-0" if how == "taken out" else "1-0")
    before = numbers(queue)
    page = Pruner(queue.shampoo).events_to_trim()
    assert "altered or taken out" in page.broken
    assert not Pruner(queue.shampoo).trim_history(page)
    assert numbers(queue) == before
    queue.close()


@real
def test_a_job_that_vanished_stays_carried_and_a_pruned_one_does_not(engine: Any) -> None:
    queue = Queue(engine)  # not audited: a job is lost on purpose
    ended = Ended(queue)
    keep(queue, keep_jobs=0, keep_history=2)
    (pruned,) = ended.end()
    prune_jobs(queue)
    (lost,) = ended.create()
    ended.create()
    queue.command("DEL", queue.key("job", lost))
    trim(queue)
    carried = queue.snapshot()[queue.key("checkpoint")][1]
    assert f"job:{lost}" in carried
    assert f"job:{pruned}" not in carried
    queue.close()
