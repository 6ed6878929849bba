"""The events of one script are a run under one link: what is tampered with inside of it or at its edges is found."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.operations import batches
from shampoo_queue.operations.batches import JobOutcome
from shampoo_queue.operations.replay import MAX_RUN_EVENTS, Chain, StoredEvent, link_of
from shampoo_queue.operations.retention import BATCH_SIZE
from tests.admin.verify.scene import codes, operations, rewrite, run, stored_events, walked
from tests.conftest import REAL
from tests.support.queue import Queue

real = pytest.mark.parametrize("engine", REAL, indirect=True)
one = pytest.mark.parametrize("engine", ["embedded"], indirect=True)
LUA = Path(__file__).parents[3] / "lua"
Change = Callable[[list[StoredEvent]], list[StoredEvent]]


def batched(queue: Queue) -> Client:
    """Let single moves and runs of different lengths take turns; the newest event ends a run."""
    client = queue.principal("c", "p", conductor=True)
    client.job_create(kind="k", project="p")
    client.create_many([{"kind": "k", "project": "p"}] * 6)
    client.create_many([{"kind": "k", "project": "p"}] * 3)
    client.job_create(kind="k", project="p")
    client.create_many([{"kind": "k", "project": "p"}])
    _, claims = client.finish_and_claim([], 4, kind="k")
    client.release(claims.pop())
    completed, failed, released = claims
    endings = [JobOutcome(completed, "completed"), JobOutcome(failed, "failed"), JobOutcome(released, "released")]
    client.finish_and_claim(endings, 5, kind="k")
    return client


def heads(events: list[StoredEvent]) -> list[str]:
    """Give the head at each event."""
    chain, found = Chain(""), list[str]()
    for event in events:
        assert chain.follow(event["number"], event["link"], values_of(event))
        found.append(chain.head or "")
    return found


def values_of(event: StoredEvent) -> list[bytes]:
    return [event[name].encode() for name in EVENT_FIELDS[:-1]]


def runs_of(events: list[StoredEvent]) -> list[range]:
    """Give the places of each run's events, oldest first."""
    begins = [n for n, event in enumerate(events) if event["link"]]
    return [range(a, b) for a, b in zip(begins, [*begins[1:], len(events)], strict=True)]


def changed(n: int, **facts: str) -> Change:
    return lambda events: [*events[:n], events[n] | facts, *events[n + 1 :]]


def renumbered(events: list[StoredEvent]) -> list[StoredEvent]:
    first = int(events[0]["number"])
    return [event | {"number": str(first + n)} for n, event in enumerate(events)]


def without_link(n: int) -> Change:
    def change(events: list[StoredEvent]) -> list[StoredEvent]:
        del events[n]["link"]
        return events

    return change


def taken_out(n: int) -> Change:
    return lambda events: [*events[:n], *events[n + 1 :]]


def put_in(n: int) -> Change:
    return lambda events: renumbered([*events[:n], events[n] | {"link": "", "entity_id": "another"}, *events[n:]])


def swapped(n: int) -> Change:
    return lambda events: renumbered([*events[:n], events[n + 1], events[n], *events[n + 2 :]])


