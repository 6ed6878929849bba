"""Doctor finds each kind of corruption, repairs indexes and counters, and leaves damaged records alone."""

from __future__ import annotations

import pytest

from shampoo_queue import admin
from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.storage.keys import SCHEMA
from tests.admin.helpers import codes, corrupt, create_batch, prune, read_events, repair, write_events
from tests.support.queue import Queue
from tests.support.sample_profile import SampleProfile

REPAIRABLE = {
    "deadline_mismatch": [
        "HDEL job:{claimed} lease_until",
        "HSET job:{claimed} lease_until 5",
        "HSET job:{queued} lease_until 5",
        "HSET job:{completed} due_at 5",
    ],
    "index_missing": [
        "DEL running:claimed",
        "DEL ready:p:claimed",
        "DEL ready:q%3Ar:odd:kind",
        "DEL exhausted",
        "DEL kinds:p",
        "DEL projects",
        "DEL projects_of:build",
        "DEL jobs_of:{open_lane}",
        "DEL lanes:open:all:",
        "DEL newest",
        "DEL principals",
        "DEL joined:worker",
        "DEL turns",
        "DEL limits",
        "DEL drained",
        "HDEL profile drained",
        "HDEL profile quotas",
    ],
    "index_stale": [
        "ZADD running:build 5 x",
        "ZADD running:queued 5 {queued}",
        "ZADD running:build 5 {claimed}",
        "ZADD ready:p:build 5 000000000001:x",
        "ZADD exhausted 5 x",
        "ZADD damaged 5 x",
        "ZADD damaged 5 {completed}",
        "ZADD projects 5 000000000001:x",
        "ZADD jobs_of:{open_lane} 5 x",
        "ZADD lanes:open:all: 5 x",
        "ZADD lanes:open:all: 5 {done_lane}",
        "ZADD newest 5 x",
        "ZADD tokens 5 x",
        "ZADD carried 5 x",
        "HSET checkpoint x y",
        "HSET joined:worker x p",
        "HSET limits x 1",
        "HSET drained x:y 1",
        "HSET turns x 1",
        "HSET backlog x 1",
    ],
    "index_mismatch": [
        "ZADD exhausted 5 {exhausted}",
        "ZADD running:claimed 5 {claimed}",
        "ZINCRBY newest -1 {quorum}",
        "ZADD principals 2 boss",
        "HSET turns p 1",
    ],
    "counter_mismatch": [
        "DEL backlog",
        "HSET backlog jobs:p inf bytes:p nan",
        "HSET backlog jobs:p " + "9" * 30,
        "HSET profile ended 77",
        "HSET profile ended inf ended_bytes nan",
        "HDEL profile ended_bytes",
        "HSET profile history_bytes 7",
        "HSET profile history_bytes 1e9",
        "HSET job:{failed} bytes 9999",
        "ZINCRBY newest -1 ''",
    ],
    "profile_mismatch": [
        "HSET profile seq 7",
        "HSET profile seq 9999",
        "HSET profile seq x",
        "HSET profile head " + "0" * 40,
        "HDEL profile schema",
        "HSET profile checkpoint 1000000",
        "HSET profile checkpoint x",
        "HSET profile pruned 1000000",
        "HSET profile pruned x",
    ],
    "record_altered": ["HDEL profile last_event"],
    "orphan_payload": ["SET payload:x y"],
    "wrong_type": ["SET turns x", "SET backlog x", "SET carried x", "HSET maintenance x y"],
    "wrong_ttl": ["EXPIRE job:{queued} 3600", "LPUSH wake:x 1"],
}
UNREPAIRABLE = {
    "unknown_key": ["SET notes x", "SET limits:copy x"],
    "unknown_field": ["HSET job:{queued} note x"],
    "wrong_type": ["SET profile x", "SET history x", "SET job:{queued} x"],
    "content_altered": ["APPEND payload:{queued} !"],
    "record_without_history": ["HSET principal:intruder state live grant:* 1 last_event 1"],
    "record_invalid": [
        "HSET token:{token} digest x",
        "HSET job:{queued} state x; DEL history",
        "HSET job:{queued} changed_at x; DEL history",
        "HSET lane:{open_lane} state x; DEL history",
    ],
    "events_missing": ["XDEL history 1-0"],
    "profile_mismatch": ["HSET profile checkpoint 9 checkpoint_link x", f"HSET profile schema {SCHEMA + 1}"],
}


def cases(table: dict[str, list[str]]) -> list[tuple[str, str]]:
    return [(code, damage) for code, damages in table.items() for damage in damages]


@pytest.mark.parametrize("engine", ["embedded", "memory", "redis7", "cluster"], indirect=True)
def test_check_and_repair_on_every_backend(queue: Queue) -> None:
    assert admin.doctor(queue.shampoo) == []
    sample = SampleProfile(queue)
    create_batch(sample)
    assert admin.doctor(queue.shampoo) == []
    corrupt(sample, "DEL ready:p:claimed; DEL backlog; DEL newest")
    assert repair(sample) == []


@pytest.mark.parametrize(("code", "damage"), cases(REPAIRABLE))
def test_repairable_damage(sample: SampleProfile, code: str, damage: str) -> None:
    corrupt(sample, damage)
    assert code in codes(admin.doctor(sample.shampoo)) <= admin.CODES.keys()
    assert repair(sample) == []
    assert read_events(sample)[-1]["event"] == "profile.repaired"
    assert sample.queue.problems() == []


