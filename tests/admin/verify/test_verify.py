"""A walk of the history: a sound queue shows nothing, and whatever was tampered with is found and named."""

from __future__ import annotations

import itertools
import json
import threading
from collections.abc import Callable, Iterable

import pytest

from shampoo_queue.admin.reckoning import CODES
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.replay import StoredEvent
from tests.admin.verify.scene import Scene, codes, everything, operations, prune, rewrite, run, stored_events, walked
from tests.conftest import REAL
from tests.support.queue import Queue

engines = pytest.mark.parametrize("engine", ["memory", *REAL], indirect=True)
one = pytest.mark.parametrize("engine", ["embedded"], indirect=True)


@pytest.mark.parametrize("engine", ["memory", *REAL, "cluster"], indirect=True)
def test_a_queue_in_which_everything_happened_is_clean(queue: Queue) -> None:
    everything(queue)
    found, page = walked(queue, payloads=True)
    assert found == []
    assert page.entities == len({(e["event"].partition(".")[0], e["entity_id"]) for e in stored_events(queue)})
    assert (page.done, page.total) == (page.number, page.number)
    assert (page.number, page.link) == run(queue, operations(queue).history_head())


@engines
def test_an_empty_profile_is_clean(queue: Queue) -> None:
    found, page = walked(queue)
    assert (found, page.number, page.link, page.entities) == ([], 0, "", 0)
    assert run(queue, operations(queue).history_head()) == (0, "")


@one
def test_pages_of_any_size_find_the_same_and_may_be_kept_as_json(unaudited: Queue) -> None:
    scene = everything(unaudited)
    unaudited.command("HSET", unaudited.key("job", scene.jobs["queued"]), "state", "claimed")
    unaudited.command("DEL", unaudited.key("job", scene.jobs["claimed"]))
    rewrite(unaudited, lambda events: _alter(events, 30, request_id="another"))
    whole, last = walked(unaudited)
    assert len(whole) == 3
    for size, cold in ((50, False), (7, False), (7, True)):
        found, page = walked(unaudited, size, cold=cold)
        assert set(found) == set(whole)
        assert (page.entities, page.number, page.link) == (last.entities, last.number, last.link)


@one
def test_what_is_no_cursor_is_refused(queue: Queue) -> None:
    cursor = run(queue, operations(queue).verify_page()).cursor
    assert cursor is not None
    for wrong in ({}, {"after": 1}, cursor | {"more": 1}, cursor | {"after": "1"}, cursor | {"phase": "begun"}, [1]):
        with pytest.raises(InvalidArgument):
            run(queue, operations(queue).verify_page(wrong))  # type: ignore[arg-type]
    for expect in ((0, "a"), (1, ""), ("1", "a"), (1,), "1:a"):
        with pytest.raises(InvalidArgument):
            run(queue, operations(queue).verify_page(expect=expect))  # type: ignore[arg-type]


# Tampering with hashes --------------------------------------------------------------------------------------------

Tamper = Callable[[Queue, Scene], str]


def _set(family: str, of: Callable[[Scene], str], field: str, value: str) -> Tamper:
    def tamper(queue: Queue, scene: Scene) -> str:
        name = of(scene)
        queue.command("HSET", queue.key(family, *([name] if name else [])), field, value)
        return f"{family} {name or queue.profile}"

    return tamper


def _unset(family: str, of: Callable[[Scene], str], field: str) -> Tamper:
    def tamper(queue: Queue, scene: Scene) -> str:
        name = of(scene)
        assert queue.command("HDEL", queue.key(family, *([name] if name else [])), field) == 1
        return f"{family} {name or queue.profile}"

    return tamper


def _gone(family: str, of: Callable[[Scene], str], instead: str = "") -> Tamper:
    def tamper(queue: Queue, scene: Scene) -> str:
        assert queue.command("DEL", queue.key(family, of(scene))) == 1
        if instead:
            queue.command("SET", queue.key(family, of(scene)), instead)
        return f"{family} {of(scene)}"

    return tamper


def job(name: str) -> Callable[[Scene], str]:
    return lambda scene: scene.jobs[name]