class Tampering:
    """A queue whose feed is tampered with, again and again, each time from what it was."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        batched(queue)
        self.events = stored_events(queue)
        self.runs = runs_of(self.events)

    def is_found(self, change: Change) -> set[int]:
        """Demand that a change is found; give the numbers of the events where it showed by links or heads."""
        rewrite(self.queue, lambda _: change([dict(event) for event in self.events]))
        found, _ = walked(self.queue)
        assert found
        return {difference.number for difference in found if difference.code in ("altered", "head", "unlinked")}

    def places(self) -> list[int]:
        """The first, a middle and the last event of each run, and what stands alone between them."""
        return sorted({n for places in self.runs for n in (places[0], places[len(places) // 2], places[-1])})

    def shows_at(self, n: int) -> int:
        """Give the number of the event where it must show that one was altered."""
        if self.events[n]["link"]:
            return n + 1
        later = [other for other in range(n, len(self.events)) if self.events[other]["link"]]
        return later[0] + 1 if later else len(self.events)


# Sound runs ---------------------------------------------------------------------------------------------------------


@real
def test_the_events_of_a_script_have_one_link_and_those_of_a_single_move_one_each(queue: Queue) -> None:
    batched(queue)
    events = stored_events(queue)
    assert [tuple(event)[:-1] for event in events] == [EVENT_FIELDS] * len(events)
    assert [len(places) for places in runs_of(events)][-7:] == [6, 3, 1, 1, 4, 1, 8]
    assert heads(events)[-1].encode() == queue.command("HGET", queue.key("profile"), "head")


@one
def test_sound_runs_show_nothing_wherever_a_page_ends(queue: Queue) -> None:
    batched(queue)
    for size in (1, 2, 5, 20_000):
        for cold in (False, True):
            found, page = walked(queue, size, cold=cold, payloads=True)
            assert found == []
            assert (page.done, page.total) == (page.number, page.number)
            assert (page.number, page.link) == run(queue, operations(queue).history_head())


@one
def test_a_page_ends_where_a_run_ends(queue: Queue) -> None:
    batched(queue)
    events = stored_events(queue)
    ends = {places[-1] + 1: heads(events)[places[-1]] for places in runs_of(events)}
    for size in range(1, len(events)):
        page = run(queue, operations(queue).verify_page(events=size))
        assert page.number == min(end for end in ends if end >= size)
        assert page.link == ends[page.number]


@one
def test_a_head_that_was_kept_of_any_event_is_met_again(queue: Queue) -> None:
    client = batched(queue)
    number, head = run(queue, operations(queue).history_head())
    client.create_many([{"kind": "k", "project": "p"}] * 4)
    assert codes(queue, expect=(number, head)) == set()
    for number, head in enumerate(heads(stored_events(queue)), 1):
        assert codes(queue, expect=(number, head)) == set()
        assert codes(queue, expect=(number, "0" * 40)) == {("history", "expected")}


# Tampering -----------------------------------------------------------------------------------------------------------


@one
@pytest.mark.parametrize("field", EVENT_FIELDS)
def test_any_altered_field_is_found_inside_a_run_and_at_its_edges(unaudited: Queue, field: str) -> None:
    feed = Tampering(unaudited)
    value = {"event": "job.released", "link": "0" * 40}.get(field, "1")
    for n in feed.places():
        if feed.events[n][field] == value:
            continue
        shown = feed.is_found(changed(n, **{field: value}))
        assert (n + 1 if field == "link" else feed.shows_at(n)) in shown, (n, shown)


@one
def test_an_emptied_a_lost_or_an_added_link_is_found(unaudited: Queue) -> None:
    feed = Tampering(unaudited)
    before = ["", *heads(feed.events)]
    for n, event in enumerate(feed.events):
        assert feed.is_found(without_link(n))
        if event["link"]:
            assert feed.is_found(changed(n, link=""))
        else:
            assert feed.is_found(changed(n, link=link_of(before[n], event["number"], values_of(event))))


@one
def test_an_event_taken_out_put_in_or_moved_within_a_run_is_found(unaudited: Queue) -> None:
    feed = Tampering(unaudited)
    for n in feed.places():
        feed.is_found(taken_out(n))
        feed.is_found(lambda events, n=n: renumbered(taken_out(n)(events)))  # type: ignore[misc]
        feed.is_found(put_in(n))
    for places in feed.runs:
        for n in places[1:-1]:
            assert feed.shows_at(n) in feed.is_found(swapped(n))


@one
def test_a_run_that_is_too_long_is_named_whatever_its_head(unaudited: Queue) -> None:
    client = unaudited.principal("c", "p", conductor=True)
    for _ in range(3):
        client.create_many([{"kind": "k", "project": "p"}] * 100)

    def joined(events: list[StoredEvent]) -> list[StoredEvent]:
        return [event if n == 0 else event | {"link": ""} for n, event in enumerate(events)]

    rewrite(unaudited, joined)
    chain = Chain("")
    for event in stored_events(unaudited):
        chain.follow(event["number"], event["link"], values_of(event))
    unaudited.command("HSET", unaudited.key("profile"), "head", chain.head or "")
    found, _ = walked(unaudited)
    assert [(difference.number, difference.code) for difference in found] == [(MAX_RUN_EVENTS + 1, "altered")]
    small, page = walked(unaudited, 10)
    assert (MAX_RUN_EVENTS + 1, "altered") in {(difference.number, difference.code) for difference in small}
    assert page.done == page.total


# How runs are written -------------------------------------------------------------------------------------------------


def test_the_bound_of_a_run_is_the_same_wherever_it_counts() -> None:
    assert re.findall(r"\blocal RUN = (\d+)", (LUA / "_event.lua").read_text()) == [str(MAX_RUN_EVENTS)]
    inspect = (LUA / "_inspect.lua").read_text()
    assert re.findall(r"'XREVRANGE', key, from, '-', 'COUNT', (\d+)", inspect) == [str(MAX_RUN_EVENTS)]
    assert BATCH_SIZE >= MAX_RUN_EVENTS  # else a run could never be trimmed


@one
def test_a_script_with_more_events_than_a_run_may_have_begins_another(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "MAX_JOBS_PER_SCRIPT", 2 * MAX_RUN_EVENTS + 1)
    client = queue.principal("c", "p", conductor=True)
    client.create_many([{"kind": "k", "project": "p"}] * (2 * MAX_RUN_EVENTS + 1))
    assert [len(places) for places in runs_of(stored_events(queue))][-3:] == [MAX_RUN_EVENTS, MAX_RUN_EVENTS, 1]
    assert walked(queue)[0] == []


@real
def test_a_lost_counter_goes_on_from_the_head_of_the_newest_run(queue: Queue) -> None:
    client = batched(queue)
    assert stored_events(queue)[-1]["link"] == ""
    queue.command("HDEL", queue.key("profile"), "seq", "head")
    client.job_create(kind="k", project="p")
    assert walked(queue)[0] == []
