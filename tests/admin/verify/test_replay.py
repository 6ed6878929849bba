"""The fold of events to what each entity must be, and what an event must say of the facts that it meets."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator

import pytest

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.operations.replay import (
    CREATION_EVENTS,
    FAMILIES,
    SETTINGS,
    Fields,
    StoredEvent,
    compare,
    contradictions,
    expected_fields,
    fold,
    link_of,
    replayed_fields,
)
from shampoo_queue.operations.settings import SETTINGS as SET
from tests.admin.verify.scene import RARE, everything, facts_by, stored_events
from tests.conftest import REAL
from tests.support.queue import Queue

engines = pytest.mark.parametrize("engine", ["memory", *REAL], indirect=True)


def test_every_family_that_events_tell_of_is_folded() -> None:
    assert {name.partition(".")[0] for name in FIELDS_BY_EVENT} == set(FAMILIES)
    assert {f"{family}.{birth}" for family, birth in CREATION_EVENTS.items()} <= set(FIELDS_BY_EVENT)
    assert set(SETTINGS) == set(SET)


@engines
def test_all_that_happens_folds_to_what_is_stored(queue: Queue) -> None:
    everything(queue)
    events = stored_events(queue)
    assert {event["event"] for event in events} == set(FIELDS_BY_EVENT) - RARE
    known: dict[tuple[str, str], Fields] = {}
    for event in events:
        key = (event["event"].partition(".")[0], event["entity_id"])
        assert contradictions(known.get(key), event) == [], event
        known[key] = fold(known.get(key), event)
    for (family, entity_id), facts in known.items():
        parts = () if family == "profile" else (entity_id,)
        flat = queue.command("HGETALL", queue.key((family), *parts))
        stored = {name.decode(): value.decode() for name, value in zip(flat[::2], flat[1::2], strict=True)}
        assert compare(family, facts, stored) == []
        assert expected_fields(family, facts).items() <= stored.items()
        assert json.loads(json.dumps(facts)) == facts
        for name in expected_fields(family, facts):
            assert compare(family, facts, stored | {name: "another"}), name


@engines
def test_a_fold_goes_on_from_kept_facts(queue: Queue) -> None:
    everything(queue)
    events = stored_events(queue)
    whole = facts_by(events)
    for cut in range(0, len(events), 7):
        known = {key: json.loads(json.dumps(facts)) for key, facts in facts_by(events[:cut]).items()}
        for event in events[cut:]:
            key = (event["event"].partition(".")[0], event["entity_id"])
            known[key] = fold(known.get(key), event)
        assert known == whole


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_an_event_out_of_its_place_or_with_another_fact_does_not_fit(queue: Queue) -> None:
    everything(queue)
    events, checked = stored_events(queue), set()
    for n, event in enumerate(events):
        family = event["event"].partition(".")[0]
        before = facts_by([e for e in events[:n] if e["entity_id"] == event["entity_id"]])
        facts = before.get((family, event["entity_id"]))
        for altered in _altered(event):
            assert contradictions(facts, altered), altered
        checked.add(event["event"])
    assert checked == set(FIELDS_BY_EVENT) - RARE


# Fields that nothing before the event tells; where an event has them, its link alone guards them.
_FREE = {
    "job.created": {"project", "digest"},
    "job.failed": {"reason"},
    "lane.created": {"project", "digest"},
    "lane.reviewed": {"to"},
    "lane.merged": {"to"},
    "principal.added": {"to"},
    "principal.granted": {"project"},
    "principal.revoked": {"project"},
    "principal.conductor_set": {"to"},
    "quorum.participant_added": {"reason"},
    "quorum.participant_removed": {"reason"},
    "token.issued": {"reason"},
    "kind.limited": {"to"},
    "project.limited": {"to", "reason"},
    "profile.set": {"to", "reason"},
}


def _altered(event: StoredEvent) -> Iterator[StoredEvent]:
    yield event | {"prev": "999999"}
    yield event | {"event": "job.vanished"}
    for name in FIELDS_BY_EVENT[event["event"]]:
        if name not in _FREE.get(event["event"], ()):
            yield event | {name: "another"}


def _job(*events: StoredEvent) -> Fields | None:
    facts: Fields | None = None
    for event in events:
        assert contradictions(facts, event) == []
        facts = fold(facts, event)
    return facts


def _event(name: str, number: int, **facts: str) -> StoredEvent:
    told = {**dict.fromkeys(EVENT_FIELDS, ""), "event": name, "entity_id": "j", "actor": "a", "at": "5"}
    return told | {"number": str(number), "project": "p"} | facts


CREATED = _event("job.created", 1, to="queued", digest="d")
CLAIMED = _event("job.claimed", 2, **{"from": "queued"}, to="claimed", attempts="1", fence="7", prev="1")
COMPLETED = _event("job.completed", 3, **{"from": "claimed"}, to="completed", attempts="1", fence="7", prev="2")


@pytest.mark.parametrize(
    ("before", "event", "said"),
    [
        ((), CLAIMED, "no event began"),
        ((CREATED,), CREATED | {"number": "2"}, "there already"),
        ((CREATED,), CLAIMED | {"attempts": "2"}, "says attempts '2' where '1' was due"),
        ((CREATED,), CLAIMED | {"fence": "0"}, "not above '0'"),
        ((CREATED,), CLAIMED | {"fence": "x"}, "fence 'x'"),
        ((CREATED,), CLAIMED | {"from": "claimed"}, "says from 'claimed'"),
        ((CREATED,), CLAIMED | {"actor": ""}, "no actor"),
        ((CREATED,), COMPLETED | {"from": "queued", "attempts": "0", "fence": "", "prev": "1"}, "a job that is queued"),
        ((CREATED, CLAIMED), CLAIMED | {"from": "claimed", "attempts": "2", "prev": "2"}, "not above '7'"),
        ((CREATED, CLAIMED), COMPLETED | {"fence": "8"}, "says fence '8'"),
        ((CREATED, CLAIMED), COMPLETED | {"project": "q"}, "says project 'q'"),
        ((CREATED, CLAIMED, COMPLETED), COMPLETED | {"from": "completed", "prev": "3"}, "a job that is completed"),
    ],
)
def test_a_job_moves_only_as_the_contract_says(before: tuple[StoredEvent, ...], event: StoredEvent, said: str) -> None:
    found = contradictions(_job(*before), event)
    assert any(said in sentence for sentence in found), found


def test_a_fold_leaves_the_facts_that_it_was_given() -> None:
    facts = fold(None, CREATED)
    kept = dict(facts)
    fold(facts, CLAIMED)
    assert facts == kept


def test_a_link_is_over_the_link_before_the_number_and_every_byte() -> None:
    values = [f"v{n}".encode() for n in range(13)] + ["ü".encode()]
    spelled = b"before\n12\n" + b"".join(b"%d:%b," % (len(value), value) for value in values)
    assert link_of("before", 12, values) == hashlib.sha1(spelled, usedforsecurity=False).hexdigest()
    moved = [*values[:3], values[3] + values[4][:1], values[4][1:], *values[5:]]
    assert link_of("before", 12, moved) != link_of("before", 12, values)


def test_a_hash_lacks_what_history_does_not_tell() -> None:
    facts: Fields = {"first": "1", "state": "live", "conductor": "0", "created_at": "5", "last_event": "1"}
    assert compare("principal", facts, expected_fields("principal", facts)) == []
    stored = expected_fields("principal", facts) | {"grant:p": "1", "drained": "1"}
    assert compare("principal", facts, stored) == [("drained", "1", ""), ("grant:p", "1", "")]
    assert "grant:p" not in replayed_fields("principal")
