"""Verify detects changes to records, events and the checkpoint."""

from __future__ import annotations

import json
import tracemalloc

import pytest

from shampoo_queue import admin
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.operations.replay import MAX_RUN_EVENTS
from tests.admin.helpers import codes, corrupt, create_batch, prune, read_events, write_events
from tests.support.queue import Queue
from tests.support.sample_profile import SampleProfile

# test_replay.py covers the comparison of every field.
RECORD_DAMAGE = [
    ("record_altered", "HSET job:{claimed} owner x"),
    ("record_altered", "HDEL job:{cancelled} reason"),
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
    ("content_altered", "HSET lane:{open_lane} assignee boss"),
    ("record_lost", "DEL job:{queued}"),
    ("record_lost", "DEL job:{completed}"),
    ("record_lost", "DEL lane:{done_lane}"),
    ("record_lost", "DEL principal:idle"),
    ("wrong_type", "SET job:{queued} x"),
    *(("wrong_type", f"SET {key} x") for key in ("profile", "history", "carried", "checkpoint")),
]


def test_intact_profile_has_no_findings(sample: SampleProfile) -> None:
    assert admin.verify(sample.shampoo, payloads=True) == []


def test_empty_profile_has_no_findings(queue: Queue) -> None:
    assert admin.verify(queue.shampoo) == []
    assert admin.history_head(queue.shampoo) == (0, "")


@pytest.mark.parametrize("keep", [1, 10, 40, 1000])
def test_every_entity_is_compared_once(sample: SampleProfile, small_pages: None, keep: int) -> None:
    create_batch(sample, 20)
    entities = {(event["event"].split(".")[0], event["entity_id"]) for event in read_events(sample)}
    prune(sample, keep_history=keep)
    *_, last = admin.scan_pages(sample.shampoo, admin.ScanState("verify", payloads=True))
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
    ("code", "damage"),
    [
        ("content_altered", "SET payload:{queued} other"),
        ("content_altered", "DEL payload:{completed}"),
        ("content_altered", "HSET job:{queued} kind other"),
        ("wrong_type", "DEL payload:{queued}; HSET payload:{queued} a b"),
    ],
)
def test_payloads_are_checked_on_request(sample: SampleProfile, code: str, damage: str) -> None:
    corrupt(sample, damage)
    assert admin.verify(sample.shampoo) == []
    assert codes(admin.verify(sample.shampoo, payloads=True)) == {code}


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("XDEL history 2-0", "event 2 is missing"),
        ("XTRIM history MINID 21", "events 1 to 20 are missing"),
        ("DEL history", "all events are missing"),
        ("DEL history; DEL profile", "all events are missing"),
    ],
)
def test_missing_events_are_reported_once(sample: SampleProfile, damage: str, message: str) -> None:
    corrupt(sample, damage)
    assert [finding.message for finding in admin.verify(sample.shampoo)] == [message]


def test_truncated_history(sample: SampleProfile) -> None:
    write_events(sample, read_events(sample)[:-2])
    assert codes(admin.verify(sample.shampoo)) == {"events_missing"}


@pytest.mark.parametrize("field", EVENT_FIELDS)
def test_hash_chain_covers_every_field(sample: SampleProfile, field: str) -> None:
    create_batch(sample)
    create_batch(sample)
    original = read_events(sample)
    # A single event; the first, a middle and the last event of a batch; and the newest event.
    for index in (-9, -8, -7, -5, -1):
        events = list(original)
        events[index] = events[index] | {field: "job.released" if field == "event" else "1"}
        write_events(sample, events)
        assert "event_altered" in codes(admin.verify(sample.shampoo)), index