def lane(name: str) -> Callable[[Scene], str]:
    return lambda scene: scene.lanes[name]


def named(name: str) -> Callable[[Scene], str]:
    return lambda scene: name


def quorum(scene: Scene) -> str:
    return scene.quorum


HASHES: dict[str, tuple[Tamper, str]] = {
    "a job's owner": (_set("job", job("claimed"), "owner", "somebody"), "stored"),
    "a job's holder": (_set("job", job("claimed"), "holder", "h7"), "stored"),
    "a job's state": (_set("job", job("queued"), "state", "completed"), "stored"),
    "a job's attempts": (_set("job", job("released"), "attempts", "0"), "stored"),
    "a job's fence": (_set("job", job("claimed"), "fence", "1"), "stored"),
    "a job's project": (_set("job", job("untagged"), "project", "p"), "stored"),
    "a job's reason": (_unset("job", job("cancelled"), "reason"), "stored"),
    "a job's seq": (_set("job", job("queued"), "seq", "1"), "stored"),
    "a job's creation": (_set("job", job("queued"), "created_at", "1"), "stored"),
    "a job's last event, lost": (_unset("job", job("expired"), "last_event"), "last_event"),
    "a job's last event, older": (_set("job", job("expired"), "last_event", "30"), "last_event"),
    "a job's last event, ahead": (_set("job", job("expired"), "last_event", "900"), "last_event"),
    "a job's last event, no number": (_set("job", job("expired"), "last_event", "x"), "last_event"),
    "an open job": (_gone("job", job("queued")), "missing"),
    "a claimed job": (_gone("job", job("claimed")), "missing"),
    "a job that has ended and was not pruned": (_gone("job", job("completed")), "missing"),
    "a job's key of another type": (_gone("job", job("queued"), "x"), "stored"),
    "a lane's state": (_set("lane", lane("open"), "state", "done"), "stored"),
    "a lane's review": (_set("lane", lane("done"), "review_state", "pending"), "stored"),
    "a lane's merge": (_unset("lane", lane("done"), "merge_state"), "stored"),
    "a lane's assignee": (_set("lane", lane("linked"), "assignee", "boss"), "digest"),
    "a lane's branch": (_unset("lane", lane("linked"), "branch"), "digest"),
    "a lane": (_gone("lane", lane("failed")), "missing"),
    "a grant given": (_set("principal", named("boss"), "grant:*", "1"), "stored"),
    "a grant taken": (_unset("principal", named("gone"), "grant:p"), "stored"),
    "a role": (_set("principal", named("worker"), "conductor", "1"), "stored"),
    "a principal's state": (_set("principal", named("gone"), "state", "live"), "stored"),
    "a principal's drain": (_unset("principal", named("back"), "drained"), "stored"),
    "a principal": (_gone("principal", named("gone")), "missing"),
    "a quorum's participant": (_set("quorum", quorum, "participant:boss", "1"), "stored"),
    "a quorum's state": (_set("quorum", quorum, "state", "closed"), "stored"),
    "a task's state": (_set("task", lambda scene: scene.tasks[1], "state", "live"), "stored"),
    "a token's state": (_set("token", lambda scene: scene.tokens[1], "state", "live"), "stored"),
    "a token's principal": (_set("token", lambda scene: scene.tokens[0], "client_id", "boss"), "stored"),
    "a kind's limit": (_set("kind", named("render"), "limit", "99"), "stored"),
    "a kind's pause": (_unset("kind", named("idle"), "paused"), "stored"),
    "a project's quota": (_set("project", named("q"), "max_jobs", "7"), "stored"),
    "a holder's drain": (_set("holder", named("h8"), "drained", "1"), "stored"),
    "a setting": (_set("profile", named(""), "keep_jobs", "1"), "stored"),
    "a setting that was never set": (_set("profile", named(""), "max_bytes", "1"), "stored"),
}


@one
@pytest.mark.parametrize("what", HASHES)
def test_an_edited_hash_is_found_and_nothing_else_is(unaudited: Queue, what: str) -> None:
    tamper, code = HASHES[what]
    entity = tamper(unaudited, everything(unaudited))
    assert codes(unaudited) == {(entity, code)}


