"""A profile that 0.3.0 wrote becomes one of this version, in bounded steps, on a queue at work; and only once."""

from __future__ import annotations

import pytest

from shampoo_queue.admin.doctor.holding import Held
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.storage import keys
from tests.admin.doctor.scene import Scene
from tests.admin.doctor.test_live import Load
from tests.conftest import REAL

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)


def age(stage: Scene) -> None:
    """Take away what 0.3.0 did not write: links, the length of payloads, counters, the schema."""
    history = stage.key("history")
    entries = stage.command("XRANGE", history, "-", "+")
    stage.command("DEL", history, stage.key("backlog"), stage.key("newest"))
    for number, fields in entries:
        stage.command("XADD", history, number, *fields[: 2 * (len(EVENT_FIELDS) - 1)])
    for job_id in stage.jobs():
        stage.command("HDEL", stage.key("job", job_id), "bytes")
    stage.command("HDEL", stage.key("profile"), "head", "history_bytes", "ended", "ended_bytes", "schema")


def migrate(stage: Scene) -> tuple[int, bool]:
    page, steps = stage.shampoo.ops.migrate_page(), 0
    while page.cursor is not None:
        page, steps = stage.shampoo.ops.migrate_page(page.cursor), steps + 1
    if page.migrated:
        learn_lanes(stage)
    return steps, page.migrated


def learn_lanes(stage: Scene) -> None:
    """Let the doctor write which lanes are the newest, as an operator does once after a migration."""
    assert {drift.code for drift in stage.walk(repair=True)} <= {"newest_lags"}


@every_engine
def test_an_old_profile_gets_lengths_counters_and_the_schema(stage: Scene) -> None:
    age(stage)
    assert migrate(stage)[1]
    (event,) = [event for event in stage.shampoo.history(limit=1000) if event["event"] == "profile.migrated"]
    assert (event.from_, event.to) == ("1", str(keys.SCHEMA))
    assert stage.walk() == []
    assert stage.differences() == 0
    assert stage.end_all() == []
    assert stage.walk() == []


@every_engine
def test_a_profile_of_this_schema_has_nothing_to_migrate(stage: Scene) -> None:
    before = stage.queue.contents()
    page = stage.shampoo.ops.migrate_page()
    assert (page.from_schema, page.to_schema, page.migrated, page.cursor) == (keys.SCHEMA, keys.SCHEMA, False, None)
    assert stage.queue.contents() == before


@every_engine
def test_the_doctor_finds_no_drift_in_an_old_profile_that_nobody_migrated(stage: Scene) -> None:
    age(stage)
    assert stage.walk() == []
    stage.shampoo.registry.add_task()
    assert stage.walk() == []


@every_engine
def test_a_migration_goes_on_beside_a_queue_at_work(stage: Scene) -> None:
    age(stage)
    with Load(stage, callers=2) as load:
        assert migrate(stage)[1]
    assert load.failed == []
    assert stage.walk() == []
    assert stage.differences() == 0


@every_engine
def test_a_broken_off_migration_begins_again(stage: Scene) -> None:
    age(stage)
    page = stage.shampoo.ops.migrate_page()
    while page.cursor is not None and page.cursor["stage"] != "end":
        page = stage.shampoo.ops.migrate_page(page.cursor)
    stale = page.cursor
    assert stale is not None
    stage.shampoo.ops.end_maintenance(stale["lease"], 0, 0)  # as it expires by itself in seconds
    assert migrate(stage)[1]
    assert not stage.shampoo.ops.migrate_page(stale).migrated
    assert stage.walk() == []


@every_engine
def test_of_two_migrations_one_counts(stage: Scene) -> None:
    age(stage)
    other, page = None, stage.shampoo.ops.migrate_page()
    with pytest.raises(Held, match="keeps this profile's maintenance"):
        stage.shampoo.ops.migrate_page()
    while page.cursor is not None:
        if page.cursor["stage"] == "end" and other is None:  # behind its back, as if its lease had expired
            stage.command("DEL", stage.key("maintenance"))
            other = migrate(stage)
        page = stage.shampoo.ops.migrate_page(page.cursor)
    assert other is not None
    assert other[1]
    assert not page.migrated
    assert stage.walk() == []
    assert stage.differences() == 0


@every_engine
def test_a_sum_is_added_only_upon_what_was_counted(stage: Scene) -> None:
    age(stage)
    page = stage.shampoo.ops.migrate_page()
    while page.cursor is not None and page.cursor["stage"] != "end":
        page = stage.shampoo.ops.migrate_page(page.cursor)
    assert page.cursor is not None
    stage.shampoo.ops.change_setting("keep_jobs", 99)
    still = [value or "" for value in page.cursor["count"]["still"]]
    move = stage.doctor._operator.move("profile_migrate", "1", "1", *still, "backlog", "jobs:p", "7")
    assert stage.shampoo.execute(move) == 0
    while page.cursor is not None:
        page = stage.shampoo.ops.migrate_page(page.cursor)
    assert page.migrated
    learn_lanes(stage)
    assert stage.walk() == []


@pytest.mark.parametrize("engine", REAL[:1], indirect=True)
def test_another_schema_is_refused(stage: Scene) -> None:
    with pytest.raises(InvalidArgument, match=f"schema {keys.SCHEMA}"):
        stage.shampoo.ops.migrate_page(to_schema=keys.SCHEMA + 1)
    with pytest.raises(InvalidArgument, match="cursor"):
        stage.shampoo.ops.migrate_page({"stage": "elsewhere"})