@pytest.mark.parametrize(("code", "damage"), cases(UNREPAIRABLE))
def test_unrepairable_damage_comes_with_advice(sample: SampleProfile, code: str, damage: str) -> None:
    corrupt(sample, damage)
    assert code in codes(admin.doctor(sample.shampoo)) <= admin.CODES.keys()
    remaining = repair(sample)
    assert remaining and all(finding.advice for finding in remaining)


def test_wrong_ready_score_is_repaired(sample: SampleProfile) -> None:
    index = sample.key("ready", "p", "queued")
    (member,) = sample.command("ZRANGE", index, 0, 0)
    sample.command("ZADD", index, 9, member)
    assert repair(sample) == []
    assert sample.queue.problems() == []


@pytest.mark.parametrize(
    "damage",
    [
        "DEL job:{claimed}",
        "DEL lane:{open_lane}",
        "DEL quorum:{quorum}",
        "DEL kind:paused",
        "HSET job:{claimed} state queued",
        "HSET job:{claimed} state queued last_event 1",
        "HSET job:{queued} state completed",
        "HSET job:{queued} kind build",
    ],
)
@pytest.mark.parametrize("trimmed", [False, True])
def test_repair_does_not_follow_a_damaged_record(sample: SampleProfile, damage: str, trimmed: bool) -> None:
    if trimmed:
        prune(sample, keep_history=1)
    record = sample.key(*damage.format(**sample.ids).split()[1].split(":"))
    backup = sample.command("DUMP", record)
    corrupt(sample, damage)
    before = sample.queue.contents()
    remaining = repair(sample)
    assert remaining and all("backup" in finding.advice for finding in remaining)
    after = sample.queue.contents()
    changed = {key.split(":")[2] for key in before | after if before.get(key) != after.get(key)}
    assert changed <= {"profile", "history", "backlog", "replay"}

    sample.command("RESTORE", record, 0, backup, "REPLACE")
    assert repair(sample) == []
    assert sample.queue.problems() == []


@pytest.mark.parametrize("damage", ["HDEL job:{claimed} lease_until", "DEL ready:p:claimed", "DEL running:claimed"])
def test_lease_survives_the_loss_of_one_copy(sample: SampleProfile, damage: str) -> None:
    before = sample.shampoo.ops.job(sample.ids["claimed"])
    corrupt(sample, damage)
    repair(sample)
    assert sample.shampoo.ops.job(sample.ids["claimed"]) == before
    assert not sample.star.job_claim(kind="claimed").claimed


def test_claim_without_any_deadline_becomes_claimable(sample: SampleProfile) -> None:
    """A claimed job with no expiry record must not be stuck forever."""
    corrupt(sample, "HDEL job:{claimed} lease_until; DEL ready:p:claimed; DEL running:claimed")
    assert repair(sample) == []
    assert sample.star.job_claim(kind="claimed").attempts == 2


def test_job_stays_quarantined_until_its_payload_is_restored(sample: SampleProfile) -> None:
    corrupt(sample, "SET payload:{queued} cut")
    assert not sample.star.job_claim(kind="queued").claimed
    assert codes(repair(sample)) == {"content_altered"}
    corrupt(sample, "SET payload:{queued} 'über\n'")
    assert repair(sample) == []
    assert sample.star.job_claim(kind="queued").claimed


@pytest.mark.parametrize(
    "damage", ["HSET profile checkpoint 1", "HDEL profile checkpoint", "HSET profile pruned 1000000", "DEL carried"]
)
def test_retention_bookkeeping_is_restored(sample: SampleProfile, damage: str) -> None:
    sample.shampoo.ops.change_setting("keep_jobs", 1)
    sample.shampoo.ops.change_setting("keep_history", 10)
    sample.shampoo.execute(Maintenance(sample.queue.profile).once())
    before = sample.command("HMGET", sample.key("profile"), "checkpoint", "pruned")
    assert all(before)
    corrupt(sample, damage)
    assert repair(sample) == []
    assert sample.command("HMGET", sample.key("profile"), "checkpoint", "pruned") == before
    assert sample.queue.problems() == []


@pytest.mark.parametrize("damage", ["HDEL profile head", "HSET profile head x", "HINCRBY profile seq -2"])
def test_head_and_seq_are_restored_after_a_batch(sample: SampleProfile, damage: str) -> None:
    create_batch(sample)
    corrupt(sample, damage)
    assert repair(sample) == []
    assert sample.queue.problems() == []


def test_repair_does_not_hide_an_altered_batch(sample: SampleProfile) -> None:
    create_batch(sample)
    *events, last = read_events(sample)
    write_events(sample, [*events, last | {"actor": "b0ss"}])
    assert codes(repair(sample)) == {"event_altered"}


def test_repair_does_not_adopt_an_appended_event(sample: SampleProfile) -> None:
    events = read_events(sample)
    write_events(sample, [*events, events[-1] | {"number": str(len(events) + 1), "entity_id": "x"}], relink=True)
    sample.command("HSET", sample.key("profile"), "head", events[-1]["link"])
    assert "event_altered" in codes(repair(sample))
    assert sample.star.job_claim().claimed


def test_large_index_is_repaired_in_batches(sample: SampleProfile) -> None:
    corrupt(sample, "ZADD exhausted " + " ".join(f"5 x{n}" for n in range(700)))
    assert len(admin.doctor(sample.shampoo, repair=True)) == 700
    assert sample.queue.problems() == []


def test_invalid_utf8_is_reported(sample: SampleProfile) -> None:
    sample.command("ZADD", sample.key("exhausted"), 5, b"\xff")
    sample.command("HSET", sample.key("job", sample.ids["completed"]), "kind", b"\xff")
    assert codes(repair(sample)) == {"index_stale", "content_altered"}