@one
def test_an_edited_payload_is_found_when_payloads_are_asked_for(unaudited: Queue) -> None:
    scene = everything(unaudited)
    edited, lost, moved = (scene.jobs[name] for name in ("queued", "completed", "in_lane"))
    unaudited.command("SET", unaudited.key("payload", edited), "other")
    unaudited.command("DEL", unaudited.key("payload", lost))
    unaudited.command("HSET", unaudited.key("job", moved), "kind", "other")
    assert codes(unaudited) == set()
    assert codes(unaudited, payloads=True) == {(f"job {job_id}", "digest") for job_id in (edited, lost, moved)}


@one
@pytest.mark.parametrize("payload", ["queued", "completed"])
def test_a_payload_of_another_type_is_named_and_the_walk_goes_on(unaudited: Queue, payload: str) -> None:
    scene = everything(unaudited)
    job_id = scene.jobs[payload]
    unaudited.command("DEL", unaudited.key("payload", job_id))
    unaudited.command("HSET", unaudited.key("payload", job_id), "a", "b")
    unaudited.command("SET", unaudited.key("payload", scene.jobs["claimed"]), "other")
    assert codes(unaudited) == set()
    found, page = walked(unaudited, payloads=True)
    assert {(d.entity, d.code) for d in found} == {
        (f"job {name}", "digest") for name in (job_id, scene.jobs["claimed"])
    }
    assert page.done == page.total
    assert unaudited.shampoo.ops.payload(job_id) == ""


# Tampering with the feed -------------------------------------------------------------------------------------------


def _alter(events: list[StoredEvent], number: int, **facts: str) -> list[StoredEvent]:
    return [event | facts if event["number"] == str(number) else event for event in events]


def _index(events: list[StoredEvent], name: str) -> int:
    return next(n for n, event in enumerate(events) if event["event"] == name)


@engines
def test_a_deleted_event_is_found_wherever_it_stood(unaudited: Queue) -> None:
    everything(unaudited)
    events = stored_events(unaudited)
    for name in ("principal.added", "job.claimed", "job.completed", "lane.reviewed"):
        event = events[_index(events, name)]
        assert unaudited.command("XDEL", unaudited.key("history"), f"{event['number']}-0") == 1
    gaps = {int(events[_index(events, n)]["number"]) for n in ("principal.added", "job.claimed", "job.completed")}
    found, _ = walked(unaudited)
    assert gaps <= {difference.number for difference in found if difference.code == "missing_events"}
    assert {difference.code for difference in found} <= {"missing_events", "last_event"}


@one
def test_a_feed_cut_at_either_end_is_found(unaudited: Queue) -> None:
    everything(unaudited)
    last = len(stored_events(unaudited))
    unaudited.command("XTRIM", unaudited.key("history"), "MINID", "21-0")
    found, _ = walked(unaudited)
    assert [(d.number, d.code, d.sentence) for d in found] == [(1, "missing_events", "events 1 to 20 are missing")]
    unaudited.command("XDEL", unaudited.key("history"), f"{last}-0", f"{last - 1}-0")
    found, _ = walked(unaudited)
    assert {(d.number, d.code) for d in found} >= {(1, "missing_events"), (last - 1, "missing_events")}
    unaudited.command("DEL", unaudited.key("history"))
    found, page = walked(unaudited)
    assert [d.sentence for d in found] == [f"events 1 to {last} are missing"]
    assert page.done == last


@one
@pytest.mark.parametrize("field", [field for field in EVENT_FIELDS if field not in ("event", "entity_id")])
def test_an_altered_event_is_found_by_its_link(unaudited: Queue, field: str) -> None:
    everything(unaudited)
    rewrite(unaudited, lambda events: _alter(events, 40, **{field: "0" * 40 if field == "link" else "altered"}))
    found, _ = walked(unaudited)
    altered = {difference.number for difference in found if difference.code == "altered"}
    assert altered == ({40, 41} if field == "link" else {40})


