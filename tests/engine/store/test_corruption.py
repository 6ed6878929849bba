"""Claims and reads cope with corrupt records and lost indexes. These tests depend on the key layout."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from shampoo_queue import admin
from shampoo_queue.contract.errors import Internal
from tests.contract.helpers import PROJECT, claim_all
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


@contextmanager
def corrupted(queue: Queue, key: str, edit: str) -> Iterator[None]:
    """Apply a command to a key. Afterwards, restore the key and repair the indexes."""
    backup = queue.command("DUMP", key)
    command, *arguments = edit.split()
    queue.command(command, key, *arguments)
    yield
    queue.command("RESTORE", key, 0, backup, "REPLACE")
    admin.doctor(queue.shampoo, repair=True)


def test_event_ids_continue_after_the_profile_hash_is_lost(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.command("DEL", queue.key("profile"))
    (job_id,) = queue.create(conductor, project=PROJECT)
    queue.command("DEL", queue.key("profile"))
    queue.principal("w", "a", "b")
    assert [event.id for event in queue.shampoo.history()] == list(range(1, 7))
    assert conductor.job_claim().job_id == job_id
    # Rebuild the other counters of the deleted hash, for the audit.
    admin.doctor(queue.shampoo, repair=True)


@pytest.mark.parametrize("edit", [("attempts", "many"), ("attempts", "5"), ("state", "?")])
def test_claim_quarantines_a_corrupt_job(
    queue: Queue, clock: Clock, edit: tuple[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    damaged, intact = queue.create(conductor, 2, project=PROJECT)
    key, before = queue.key("job", damaged), read_job(queue.shampoo, damaged)[edit[0]]
    queue.command("HSET", key, *edit)
    claim = conductor.job_claim()
    assert claim.job_id == intact
    assert f"job {damaged} is corrupt" in caplog.text
    assert queue.command("ZRANGE", queue.key("damaged"), 0, -1) == [damaged.encode()]
    assert not conductor.job_claim()
    queue.command("HSET", key, edit[0], str(before))
    admin.doctor(queue.shampoo, repair=True)
    assert conductor.job_claim().job_id == damaged


@pytest.mark.costly
def test_claim_skips_and_reports_many_corrupt_jobs(
    queue: Queue, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    *damaged, intact = queue.create(conductor, 202, project=PROJECT)
    for job_id in damaged:
        queue.command("HSET", queue.key("job", job_id), "state", "?")
    claim = conductor.job_claim()
    assert claim.job_id == intact
    assert [message.split()[1] for message in caplog.messages if "quarantined" in message] == damaged
    for job_id in damaged:
        queue.command("HSET", queue.key("job", job_id), "state", "queued")
    admin.doctor(queue.shampoo, repair=True)


def test_wrong_index_does_not_cause_takeover_of_a_live_lease(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, other = queue.create(conductor, 2, project=PROJECT)
    claim = conductor.job_claim()
    for index in ("ready", "leases"):
        queue.command("ZADD", queue.key(index, PROJECT, "k"), 1, job_id)
    queue.command("ZADD", queue.key("timers"), 1, f"{PROJECT}:k")
    queue.command("HSET", queue.key("profile"), "next_due", 1)
    assert worker.job_claim().job_id == other
    assert not worker.job_claim()
    assert conductor.job_complete(job_id=job_id, outcome="completed", fence=claim.fence).state == "completed"


def test_corrupt_fields_read_as_empty(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    key = queue.key("job", job_id)
    epoch = datetime.fromtimestamp(0, UTC)
    for field, value, unset in (("attempts", "many", 0), ("created_at", "once", epoch), ("due_at", "-5", None)):
        before = queue.command("HGET", key, field)
        queue.command("HSET", key, field, value)
        info = conductor.job(job_id)
        assert (info.kind, getattr(info, field)) == ("k", unset)
        queue.command("HSET", key, field, before) if before else queue.command("HDEL", key, field)


@pytest.mark.parametrize("edited", ["abc", "", "-5", "1e9", "nan"])
def test_corrupt_limit_does_not_break_claims(queue: Queue, clock: Clock, edited: str) -> None:
    conductor, star = queue.principal("c", PROJECT, conductor=True), queue.principal("s", "*")
    queue.shampoo.ops.limit_kind("k", 1)
    queue.command("HSET", queue.key("limits"), "k", edited)
    for client in (conductor, star):
        queue.create(conductor, project=PROJECT)
        (free,) = queue.create(conductor, project=PROJECT, kind="free")
        assert free in [claim.job_id for claim in claim_all(client)]
        client.job_claim(kind="k")
    assert set(queue.shampoo.ops.controls()["limited_kinds"]) == {"k"}
    queue.shampoo.ops.limit_kind("k", None)
    claim_all(conductor)
    assert not queue.command("EXISTS", queue.key("damaged"))


@pytest.mark.parametrize("grant", [PROJECT, "*"])
@pytest.mark.parametrize("kind", [None, "sound"])
def test_lost_index_hides_only_its_own_jobs(queue: Queue, clock: Clock, grant: str, kind: str | None) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", grant)
    (lost,) = queue.create(conductor, project=PROJECT, kind="lost")
    (intact,) = queue.create(conductor, project=PROJECT, kind="sound")
    queue.command("DEL", queue.key("ready", PROJECT, "lost"))
    assert worker.job_claim(kind=kind).job_id == intact
    admin.doctor(queue.shampoo, repair=True)
    assert worker.job_claim().job_id == lost


@pytest.mark.parametrize("edit", ["DEL", "SET text", "HSET state ?"])
def test_corrupt_job_frees_its_group_slot_when_its_lease_expires(queue: Queue, clock: Clock, edit: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    damaged, waiting = (conductor.enqueue(kind="k", project=PROJECT, group="g").job_id for _ in range(2))
    conductor.job_claim(lease_seconds=60)
    with corrupted(queue, queue.key("job", damaged), edit):
        assert not conductor.job_claim()
        clock.advance(60)
        claim = conductor.job_claim()
        assert claim.job_id == waiting
        conductor.job_complete(job_id=waiting, outcome="completed")
    assert conductor.job_claim().job_id == damaged


def test_claim_does_not_report_corrupt_jobs_outside_its_grants(
    queue: Queue, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    conductor, outsider = queue.principal("c", PROJECT, conductor=True), queue.principal("w", "other")
    job_id = conductor.enqueue(kind="k", project=PROJECT, delay_seconds=1).job_id
    with corrupted(queue, queue.key("job", job_id), "DEL"):
        clock.advance(1)
        assert not outsider.job_claim()
        assert job_id not in caplog.text


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_claim_quarantines_a_payload_of_the_wrong_type(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    damaged, intact = queue.create(conductor, 2, project=PROJECT)
    key = queue.key("payload", damaged)
    queue.command("DEL", key)
    queue.command("RPUSH", key, "x")
    claim = conductor.job_claim()
    assert claim.job_id == intact
    assert f"job {damaged} is corrupt" in caplog.text
    queue.command("SET", key, "")
    admin.doctor(queue.shampoo, repair=True)


def test_paused_projects_hide_no_work_in_a_rebuilt_rotation(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a", "b", "c", conductor=True)
    *_, (job_id,) = (queue.create(conductor, project=project) for project in "abc")
    queue.command("DEL", queue.key("rotation", ""))
    admin.doctor(queue.shampoo, repair=True)
    for project in "ab":
        queue.shampoo.ops.pause("project", project)
    assert conductor.job_claim().job_id == job_id


@pytest.mark.parametrize("group", [None, "g"])
def test_lease_that_could_not_be_indexed_still_expires(queue: Queue, clock: Clock, group: str | None) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.enqueue(kind="k", project=PROJECT, group=group).job_id
    leases = queue.key("leases", PROJECT, "k")
    queue.command("SET", leases, "text")
    with pytest.raises(Internal):
        conductor.job_claim(lease_seconds=60)
    queue.command("DEL", leases)
    assert not conductor.job_claim()
    clock.advance(60)
    assert conductor.job_claim().job_id == job_id
