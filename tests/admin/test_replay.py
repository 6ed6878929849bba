"""Replaying events reproduces the stored records and rejects impossible events."""

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.admin.checks import replay
from shampoo_queue.admin.checks.replay import Fields, StoredEvent, compare, contradictions, family_of, fold
from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from tests.admin.helpers import read_events
from tests.support.sample_profile import SampleProfile

# Fields that earlier events constrain, wherever an event has them.
CONSTRAINED = {"from", "attempts", "fence"}


def has_record(event: StoredEvent) -> bool:
    return family_of(event) != "holder"


def test_replay_knows_every_family() -> None:
    assert {*replay.FAMILIES, "holder"} == {name.partition(".")[0] for name in FIELDS_BY_EVENT}


def test_every_event_and_record_field_is_checked(sample: SampleProfile) -> None:
    owner = sample.queue.principal("scheduler", "", conductor=True)
    owner.add_schedule("s", "* * * * *")
    owner.pause_schedule("s")
    owner.resume_schedule("s")
    owner.remove_schedule("s")
    sample.shampoo.ops.run_now(sample.boss.enqueue(kind="build", project="p", delay_seconds=60).job_id)
    grouped_id = sample.boss.enqueue(kind="throttled", project="p", group="throttled").job_id
    sample.boss.finish_many([JobOutcome(sample.boss.job_claim(kind="throttled"), "released", group_delay_seconds=60)])
    sample.shampoo.ops.run_now(grouped_id)
    sample.shampoo.ops.cancel(sample.ids["waiting"], "to start again")
    sample.shampoo.ops.retry(sample.ids["waiting"], from_start=True)
    events = read_events(sample)
    assert {event["event"] for event in events} == FIELDS_BY_EVENT.keys() - {"profile.repaired", "holder.expired"}
    entities: dict[tuple[str, str], Fields] = {}
    for event in filter(has_record, events):
        entity = (family_of(event), event["entity_id"])
        before = entities.get(entity)
        entities[entity] = fold(before and dict(before), event)
        assert contradictions(before, event) == []
        for name in {"prev", *CONSTRAINED.intersection(FIELDS_BY_EVENT[event["event"]])}:
            assert contradictions(before, event | {name: "other"}), (event, name)

    contents = sample.queue.contents()
    for (family, entity_id), fields in entities.items():
        _, record = contents[sample.key("profile") if family == "profile" else sample.key(family, entity_id)]
        assert compare(family, fields, record) == []
        for name in fields.keys() - {"first"}:
            assert compare(family, fields, record | {name: "other"}) == [(name, "other", fields[name])]


def test_every_suffix_ends_in_the_stored_record(sample: SampleProfile) -> None:
    histories: dict[tuple[str, str], list[StoredEvent]] = {}
    for event in filter(has_record, read_events(sample)):
        histories.setdefault((family_of(event), event["entity_id"]), []).append(event)
    contents = sample.queue.contents()
    for (family, entity_id), events in histories.items():
        _, record = contents[sample.key("profile") if family == "profile" else sample.key(family, entity_id)]
        for first in range(1, len(events)):
            fields = replay.unknown(family, events[first]["prev"])
            for event in events[first:]:
                assert contradictions(fields, event) == []
                fields = fold(fields, event)
            assert compare(family, fields, record) == []
            if family == "job":
                assert compare(family, fields, record | {"attempts": "9"}) == [("attempts", "9", fields["attempts"])]


BASE = dict.fromkeys(EVENT_FIELDS, "") | {"entity_id": "j", "actor": "a", "at": "5", "project": "p"}
CREATED = BASE | {"event": "job.created", "number": "1", "to": "queued"}
FIRST_ATTEMPT = BASE | {"attempts": "1", "fence": "7"}
CLAIMED = FIRST_ATTEMPT | {"event": "job.claimed", "number": "2", "prev": "1", "from": "queued", "to": "claimed"}
COMPLETED = FIRST_ATTEMPT | {"event": "job.completed", "number": "3", "prev": "2", "from": "claimed", "to": "completed"}


@pytest.mark.parametrize(
    ("history", "event", "problem"),
    [
        ([], CLAIMED, "never created"),
        ([CREATED], CREATED, "already exists"),
        ([CREATED], CLAIMED | {"attempts": "2"}, "has attempts '2', expected '1'"),
        ([CREATED], CLAIMED | {"fence": "0"}, "not above '0'"),
        ([CREATED, CLAIMED], COMPLETED | {"event": "job.deferred"}, "has attempts '1', expected '0'"),
        ([CREATED], COMPLETED, "a job that is queued"),
        ([CREATED, CLAIMED], CLAIMED, "not above '7'"),
        ([CREATED, CLAIMED], COMPLETED | {"fence": "8"}, "has fence '8'"),
        ([CREATED, CLAIMED, COMPLETED], COMPLETED, "a job that is completed"),
    ],
)
def test_impossible_job_events(history: list[StoredEvent], event: StoredEvent, problem: str) -> None:
    fields = None
    for earlier in history:
        fields = fold(fields, earlier)
    assert problem in "; ".join(contradictions(fields, event))