@one
def test_events_that_are_put_in_or_change_places_are_found(unaudited: Queue) -> None:
    everything(unaudited)
    unaudited.command("XADD", unaudited.key("history"), f"{len(stored_events(unaudited)) + 1}-0", "event", "nothing")
    assert codes(unaudited) >= {("profile", "counter"), ("history", "malformed")}
    rewrite(unaudited, lambda events: events[:-1])

    def swapped(events: list[StoredEvent]) -> list[StoredEvent]:
        a, b = events[20], events[21]
        return [*events[:20], b | {"number": a["number"]}, a | {"number": b["number"]}, *events[22:]]

    rewrite(unaudited, swapped)
    assert ("history", "altered") in codes(unaudited)


@one
def test_entries_that_are_no_events_are_named_and_passed(unaudited: Queue) -> None:
    everything(unaudited)

    def strange(events: list[StoredEvent]) -> list[StoredEvent]:
        events[10] = {"number": events[10]["number"], "event": "job.created"}
        events[12] = events[12] | {"event": "job.vanished"}
        return events

    rewrite(unaudited, strange)
    found, page = walked(unaudited)
    assert {(d.number, d.code) for d in found} >= {(11, "malformed"), (13, "malformed"), (13, "altered")}
    assert page.done == page.total


@one
def test_a_stretch_of_entries_between_two_events_ends(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "p", conductor=True)
    job_id = boss.job_create(kind="k", project="p").job_id
    events = stored_events(unaudited)
    unaudited.command("DEL", unaudited.key("history"))
    for event in events:
        number = event.pop("number")
        unaudited.command("XADD", unaudited.key("history"), f"{number}-0", *itertools.chain(*event.items()))
        for n in range(1, 700 if number == "2" else 1):
            unaudited.command("XADD", unaudited.key("history"), f"{number}-{n}", "event", "x")
    found, page = walked(unaudited)
    assert {d.code for d in found} == {"malformed"}
    assert len(found) == 699
    assert page.number == len(events)
    assert job_id == events[-1]["entity_id"]


@one
def test_a_history_rewritten_from_end_to_end_contradicts_the_hashes_or_what_was_kept_outside(unaudited: Queue) -> None:
    scene = everything(unaudited)
    number, link = run(unaudited, operations(unaudited).history_head())
    assert codes(unaudited, expect=(number, link)) == set()

    def thorough(events: list[StoredEvent]) -> list[StoredEvent]:
        return [event | ({"holder": "elsewhere"} if event["number"] == "5" else {}) for event in events]

    rewrite(unaudited, thorough, relink=True)
    assert codes(unaudited) == set()
    assert codes(unaudited, expect=(number, link)) == {("history", "expected")}

    def owner(events: list[StoredEvent]) -> list[StoredEvent]:
        of = scene.jobs["claimed"]
        return [
            event | ({"actor": "mallory"} if event["entity_id"] == of and event["event"] == "job.claimed" else {})
            for event in events
        ]

    rewrite(unaudited, owner, relink=True)
    assert codes(unaudited) == {(f"job {scene.jobs['claimed']}", "stored")}


@one
def test_a_chain_that_leads_nowhere_is_named(unaudited: Queue) -> None:
    scene = everything(unaudited)
    events = stored_events(unaudited)
    created = next(event for event in events if event["entity_id"] == scene.jobs["claimed"])
    claimed = next(e for e in events if e["event"] == "job.claimed" and e["entity_id"] == scene.jobs["claimed"])
    for prev in (claimed["number"], "99999", created["number"] + "0", "x"):
        number = int(claimed["number"])
        rewrite(unaudited, lambda found, n=number, prev=prev: _alter(found, n, prev=prev), relink=True)  # type: ignore[misc]
        # With nothing at hand, the walk follows what the event says; with the creation at hand it sees the break.
        entity = f"job {scene.jobs['claimed']}"
        assert codes(unaudited, events=5, cold=True) & {(entity, "broken_chain"), (entity, "misfit")}
        assert codes(unaudited) & {(entity, "broken_chain"), (entity, "misfit")}


