"""Verify detects changes to records, events and the checkpoint."""

from __future__ import annotations

import json
import tracemalloc

import pytest

from shampoo_queue import admin
from tests.admin.helpers import codes, corrupt, create_batch, edit_event, prune, read_events
from tests.support.queue import Queue
from tests.support.sample_profile import SampleProfile

# test_replay.py covers the comparison of every field.
RECORD_DAMAGE = [
    ("record_altered", "HSET job:{claimed} owner x"),
    ("record_altered", "HDEL job:{cancelled} reason"),
    ("record_altered", "HDEL job:{cancelled} cancelled"),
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
    ("record_altered", "HDEL holder:old drained"),
    ("record_altered", "HSET profile max_bytes 1"),
    ("record_lost", "DEL job:{queued}"),
    ("record_lost", "DEL job:{completed}"),
    ("record_lost", "DEL lane:{done_lane}"),
    ("record_lost", "DEL principal:idle"),
    ("wrong_type", "SET job:{queued} x"),
    *(("wrong_type", f"SET {key} x") for key in ("profile", "history", "carried", "checkpoint")),
]


def test_intact_profile_has_no_findings(sample: SampleProfile) -> None:
    assert admin.verify(sample.shampoo) == []


def test_empty_profile_has_no_findings(queue: Queue) -> None:
    assert admin.verify(queue.shampoo) == []


@pytest.mark.parametrize("keep", [1, 10, 40, 1000])
def test_every_entity_is_compared_once(sample: SampleProfile, small_pages: None, keep: int) -> None:
    create_batch(sample, 20)
    entities = {(event["event"].split(".")[0], event["entity_id"]) for event in read_events(sample)}
    prune(sample, keep_history=keep)
    *_, last = admin.scan_pages(sample.shampoo, admin.ScanState("verify"))
    assert (last.state.found, last.state.entities) == (0, len(entities))


@pytest.mark.parametrize("trimmed", [False, True])
@pytest.mark.parametrize(("code", "damage"), RECORD_DAMAGE)
def test_only_the_damaged_key_is_reported(sample: SampleProfile, code: str, damage: str, trimmed: bool) -> None:
    if trimmed:
        prune(sample, keep_history=1)
    corrupt(sample, damage)
    key = damage.format(**sample.ids).split()[1]
    assert [(finding.code, finding.key) for finding in admin.verify(sample.shampoo)] == [(code, key)]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("XDEL history 0-2", "event 2 is missing"),
        ("XTRIM history MINID 0-21", "events 1 to 20 are missing"),
        ("DEL history", "all events are missing"),
        ("DEL history; DEL profile", "all events are missing"),
    ],
)
def test_missing_events_are_reported_once(sample: SampleProfile, damage: str, message: str) -> None:
    corrupt(sample, damage)
    assert [finding.message for finding in admin.verify(sample.shampoo)] == [message]


def test_lost_newest_event(sample: SampleProfile) -> None:
    corrupt(sample, f"XDEL history 0-{len(read_events(sample))}")
    assert codes(admin.verify(sample.shampoo)) == {"record_altered"}
    create_batch(sample)
    assert codes(admin.verify(sample.shampoo)) == {"events_missing"}


def test_malformed_entries_do_not_stop_the_scan(sample: SampleProfile, small_pages: None) -> None:
    edit_event(sample, 11, {"caller": ""})
    edit_event(sample, 13, {"event": "job.vanished"})
    corrupt(sample, "DEL job:{queued}")
    assert [finding.code for finding in admin.verify(sample.shampoo)] == ["event_malformed"] * 2 + ["record_lost"]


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
    assert codes(admin.verify(sample.shampoo)) == {code}


@pytest.mark.parametrize(
    ("code", "damage"),
    [
        ("checkpoint_invalid", "HSET checkpoint job:{queued} x"),
        ("checkpoint_invalid", "HSET checkpoint job:{queued} []"),
        ("checkpoint_invalid", "HDEL checkpoint job:{queued}"),
        ("index_missing", "DEL carried"),
        ("profile_mismatch", "HINCRBY profile checkpoint 2"),
        ("profile_mismatch", "HSET profile checkpoint x"),
        ("profile_mismatch", "HSET profile pruned 1000000"),
        ("profile_mismatch", "HSET profile pruned ''"),
    ],
)
def test_damaged_checkpoint_does_not_hide_other_findings(sample: SampleProfile, code: str, damage: str) -> None:
    prune(sample, keep_history=10)
    corrupt(sample, damage + "; DEL job:{claimed}")
    assert codes(admin.verify(sample.shampoo)) == {code, "record_lost"}


@pytest.mark.parametrize("change", [{"state": "completed"}, {"last_event": "1"}, {"last_event": "9999"}])
def test_edited_checkpoint_entry(sample: SampleProfile, change: dict[str, str]) -> None:
    prune(sample, keep_history=1)
    entry = (sample.key("checkpoint"), f"job:{sample.ids['claimed']}")
    sample.command("HSET", *entry, json.dumps(json.loads(sample.command("HGET", *entry)) | change))
    assert "record_altered" in codes(admin.verify(sample.shampoo))


@pytest.mark.parametrize("keep", [12, 1000])
def test_pruned_jobs_are_not_lost(sample: SampleProfile, small_pages: None, keep: int) -> None:
    prune(sample, keep_jobs=0, keep_history=keep)
    assert sample.shampoo.ops.job(sample.ids["completed"]) is None
    assert admin.doctor(sample.shampoo) == []
    corrupt(sample, "DEL job:{claimed}")
    assert codes(admin.verify(sample.shampoo)) == {"record_lost"}


def test_finished_job_in_the_pruned_range(sample: SampleProfile) -> None:
    corrupt(sample, f"HSET profile pruned {len(read_events(sample))}")
    assert codes(admin.verify(sample.shampoo)) == {"not_pruned"}


@pytest.mark.slow
def test_memory_does_not_grow_with_the_history(sample: SampleProfile, small_pages: None) -> None:
    peaks = []
    for _ in range(2):
        create_batch(sample, 1000)
        tracemalloc.start()
        try:
            assert admin.verify(sample.shampoo) == []
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
    assert peaks[1] - peaks[0] < 200_000  # keeping every job would take about 1 MB
