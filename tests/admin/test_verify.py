"""Verify detects changes to records and events, also after a trim."""

import tracemalloc

import pytest

from shampoo_queue import admin
from shampoo_queue.admin.checks.replay import family_of
from shampoo_queue.contract.errors import JobNotFound
from tests.admin.helpers import (
    codes,
    corrupt,
    create_batch,
    edit_event,
    hold_parent,
    prune,
    read_events,
    trim_up_to_last_event,
)
from tests.support.queue import Queue
from tests.support.retention import trim_history
from tests.support.sample_profile import SampleProfile

# test_replay.py covers the comparison of every field.
RECORD_DAMAGE = [
    ("record_altered", "HSET job:{claimed} owner x"),
    ("record_altered", "HDEL job:{cancelled} reason"),
    ("record_altered", "HSET job:{cancelled} cancelled 2"),
    ("record_altered", "HSET job:{queued} cancelled 1"),
    ("record_altered", "HDEL job:{blocked} group priority"),
    ("record_altered", "HDEL job:{reclaimed} last_event"),
    ("record_altered", "HSET job:{reclaimed} last_event 30"),
    ("record_altered", "HSET job:{reclaimed} last_event 900"),
    ("record_altered", "HSET lane:{open_lane} state done"),
    ("record_altered", "HSET principal:boss grant:* 1"),
    ("record_altered", "HDEL principal:boss grant:p"),
    ("record_altered", "HSET quorum:{quorum} participant:star 1"),
    ("record_altered", "HSET task:{task} state closed"),
    ("record_altered", "HSET token:{token} client_id boss"),
    ("record_altered", "HDEL kind:paused paused"),
    ("record_altered", "HSET project:p max_jobs 7"),
    ("record_altered", "HDEL profile holder:old"),
    ("record_altered", "HSET profile holder:new 1"),
    ("record_altered", "HSET profile max_bytes 1"),
    ("record_lost", "DEL job:{queued}"),
    ("record_lost", "DEL job:{completed}"),
    ("record_lost", "DEL lane:{done_lane}"),
    ("record_lost", "DEL principal:idle"),
    ("wrong_type", "SET job:{queued} x"),
    *(("wrong_type", f"SET {key} x") for key in ("profile", "history", "journal")),
]


def test_intact_profile_has_no_findings(sample: SampleProfile) -> None:
    assert admin.doctor(sample.shampoo, history_only=True) == []


def test_empty_profile_has_no_findings(queue: Queue) -> None:
    assert admin.doctor(queue.shampoo, history_only=True) == []


@pytest.mark.parametrize("keep", [1, 10, 40, 1000])
def test_every_entity_with_events_is_compared_once(sample: SampleProfile, small_pages: None, keep: int) -> None:
    create_batch(sample, 20)
    events = read_events(sample)
    trim_history(sample.queue, keep)
    retained = events[-keep:] + [event for event in events if family_of(event) != "job"]
    entities = {(family_of(event), event["entity_id"]) for event in retained if family_of(event) != "holder"}
    *_, last = admin.scan_pages(sample.shampoo, admin.ScanState("verify"))
    assert (last.state.found, last.state.entities) == (0, len(entities))


@pytest.mark.parametrize("trimmed", [False, True])
@pytest.mark.parametrize(("code", "damage"), RECORD_DAMAGE)
def test_only_the_damaged_key_is_reported(sample: SampleProfile, code: str, damage: str, trimmed: bool) -> None:
    key = damage.format(**sample.ids).split()[1]
    if trimmed:
        trim_up_to_last_event(sample, key)
    corrupt(sample, damage)
    assert [(finding.code, finding.key) for finding in admin.doctor(sample.shampoo, history_only=True)] == [(code, key)]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("XDEL history 0-2", "event 2 is missing"),
        ("XDEL history 0-2 0-3", "events 2 to 3 are missing"),
        ("XDEL journal 0-2", "event 2 is missing or differs from the history"),
        ("DEL journal", "all events are missing"),
        ("DEL history", "all events are missing"),
        ("DEL history; DEL profile", "all events are missing"),
    ],
)
def test_missing_events_are_reported_once(sample: SampleProfile, damage: str, message: str) -> None:
    corrupt(sample, damage)
    assert [finding.message for finding in admin.doctor(sample.shampoo, history_only=True)] == [message]


def test_lost_newest_event(sample: SampleProfile) -> None:
    corrupt(sample, f"XDEL history 0-{len(read_events(sample))}")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"record_altered"}
    create_batch(sample)
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"events_missing"}


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ({"event": "job.vanished"}, "a newer version may have written it, so check with that version first"),
        ({"event": ""}, "restore it from a backup"),
        ({"caller": ""}, "restore it from a backup"),
    ],
)
def test_only_an_unknown_event_suggests_a_newer_version(
    sample: SampleProfile, change: dict[str, str], advice: str
) -> None:
    edit_event(sample, 13, change)
    (finding,) = admin.doctor(sample.shampoo, history_only=True)
    assert finding.advice.startswith(advice)


