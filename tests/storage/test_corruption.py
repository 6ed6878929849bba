"""Claims, reads and `expire` cope with corrupt records and lost indexes. These tests depend on the key layout."""

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import Internal
from tests.contract.helpers import PROJECT, claim_all, create_lane, exhaust_attempts
from tests.support.queue import Clock, Queue
from tests.support.records import read_job

INDEXES = ("ready", "kinds", "projects", "projects_of", "exhausted", "jobs_of")


def populate(queue: Queue, clock: Clock) -> Client:
    """Create queued, claimed, expired, exhausted and finished jobs in two projects. Return the conductor."""
    conductor = queue.principal("c", PROJECT, "a:b", conductor=True)
    exhaust_attempts(queue, conductor, clock)
    exhaust_attempts(queue, conductor, clock, "released")
    for project in (PROJECT, "a:b"):
        for kind in ("k", "l"):
            queue.create(conductor, 3, project=project, kind=kind)
    for kind, lease in (("k", 1), ("l", 300)):
        conductor.job_claim(kind=kind, lease_seconds=lease)
    conductor.job_complete(job_id=conductor.job_claim(kind="l").job_id, outcome="failed")
    clock.advance(1)
    return conductor


def test_event_ids_continue_after_the_counter_is_lost(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.command("DEL", queue.key("profile"))
    (job_id,) = queue.create(conductor, project=PROJECT)
    queue.command("DEL", queue.key("profile"))
    queue.principal("w", "a", "b")
    assert [event.id for event in queue.shampoo.history()] == list(range(1, 7))
    assert conductor.job_claim().job_id == job_id
    # Rebuild the other counters of the deleted hash, for the audit.
    admin.doctor(queue.shampoo, repair=True)


@pytest.mark.parametrize("edit", [("attempts", "many"), ("attempts", "5"), ("state", "failed"), ("kind", "other")])
def test_claim_quarantines_a_corrupt_job(queue: Queue, clock: Clock, edit: tuple[str, str]) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    damaged, intact = queue.create(conductor, 2, project=PROJECT)
    key, before = queue.key("job", damaged), read_job(queue.shampoo, damaged)[edit[0]]
    queue.command("HSET", key, *edit)
    claim = conductor.job_claim()
    assert (claim.job_id, claim.meta.damaged) == (intact, (damaged,))
    assert queue.command("ZRANGE", queue.key("damaged"), 0, -1) == [damaged.encode()]
    assert not conductor.job_claim()
    queue.command("HSET", key, edit[0], str(before))
    queue.shampoo.ops.expire()
    assert conductor.job_claim().job_id == damaged


def test_claim_skips_and_reports_many_corrupt_jobs(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    *damaged, intact = queue.create(conductor, 202, project=PROJECT)
    for job_id in damaged:
        queue.command("HSET", queue.key("job", job_id), "state", "?")
    claim = conductor.job_claim()
    assert (claim.job_id, list(claim.meta.damaged)) == (intact, damaged)
    for job_id in damaged:
        queue.command("HSET", queue.key("job", job_id), "state", "queued")
    queue.shampoo.ops.expire()


def test_wrong_index_does_not_cause_takeover_of_a_live_lease(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    claim = conductor.job_claim()
    for index in (("ready", PROJECT, "k"), ("kinds", PROJECT), ("projects",), ("projects_of", "k")):
        (member,) = queue.command("ZRANGE", queue.key(*index), 0, -1)
        queue.command("ZADD", queue.key(*index), clock.now, member.decode())
    assert not worker.job_claim()
    assert conductor.job_complete(job_id=job_id, outcome="completed", fence=claim.fence).state == "completed"


@pytest.mark.parametrize("lost", ["ready", "kinds", "projects", "projects_of"])
def test_reindexing_keeps_the_due_time(queue: Queue, clock: Clock, lost: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = conductor.job_create(kind="k", project=PROJECT, delay_seconds=60).job_id
    before = queue.contents()
    names = {"ready": (PROJECT, "k"), "kinds": (PROJECT,), "projects": (), "projects_of": ("k",)}
    queue.command("DEL", queue.key(lost, *names[lost]))
    clock.advance(30)
    assert queue.shampoo.ops.expire().reindexed == 1
    clock.advance(-30)
    assert queue.contents() == before
    clock.advance(59.999)
    assert not conductor.job_claim()
    clock.advance(0.001)
    assert conductor.job_claim().job_id == job_id


def test_corrupt_fields_read_as_empty(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    key = queue.key("job", job_id)
    for field, value in (("attempts", "many"), ("created_at", "once"), ("due_at", "-5")):
        before = queue.command("HGET", key, field)
        queue.command("HSET", key, field, value)
        info = conductor.job(job_id)
        assert (info.kind, getattr(info, field)) == ("k", 0 if field == "attempts" else "")
        queue.command("HSET", key, field, before) if before else queue.command("HDEL", key, field)


def test_corrupt_state_is_an_internal_error(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    queue.command("HSET", queue.key("job", job_id), "state", "asleep")
    with pytest.raises(Internal, match="record is corrupt"):
        conductor.job(job_id)
    queue.command("HSET", queue.key("job", job_id), "state", "queued")


@pytest.mark.parametrize("edited", ["abc", "", "-5", "1e9", "nan"])
def test_corrupt_limit_does_not_break_claims(queue: Queue, clock: Clock, edited: str) -> None:
    conductor, star = queue.principal("c", PROJECT, conductor=True), queue.principal("s", "*")
    queue.command("HSET", queue.key("limits"), "k", edited)
    for client in (conductor, star):
        queue.create(conductor, project=PROJECT)
        (free,) = queue.create(conductor, project=PROJECT, kind="free")
        assert free in [claim.job_id for claim in claim_all(client)]
        client.job_claim(kind="k")
    assert set(queue.shampoo.ops.kind_limits()) == {"k"}
    queue.command("HDEL", queue.key("limits"), "k")
    claim_all(conductor)
    assert not queue.command("EXISTS", queue.key("damaged"))


@pytest.mark.parametrize("broken", ["lost", "stray", "late"])
def test_expire_repairs_the_running_index(queue: Queue, clock: Clock, broken: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.limit_kind("k", 1)
    queue.create(conductor, 2, project=PROJECT)
    claim = conductor.job_claim()
    intact, key = queue.contents(), queue.key("running", "k")
    if broken == "lost":
        queue.command("DEL", key)
    elif broken == "stray":
        queued = next(job for job in queue.create(conductor, project=PROJECT))
        intact = queue.contents()
        queue.command("ZADD", key, clock.now + 10**6, queued)
    else:
        queue.command("ZADD", key, clock.now + 10**6, claim.job_id)
    assert queue.shampoo.ops.expire().reindexed == 1
    assert queue.contents() == intact
    assert queue.shampoo.ops.expire().reindexed == 0
    assert claim_all(conductor) == []


def test_expire_only_counts_in_a_consistent_profile(queue: Queue, clock: Clock) -> None:
    conductor = populate(queue, clock)
    before = queue.contents()
    result = queue.shampoo.ops.expire()
    assert (result.expired, result.exhausted, result.reindexed, result.damaged) == (1, 2, 0, ())
    assert queue.contents() == before
    assert conductor.job_claim(kind="k")


@pytest.mark.parametrize("family", [*INDEXES, "all of them"])
def test_expire_rebuilds_a_lost_index(queue: Queue, clock: Clock, family: str) -> None:
    conductor = populate(queue, clock)
    lane_id = create_lane(queue, conductor)
    _, ended = (conductor.job_create(kind="m", lane_id=lane_id).job_id for _ in range(2))
    queue.shampoo.ops.cancel(ended, "enough")
    before = queue.contents()
    families = INDEXES if family == "all of them" else (family,)
    start = queue.key("profile").removesuffix("profile")
    lost = [key for key in queue.contents() if key.removeprefix(start).partition(":")[0] in families]
    queue.command("DEL", *lost)
    assert queue.shampoo.ops.expire().reindexed > 0
    assert queue.contents() == before
    assert queue.shampoo.ops.expire().reindexed == 0


@pytest.mark.parametrize("grant", [PROJECT, "*"])
@pytest.mark.parametrize("kind", [None, "sound"])
def test_lost_index_hides_only_its_own_jobs(queue: Queue, clock: Clock, grant: str, kind: str | None) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", grant)
    (lost,) = queue.create(conductor, project=PROJECT, kind="lost")
    (intact,) = queue.create(conductor, project=PROJECT, kind="sound")
    queue.command("DEL", queue.key("ready", PROJECT, "lost"))
    assert worker.job_claim(kind=kind).job_id == intact
    queue.shampoo.ops.expire()
    assert worker.job_claim().job_id == lost


def test_expire_quarantines_a_job_until_it_is_repaired(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    intact = queue.contents()
    queue.command("HSET", queue.key("job", job_id), "state", "nowhere")
    for _ in range(2):
        assert queue.shampoo.ops.expire().damaged == (job_id,)
        assert queue.command("ZRANGE", queue.key("damaged"), 0, -1) == [job_id.encode()]
    assert not conductor.job_claim()
    queue.command("HSET", queue.key("job", job_id), "state", "queued")
    assert queue.shampoo.ops.expire().damaged == ()
    assert queue.contents() == intact
    assert conductor.job_claim().job_id == job_id


def test_expire_reindexes_more_than_one_batch(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    created = queue.create(conductor, 600, project=PROJECT)
    before = queue.contents()
    queue.command("DEL", queue.key("ready", PROJECT, "k"), queue.key("kinds", PROJECT), queue.key("projects"))
    queue.command("DEL", queue.key("projects_of", "k"))
    assert queue.shampoo.ops.expire().reindexed == 600
    assert queue.contents() == before
    assert conductor.job_claim().job_id == created[0]