@one
@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("seq", "3", "counter"),
        ("seq", "", "counter"),
        ("seq", "x", "counter"),
        ("seq", "9999", "missing_events"),
        ("head", "0" * 40, "head"),
        ("head", "", "head"),
        ("schema", "", "schema"),
    ],
)
def test_an_edited_counter_or_head_is_found(unaudited: Queue, field: str, value: str, code: str) -> None:
    everything(unaudited)
    unaudited.command("HSET", unaudited.key("profile"), field, value)
    assert {found for _, found in codes(unaudited)} == {code}


@one
def test_a_link_that_is_expected_must_be_there(queue: Queue) -> None:
    everything(queue)
    for event in stored_events(queue)[::9]:
        assert codes(queue, expect=(int(event["number"]), event["link"])) == set()
        assert codes(queue, expect=(int(event["number"]), "0" * 40)) == {("history", "expected")}
    assert codes(queue, expect=(100_000, "0" * 40)) == {("history", "expected")}


def test_every_code_has_its_sentence() -> None:
    assert {code for _, code in HASHES.values()} < set(CODES)


# Events of version 0.3.0 ------------------------------------------------------------------------------------------


def _as_written_before(events: list[StoredEvent], upto: int) -> list[StoredEvent]:
    """Take the links off the first events, as version 0.3.0 wrote them."""
    for event in events[:upto]:
        del event["link"]
    return events


def _relinked(queue: Queue, change: Callable[[list[StoredEvent]], list[StoredEvent]]) -> None:
    """Write the feed anew, with the links that it would have where the events have any."""
    from shampoo_queue.operations.replay import link_of

    events, link = change(stored_events(queue)), ""
    queue.command("DEL", queue.key("history"))
    for event in events:
        number = event.pop("number")
        if "link" in event:
            values = [value.encode() for name, value in event.items() if name != "link"]
            event["link"] = link = link_of(link, number, values)
        queue.command("XADD", queue.key("history"), f"{number}-0", *itertools.chain(*event.items()))
    queue.command("HSET", queue.key("profile"), "head", link)


@engines
def test_events_without_links_are_taken_until_the_profile_is_migrated(unaudited: Queue) -> None:
    everything(unaudited)
    _relinked(unaudited, lambda events: _as_written_before(events, 50))
    unaudited.command("HDEL", unaudited.key("profile"), "schema")
    found, page = walked(unaudited)
    assert (found, page.unlinked) == ([], 50)

    # Between linked events too, for versions may run side by side.
    def mixed(events: list[StoredEvent]) -> list[StoredEvent]:
        del events[70]["link"]
        return events

    _relinked(unaudited, mixed)
    found, page = walked(unaudited)
    assert (found, page.unlinked) == ([], 51)

    # A profile that was born with links had no business with such events.
    unaudited.command("HSET", unaudited.key("profile"), "schema", "2")
    found, _ = walked(unaudited)
    assert [(d.number, d.code) for d in found] == [(1, "unlinked")]

    def migrated(events: list[StoredEvent]) -> list[StoredEvent]:
        facts = {"event": "profile.migrated", "entity_id": unaudited.profile, "project": "", "to": "2", "prev": ""}
        return _alter(events, 30, **facts)

    _relinked(unaudited, migrated)
    found, _ = walked(unaudited)
    after = {(difference.number, difference.code) for difference in found if difference.code == "unlinked"}
    assert after == {(n, "unlinked") for n in (*range(31, 51), 71)}


# Trimmed history -------------------------------------------------------------------------------------------------


def _trimmed(queue: Queue, keep: int) -> Scene:
    scene = everything(queue)
    queue.shampoo.ops.change_setting("keep_history", keep)
    _, events = prune(queue, jobs=False)
    assert events >= 40
    return scene


@engines
@pytest.mark.parametrize("keep", [1, 10, 40])
def test_a_trimmed_history_still_holds(unaudited: Queue, keep: int) -> None:
    _trimmed(unaudited, keep)
    found, page = walked(unaudited, payloads=True)
    assert found == []
    assert 0 < page.total <= keep
    assert page.entities == len({key for key in unaudited.snapshot() if key.split(":")[2] in FAMILIES}) + 1