def test_unknown_event_in_the_journal_suggests_a_newer_version_first(sample: SampleProfile) -> None:
    script = "return redis.call('XADD', KEYS[1], ARGV[1], 'event', 'profile.marked', 'caller', 'operator')"
    number = len(read_events(sample)) + 1
    for stream in ("history", "journal"):
        sample.command("EVAL", script, 1, sample.key(stream), f"0-{number}")
    sample.command("HSET", sample.key("profile"), "last_event", number)
    create_batch(sample)
    trim_history(sample.queue, keep=1)
    (finding,) = admin.doctor(sample.shampoo, history_only=True)
    assert (finding.key, finding.message) == ("journal", f"event {number} has the unknown name 'profile.marked'")
    assert finding.advice.startswith("a newer version")


def test_malformed_entries_do_not_stop_the_scan(sample: SampleProfile, small_pages: None) -> None:
    edit_event(sample, 11, {"caller": ""})
    edit_event(sample, 13, {"event": "job.vanished"})
    corrupt(sample, "DEL job:{queued}")
    assert [finding.code for finding in admin.doctor(sample.shampoo, history_only=True)] == ["event_malformed"] * 2 + [
        "record_lost"
    ]


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("caller", "mallory", "record_altered"),
        ("from", "claimed", "event_contradiction"),
        *(("prev", value, "previous_event_missing") for value in ("1", "99999", "x")),
    ],
)
def test_edited_event(sample: SampleProfile, small_pages: None, field: str, value: str, code: str) -> None:
    events = read_events(sample)
    *_, claim = (event for event in events if event["entity_id"] == sample.ids["claimed"])
    edit_event(sample, int(claim["number"]), {field: value})
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {code}


def test_failure_without_a_claim_needs_a_cause(sample: SampleProfile) -> None:
    corrupt(sample, "HDEL job:{cancelled} cancelled")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"record_altered"}


def test_event_missing_from_the_journal_is_not_taken_for_trimmed(sample: SampleProfile, small_pages: None) -> None:
    last_event = sample.command("HGET", sample.key("lane", sample.ids["done_lane"]), "last_event")
    trim_history(sample.queue, keep=1)
    corrupt(sample, f"XDEL journal 0-{last_event.decode()}")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"record_altered"}


@pytest.mark.parametrize("keep", [1, 20])
def test_full_journal_has_no_findings(sample: SampleProfile, small_pages: None, keep: int) -> None:
    trim_history(sample.queue, keep=90)
    corrupt(sample, f"XTRIM journal MAXLEN {keep}")
    assert admin.doctor(sample.shampoo) == []


def test_journal_may_be_trimmed_during_the_scan(sample: SampleProfile, small_pages: None) -> None:
    trim_history(sample.queue, keep=1)
    for page in admin.scan_pages(sample.shampoo, admin.ScanState("verify")):
        assert page.findings == []
        if position := page.state.history.journal_position:
            corrupt(sample, f"XTRIM journal MINID 0-{min(position + 3, 60)}")


@pytest.mark.parametrize("keep", [3, 1000])
def test_held_parent_has_no_findings(sample: SampleProfile, keep: int) -> None:
    hold_parent(sample)
    trim_history(sample.queue, keep)
    assert admin.doctor(sample.shampoo) == []


@pytest.mark.parametrize("keep", [12, 1000])
def test_pruned_jobs_are_not_lost(sample: SampleProfile, small_pages: None, keep: int) -> None:
    prune(sample, keep_jobs=0, keep_history=keep)
    with pytest.raises(JobNotFound):
        sample.shampoo.ops.job(sample.ids["completed"])
    assert admin.doctor(sample.shampoo) == []
    corrupt(sample, "DEL job:{deferred}")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"record_lost"}


def test_lost_job_without_events_is_found_through_the_indexes(sample: SampleProfile) -> None:
    trim_history(sample.queue, keep=1)
    corrupt(sample, "DEL job:{claimed}")
    assert admin.doctor(sample.shampoo, history_only=True) == []
    assert ("index_stale", "jobs") in [(finding.code, finding.key) for finding in admin.doctor(sample.shampoo)]


def test_deleted_successes_do_not_excuse_a_lost_failure(sample: SampleProfile) -> None:
    hold_parent(sample)
    corrupt(sample, "DEL job:{failed}")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"record_lost"}


@pytest.mark.parametrize("field", ["completed_pruned", "failed_pruned"])
def test_deletion_beyond_the_newest_event(sample: SampleProfile, field: str) -> None:
    corrupt(sample, f"HSET profile {field} 1000000")
    assert codes(admin.doctor(sample.shampoo, history_only=True)) == {"profile_mismatch"}


@pytest.mark.slow
def test_memory_does_not_grow_with_the_history(sample: SampleProfile, small_pages: None) -> None:
    peaks = []
    for _ in range(2):
        create_batch(sample, 1000)
        tracemalloc.start()
        try:
            assert admin.doctor(sample.shampoo, history_only=True) == []
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
    assert peaks[1] - peaks[0] < 200_000  # keeping every job would take about 1 MB
