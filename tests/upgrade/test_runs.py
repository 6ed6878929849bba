"""A profile that 0.4.0 made: until it is migrated nothing is written that 0.4.0 does not know."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor as Threads

import pytest
import redis

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.storage import keys
from tests.conftest import REAL
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.upgrade.test_side_by_side import walk

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)
JOB = {"kind": "k", "project": "p"}


@pytest.fixture
def older(queue: Queue) -> Queue:
    """A profile of the schema before, with a lane that `newest` knows nothing of."""
    queue.principal("c", "p", conductor=True)
    queue.command("HSET", queue.key("profile"), "schema", str(keys.RUNS - 1))
    queue.shampoo.client("c").lane_create(quorum_id=queue.shampoo.registry.open_quorum("p", ["c"]))
    return queue


def work(queue: Queue) -> None:
    """Create, release, end and claim in batches."""
    client = queue.shampoo.client("c")
    assert not [one for one in client.create_many([JOB] * 120) if isinstance(one, ToolError)]
    claims = client.claim_many(60)
    assert len(claims) == 60
    assert not [one for one in client.complete_many((claim, None) for claim in claims) if isinstance(one, ToolError)]


def links(queue: Queue) -> list[bytes]:
    return [fields[-1] for _, fields in queue.command("XRANGE", queue.key("history"), "-", "+")]


def test_before_the_migration_every_event_has_a_link(older: Queue) -> None:
    work(older)
    assert {len(link) for link in links(older)} == {40}
    assert not older.command("EXISTS", older.key("newest"))
    assert walk(older.shampoo.ops.verify_page, "differences") == []
    assert walk(older.shampoo.ops.doctor_page, "drifts") == []


def test_the_migration_takes_one_step_and_batches_are_runs_from_then_on(older: Queue) -> None:
    work(older)
    page = older.shampoo.ops.migrate_page()
    assert (page.from_schema, page.to_schema, page.migrated, page.cursor) == (keys.RUNS - 1, keys.SCHEMA, True, None)
    assert not older.shampoo.ops.migrate_page().migrated
    work(older)
    assert b"" in links(older)
    assert walk(older.shampoo.ops.verify_page, "differences") == []
    (drift,) = walk(older.shampoo.ops.doctor_page, "drifts", repair=True)
    assert drift.code == "newest_lags"
    assert walk(older.shampoo.ops.doctor_page, "drifts") == []


def test_a_user_whom_an_older_access_list_binds_is_woken_all_the_same(queue: Queue) -> None:
    """What a new version asks for beside what the one before did must not stop a rolling upgrade."""
    creator = queue.principal("c", "p", conductor=True)
    queue.command("ACL", "SETUSER", "bound", "on", ">secret", "~*", "&*", "+@all", "-lpop", "-zmscore")
    known = queue.shampoo._transport._pool
    pool = redis.ConnectionPool(
        connection_class=known.connection_class,
        **{**known.connection_kwargs, "username": "bound", "password": "secret"},
    )
    try:
        with (
            Shampoo.connect(redis.Redis(connection_pool=pool), profile=queue.profile) as shampoo,
            Threads(1) as threads,
        ):
            for _ in range(3):
                claiming = threads.submit(shampoo.client("c").claim_wait, "k", timeout=60)
                wait_until(lambda: bool(queue.command("EXISTS", queue.key("waiting", "k"))), "somebody waits")
                created = creator.job_create(kind="k", project="p")
                assert claiming.result(60).job_id == created.job_id
    finally:
        pool.disconnect()
        queue.command("ACL", "DELUSER", "bound")