FAMILIES = {"job", "lane", "principal", "quorum", "task", "token", "kind", "project", "holder"}


@one
@pytest.mark.parametrize("keep", [1, 40])
@pytest.mark.parametrize("what", ["a job's owner", "an open job", "a lane's state", "a grant given", "a setting"])
def test_what_is_tampered_with_is_found_before_the_checkpoint_too(unaudited: Queue, what: str, keep: int) -> None:
    tamper, code = HASHES[what]
    entity = tamper(unaudited, _trimmed(unaudited, keep))
    assert codes(unaudited) == {(entity, code)}


@one
def test_a_checkpoint_that_was_tampered_with_is_found(unaudited: Queue) -> None:
    scene = _trimmed(unaudited, 10)
    job_id = scene.jobs["queued"]
    kept = json.loads(unaudited.command("HGET", unaudited.key("checkpoint"), f"job:{job_id}"))
    changed = json.dumps(kept | {"state": "claimed"})
    unaudited.command("HSET", unaudited.key("checkpoint"), f"job:{job_id}", changed)
    assert codes(unaudited) == {(f"job {job_id}", "stored")}
    for broken in ("{", "[]", "{}", '{"last_event": 3}', json.dumps(kept | {"last_event": "1"})):
        unaudited.command("HSET", unaudited.key("checkpoint"), f"job:{job_id}", broken)
        assert codes(unaudited) == {(f"job {job_id}", "checkpoint")}
    unaudited.command("HDEL", unaudited.key("checkpoint"), f"job:{job_id}")
    assert codes(unaudited) == {(f"job {job_id}", "checkpoint"), ("history", "checkpoint")}
    unaudited.command("HSET", unaudited.key("checkpoint"), f"job:{job_id}", json.dumps(kept))
    unaudited.command("HSET", unaudited.key("profile"), "checkpoint_link", "0" * 40)
    assert codes(unaudited) == {("history", "altered")}


@one
@pytest.mark.parametrize("name", ["profile", "history", "carried", "checkpoint"])
def test_a_lost_key_of_the_history_or_one_of_another_type_is_found(unaudited: Queue, name: str) -> None:
    _trimmed(unaudited, 10)
    assert unaudited.command("DEL", unaudited.key(name)) == 1
    assert codes(unaudited)
    unaudited.command("SET", unaudited.key(name), "x")
    assert codes(unaudited) == {(name, "key")}


@one
@pytest.mark.parametrize("keep", [None, 10])
@pytest.mark.parametrize(
    ("field", "value", "what"),
    [
        ("pruned", "abc", "not a number"),
        ("pruned", "", "not a number"),
        ("pruned", "1000000000", "beyond its newest event"),
        ("checkpoint", "x", "not a number"),
        ("checkpoint", "1000000000", "beyond its newest event"),
    ],
)
def test_a_number_up_to_which_things_are_gone_is_named_when_it_cannot_be_right(
    unaudited: Queue, keep: int | None, field: str, value: str, what: str
) -> None:
    scene = _trimmed(unaudited, keep) if keep else everything(unaudited)
    unaudited.command("HSET", unaudited.key("profile"), field, value)
    # What is beside it is still judged.
    unaudited.command("DEL", unaudited.key("job", scene.jobs["queued"]))
    found, page = walked(unaudited)
    assert {(d.entity, d.code) for d in found} == {("profile", "bound"), (f"job {scene.jobs['queued']}", "missing")}
    assert f"`{field}` is {what}" in next(d.sentence for d in found if d.code == "bound")
    assert page.entities > 20


@one
@pytest.mark.parametrize("keep", [None, 10])
def test_events_that_stand_below_the_checkpoint_are_named(unaudited: Queue, keep: int | None) -> None:
    if keep:
        _trimmed(unaudited, keep)
    else:
        everything(unaudited)
    events = [int(event["number"]) for event in stored_events(unaudited)]
    for upto in (events[0], events[-2]):
        unaudited.command("HSET", unaudited.key("profile"), "checkpoint", upto)
        found, page = walked(unaudited)
        told = f"event {events[0]} stands, and the profile says that events up to {upto} are trimmed"
        assert [(d.entity, d.code, d.sentence) for d in found] == [("history", "checkpoint", told)]
        assert page.total == len(events)