@pytest.mark.parametrize("order", [(0, 2, 1, 3), (1, 0, 2, 3), (0, 1, 3), (0, 1, 1, 2, 3)])
def test_reordered_removed_or_inserted_events(sample: SampleProfile, order: tuple[int, ...]) -> None:
    create_batch(sample)
    create_batch(sample)
    events = read_events(sample)
    events[-8:-4] = [events[index - 8] for index in order]
    write_events(sample, [event | {"number": str(number)} for number, event in enumerate(events, 1)])
    assert "event_altered" in codes(admin.verify(sample.shampoo))


def test_malformed_entries_do_not_stop_the_scan(sample: SampleProfile, small_pages: None) -> None:
    events = read_events(sample)
    del events[10]["link"]
    events[12]["event"] = "job.vanished"
    events[20:20] = [{"number": f"20-{n}", "event": "x"} for n in range(1, 21)]
    write_events(sample, events)
    corrupt(sample, "DEL job:{queued}")
    assert [finding.code for finding in admin.verify(sample.shampoo)] == ["event_malformed"] * 22 + ["record_lost"]


def test_too_many_events_without_a_link(sample: SampleProfile) -> None:
    create_batch(sample, MAX_RUN_EVENTS)
    first, *rest = read_events(sample)
    write_events(sample, [first, *(event | {"link": ""} for event in rest)])
    (finding,) = admin.verify(sample.shampoo)
    assert finding.message.startswith(f"event {MAX_RUN_EVENTS + 1} and")


def test_long_batch_is_split_into_runs(sample: SampleProfile, monkeypatch: pytest.MonkeyPatch) -> None:
    size = 2 * MAX_RUN_EVENTS
    monkeypatch.setattr("shampoo_queue.operations.batches.MAX_JOBS_PER_SCRIPT", size)
    create_batch(sample, size)
    assert [index for index, event in enumerate(read_events(sample)[-size:]) if event["link"]] == [0, MAX_RUN_EVENTS]
    corrupt(sample, "HDEL profile head")
    assert codes(admin.doctor(sample.shampoo, repair=True)) == {"profile_mismatch"}
    prune(sample, keep_history=1)
    assert len(read_events(sample)) == 1


def test_chain_continues_after_seq_and_head_are_lost(sample: SampleProfile) -> None:
    create_batch(sample)
    assert [bool(event["link"]) for event in read_events(sample)[-5:]] == [True, True, False, False, False]
    corrupt(sample, "HDEL profile seq head")
    create_batch(sample)
    assert admin.verify(sample.shampoo) == []


def test_expect_detects_a_forged_chain(sample: SampleProfile) -> None:
    create_batch(sample)
    head = admin.history_head(sample.shampoo)
    create_batch(sample)
    assert admin.verify(sample.shampoo, expect=head) == []
    assert codes(admin.verify(sample.shampoo, expect=(100_000, head[1]))) == {"unexpected_head"}
    first, *rest = read_events(sample)
    write_events(sample, [first | {"holder": "elsewhere"}, *rest], relink=True)
    assert admin.verify(sample.shampoo) == []
    assert codes(admin.verify(sample.shampoo, expect=head)) == {"unexpected_head"}


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("actor", "mallory", "record_altered"),
        ("from", "claimed", "event_contradiction"),
        *(("prev", value, "previous_event_missing") for value in ("1", "99999", "x")),
    ],
)
def test_forged_event_with_a_valid_chain(
    sample: SampleProfile, small_pages: None, field: str, value: str, code: str
) -> None:
    events = read_events(sample)
    *_, claim = (event for event in events if event["entity_id"] == sample.ids["claimed"])
    claim[field] = value
    write_events(sample, events, relink=True)
    assert codes(admin.verify(sample.shampoo)) == {code}


@pytest.mark.parametrize(
    ("code", "damage"),
    [
        ("checkpoint_invalid", "HSET checkpoint job:{queued} x"),
        ("checkpoint_invalid", "HSET checkpoint job:{queued} []"),
        ("checkpoint_invalid", "HDEL checkpoint job:{queued}"),
        ("index_missing", "DEL carried"),
        ("event_altered", "HSET profile checkpoint_link x"),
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
