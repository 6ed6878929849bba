"""Where two records differ, the doctor believes the one that a third proves, and ends nothing by the other."""

from __future__ import annotations

from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.operations.replay import link_of
from tests.admin.doctor.scene import Scene
from tests.admin.doctor.test_drifts import every_engine, job, trim_all, trimmed_and_edited


@every_engine
def test_an_edited_checkpoint_ends_no_job_that_its_indexes_know(stage: Scene) -> None:
    trimmed_and_edited(stage)
    job_id, facts = job(stage, "claimed", "build")
    stage.repair()
    assert stage.jobs()[job_id] == facts


@every_engine
def test_a_job_that_was_set_aside_for_its_payload_stays_there(stage: Scene) -> None:
    (job_id,) = stage.queue.create(stage.shampoo.client("boss"), kind="cut", project="p", payload="whole")
    stage.command("SET", stage.key("payload", job_id), "cut")
    assert not stage.shampoo.client("star").job_claim(kind="cut").claimed
    assert {(drift.code, bool(drift.beyond)) for drift in stage.repair()} == {("payload_altered", True)}
    stage.command("SET", stage.key("payload", job_id), "whole")
    assert stage.repair() == []
    assert stage.shampoo.client("star").job_claim(kind="cut").job_id == job_id


@every_engine
def test_a_trimmed_job_whose_state_was_edited_is_put_back(stage: Scene) -> None:
    trim_all(stage)
    job_id, facts = job(stage, "claimed", "build")
    stage.command("HSET", stage.key("job", job_id), "state", "completed")
    assert stage.repair() == []
    assert stage.jobs()[job_id] == facts


@every_engine
def test_the_checkpoint_is_mended_where_its_link_proves_it(stage: Scene) -> None:
    trim_all(stage)
    profile = stage.key("profile")
    before = stage.command("HMGET", profile, "checkpoint")
    for edited in ("1", "1000000", "x"):
        stage.command("HSET", profile, "checkpoint", edited)
        assert "counter_differs" not in stage.codes()
        assert stage.repair() == []
        assert stage.command("HMGET", profile, "checkpoint") == before
    stage.command("HDEL", profile, "checkpoint")
    assert stage.repair() == []
    assert stage.command("HMGET", profile, "checkpoint") == before
    assert stage.queue.problems() == []


@every_engine
def test_pruned_is_mended_to_what_its_events_tell(stage: Scene) -> None:
    stage.shampoo.ops.change_setting("keep_jobs", 1)
    stage.shampoo.execute(Maintenance(stage.queue.profile).once())
    before = stage.command("HGET", stage.key("profile"), "pruned")
    assert int(before) > 0
    stage.command("HSET", stage.key("profile"), "pruned", "1000000")
    assert stage.repair() == []
    assert stage.command("HGET", stage.key("profile"), "pruned") == before


@every_engine
def test_an_event_that_was_put_behind_the_chain_ends_no_job(stage: Scene) -> None:
    job_id, facts = job(stage, "claimed", "build")
    ((number, last),) = stage.command("XREVRANGE", stage.key("history"), "+", "-", "COUNT", 1)
    told = {name.decode(): b"" for name in last[:-2:2]} | {"event": b"job.completed", "entity_id": job_id.encode()}
    told |= {"from": b"claimed", "to": b"completed", "attempts": facts["attempts"].encode()}
    told |= {"fence": facts["fence"].encode(), "prev": facts["last_event"].encode(), "at": last[11]}
    forged = int(number.partition(b"-")[0]) + 1
    link = link_of(last[-1].decode(), forged, list(told.values()))
    fields = [part for field in told.items() for part in field]
    stage.command("XADD", stage.key("history"), f"{forged}-0", *fields, "link", link)
    left = stage.repair()
    assert f"event {forged} is not what was written" in {drift.says for drift in left}
    assert all(drift.beyond for drift in left), left
    assert stage.jobs()[job_id]["state"] == "claimed"
    assert stage.end_all() == []