@one
@pytest.mark.parametrize("keep", [None, 12])
def test_a_job_that_ended_and_stands_below_what_is_pruned_is_named(unaudited: Queue, keep: int | None) -> None:
    scene = everything(unaudited)
    unaudited.shampoo.ops.change_setting("keep_jobs", 0)
    done = scene.jobs["completed"]
    unaudited.command("HSET", unaudited.key("job", done), "state", "done")
    if keep:
        unaudited.shampoo.ops.change_setting("keep_history", keep)
    prune(unaudited)
    unaudited.command("HSET", unaudited.key("job", done), "state", "completed")
    assert codes(unaudited) == {(f"job {done}", "below_pruned")}


@one
def test_a_profile_without_its_history_and_its_counter_is_named_while_anything_stands(unaudited: Queue) -> None:
    everything(unaudited)
    unaudited.command("DEL", unaudited.key("history"), unaudited.key("profile"))
    found, _ = walked(unaudited)
    assert [(d.entity, d.code, d.number) for d in found] == [("history", "missing_events", 0)]


@engines
@pytest.mark.parametrize("keep", [None, 12])
def test_a_pruned_job_is_not_missed_and_one_that_vanished_is(unaudited: Queue, keep: int | None) -> None:
    scene = everything(unaudited)
    unaudited.shampoo.ops.change_setting("keep_jobs", 0)
    if keep:
        unaudited.shampoo.ops.change_setting("keep_history", keep)
    gone, _ = prune(unaudited)
    assert gone == 3
    assert codes(unaudited) == set()
    for name in ("queued", "claimed"):
        assert unaudited.command("DEL", unaudited.key("job", scene.jobs[name])) == 1
    assert codes(unaudited) == {(f"job {scene.jobs[name]}", "missing") for name in ("queued", "claimed")}
    assert codes(unaudited, events=9, cold=True) == codes(unaudited)


# A queue at work -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_a_queue_at_work_is_never_misjudged(unaudited: Queue) -> None:
    _at_work(unaudited, (20_000, 100, 17, 3))


@pytest.mark.slow
@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_a_queue_at_work_is_never_misjudged_however_often(unaudited: Queue) -> None:
    _at_work(unaudited, (20_000, 100, 17, 5) * 3)


def _at_work(queue: Queue, sizes: Iterable[int]) -> None:
    """Verify in pages of those sizes while two threads move things and a third prunes."""
    boss = queue.principal("boss", "p", conductor=True)
    queue.principal("worker", "*")
    worker = queue.shampoo.client("worker", holder="w")
    queue.shampoo.ops.change_setting("keep_jobs", 20)
    queue.shampoo.ops.change_setting("keep_history", 300)
    queue.create(boss, 50, project="p", payload="x")
    stop, failed = threading.Event(), list[BaseException]()

    def move(n: int) -> None:
        queue.create(boss, 2, project="p", payload=str(n))
        claim = worker.job_claim()
        if n % 3:
            worker.job_complete(job_id=claim.job_id, outcome="completed")
        else:
            worker.job_release(job_id=claim.job_id)
        queue.shampoo.registry.grant("worker", f"p{n % 5}")
        queue.shampoo.registry.revoke("worker", f"p{n % 5}")

    def until_stopped(act: Callable[[int], object]) -> None:
        try:
            for n in itertools.count():
                if stop.is_set():
                    return
                act(n)
        except BaseException as error:
            failed.append(error)

    acts = (move, move, lambda n: prune(queue))
    threads = [threading.Thread(target=until_stopped, args=(act,)) for act in acts]
    for thread in threads:
        thread.start()
    try:
        for size in sizes:
            found, page = walked(queue, size, payloads=True)
            assert found == []
            assert page.entities
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert failed == []
    assert walked(queue, payloads=True)[0] == []
