"""The outbox's rules, for both adapters, on each database, and behind a transaction pooler."""

import asyncio
import gc
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from threading import Barrier, Event
from typing import Any
from unittest.mock import patch

import pytest
import sqlalchemy as sa

from shampoo_queue import current_job
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, Unavailable
from shampoo_queue.operations.jobs.filling import Fill, Opening
from shampoo_queue.operations.outbox import SeededJob, create_seeded
from shampoo_queue.outbox import pending
from shampoo_queue.outbox.sender import Sender
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.sqlalchemy import metadata
from tests.django.helpers import configure_django, describe_database, use_databases
from tests.outbox.helpers import (
    POOL_SIZE,
    Database,
    Rollback,
    Shop,
    behind_pgbouncer,
    create_pooler_engine,
    run_database,
)
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until

SERVERS = ["postgresql", "mariadb", "postgresql_pgbouncer_psycopg"]
SETUPS = [f"{adapter}_{server}" for adapter in ("sqlalchemy", "django") for server in SERVERS]
SETUPS.append("sqlalchemy_postgresql_pgbouncer_asyncpg")

type OpenShop = Callable[..., Shop]


@pytest.fixture(
    scope="module",
    params=[
        "sqlalchemy_sqlite",
        "django_sqlite",
        *(pytest.param(each, marks=pytest.mark.integration) for each in SETUPS),
    ],
)
def _database(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    adapter, vendor, *pooler = request.param.split("_")
    with ExitStack() as stack:
        url = stack.enter_context(run_database(vendor, tmp_path_factory.mktemp("database")))
        direct = sa.create_engine(url)
        stack.callback(direct.dispose)
        if pooler:
            url = stack.enter_context(behind_pgbouncer(url))
        if adapter == "django":
            stack.enter_context(configure_django())
            stack.enter_context(use_databases({"default": describe_database(vendor, str(url.database), url.port)}))
            yield Database(direct, None)
            return
        metadata.create_all(direct)
        engine = create_pooler_engine(url, pooler[-1]) if pooler else sa.create_engine(url)
        stack.callback(getattr(engine, "sync_engine", engine).dispose)
        yield Database(direct, engine)


@pytest.fixture
def database(_database: Database) -> Database:
    with _database.direct.begin() as connection:
        for name in metadata.tables:
            connection.exec_driver_sql(f"DELETE FROM {name}")
    return _database


@pytest.fixture
def _many_writers(database: Database) -> None:
    if database.vendor == "sqlite":
        pytest.skip("SQLite has one writer")


@pytest.mark.parametrize("is_testing", [False, True])
def test_job_is_created_if_and_only_if_its_transaction_commits(
    shop: Shop, database: Database, is_testing: bool
) -> None:
    with ExitStack() as stack:
        if is_testing:
            stack.enter_context(shop.app.testing())
        with database.begin() as transaction:
            undone = [transaction.follow(shop.ship).enqueue(0)]
            raise Rollback
        with database.begin() as transaction:
            ship = transaction.follow(shop.ship)
            kept = [ship.enqueue(1)]
            with transaction.savepoint():
                kept += ship.enqueue_many([(2,), (3,)])
            with transaction.savepoint():
                with transaction.savepoint():
                    undone.append(ship.enqueue(4))
                raise Rollback
            for use in (kept[1].result, kept[1].info, kept[1].cancel):
                with pytest.raises(InvalidArgument, match="when its transaction commits"):
                    use()
            assert shop.list_job_ids() == set()
        assert (shop.list_job_ids(), database.read_rows()) == ({handle.job_id for handle in kept}, [])
        for handle in undone:
            with pytest.raises(JobNotFound, match="has not committed"):
                handle.result()
        if not is_testing:
            shop.app.run(burst=True)
        assert [handle.result(5) for handle in kept] == [1, 2, 3]


def test_rollback_that_the_library_does_not_notice_sends_nothing(shop: Shop, database: Database) -> None:
    with database.begin() as transaction:
        ship = transaction.follow(shop.ship)
        kept = ship.enqueue(1)
        transaction.execute("SAVEPOINT unnoticed")
        ship.enqueue(2)
        transaction.execute("ROLLBACK TO SAVEPOINT unnoticed")
    assert shop.list_job_ids() == {kept.job_id}


@pytest.mark.usefixtures("_many_writers")
def test_first_requests_that_hold_every_connection_send_their_jobs(shop: Shop, database: Database) -> None:
    all_begun = Barrier(POOL_SIZE)

    def request(order: int) -> str:
        with database.begin() as transaction:
            transaction.execute("SELECT 1")
            all_begun.wait(60)
            return str(transaction.follow(shop.ship).enqueue(order).job_id)

    with database.begin() as transaction:
        transaction.execute("SELECT 1")  # an async engine's first connection belongs to one event loop
    with ThreadPoolExecutor(POOL_SIZE) as threads:
        job_ids = set(threads.map(request, range(5 * POOL_SIZE)))
    assert (shop.list_job_ids(), database.read_rows()) == (job_ids, [])


@pytest.mark.usefixtures("_many_writers")
def test_open_transaction_holds_up_no_other(shop: Shop, database: Database) -> None:
    def commit_many() -> set[str]:
        with database.begin() as transaction:
            return {handle.job_id for handle in transaction.follow(shop.ship).enqueue_many([(1,)] * 40)}

    with ThreadPoolExecutor(1) as thread, database.begin() as slow:
        slow.follow(shop.ship).enqueue(0)
        assert thread.submit(commit_many).result(30) == shop.list_job_ids()


@pytest.mark.usefixtures("producers_sweep")
@pytest.mark.parametrize("was_connected", [False, True])
def test_outage_does_not_reach_the_caller_and_the_producer_catches_up(
    open_shop: OpenShop, database: Database, server: Server, was_connected: bool
) -> None:
    shop = open_shop(url=server.url, principal=None)
    handles = []
    for order in range(not was_connected, 4):
        if order == 1:
            server.kill()
        with database.begin() as transaction:
            handles.append(transaction.follow(shop.ship).enqueue(order))
    assert len(database.read_rows()) == 3
    database.pass_time(seconds=5)
    server.revive()
    wait_until(lambda: not database.read_rows(), "the outbox is empty")
    assert shop.list_job_ids() == {handle.job_id for handle in handles}


def test_one_request_at_most_waits_for_an_unreachable_queue(shop: Shop, database: Database) -> None:
    with patch.object(pending, "create_seeded", side_effect=Unavailable()) as create:
        for order in range(3):
            with database.begin() as transaction:
                transaction.follow(shop.ship).enqueue(order)
    assert (create.call_count, len(database.read_rows())) == (1, 3)


def test_crash_between_the_job_and_the_delete_makes_no_second_job(shop: Shop, database: Database) -> None:
    with database.commit_without_sending() as transaction:
        handle = transaction.follow(shop.ship).enqueue(1)
    with patch.object(Sender, "_delete", side_effect=OSError):
        shop.sweep()
    assert (shop.app.run(burst=True).completed, len(database.read_rows())) == (1, 1)  # it is still locked
    database.pass_time(days=3)
    assert (shop.app.run(burst=True).completed, shop.list_job_ids(), database.read_rows()) == (0, {handle.job_id}, [])


def test_row_has_one_sender_and_its_lock_blocks_no_writer(shop: Shop, database: Database) -> None:
    is_sending, may_finish = Event(), Event()

    def send_slowly(*_arguments: object) -> dict[str, Any]:
        is_sending.set()
        may_finish.wait()
        return {}

    with database.commit_without_sending() as transaction:
        handle = transaction.follow(shop.ship).enqueue(1)
    with (
        patch("shampoo_queue.outbox.sender.create_jobs", side_effect=send_slowly) as create,
        ThreadPoolExecutor(1) as rival,
    ):
        rival.submit(shop.sweep)
        try:
            assert is_sending.wait(60)
            create.side_effect = None
            (outbox,) = shop.app.connection.outboxes.list_outboxes()
            assert not outbox.run(lambda tables: outbox.send_committed(tables, [handle.job_id]))
            shop.sweep()
            assert create.call_count == 1
            with database.commit_without_sending() as transaction:
                transaction.follow(shop.ship).enqueue(2)
            assert len(database.read_rows()) == 2
        finally:
            may_finish.set()


@pytest.mark.parametrize(("size", "age", "is_locked"), [(1, -600, False), (1, 2, True), (20_000, -600, True)])
def test_writer_locks_its_row_unless_that_is_small_and_too_new_for_the_sweeps(
    shop: Shop, database: Database, size: int, age: int, is_locked: bool
) -> None:
    with database.commit_without_sending() as transaction:
        handle = transaction.follow(shop.ship).enqueue("x" * size)
    (row,) = database.read_rows()
    database.change_row(row, created_at=row.created_at - timedelta(seconds=age))
    (outbox,) = shop.app.connection.outboxes.list_outboxes()
    with patch.object(Sender, "_delete"):
        outbox.run(lambda tables: outbox.send_committed(tables, [handle.job_id]))
    assert (bool(database.read_rows()[0].locked_by), shop.list_job_ids()) == (is_locked, {handle.job_id})


def test_large_row_that_a_proxy_drops_blocks_no_smaller_one(shop: Shop, database: Database) -> None:
    def drop_if_large(caller: Any, jobs: list[SeededJob]) -> Any:
        if sum(len(job.arguments["payload"]) for job in jobs) > 1000:
            raise Unavailable
        return create_seeded(caller, jobs)

    with database.commit_without_sending() as transaction:
        handles = transaction.follow(shop.ship).enqueue_many([("x" * size,) for size in (3000, 1, 2000, 2100, 2)])
    with patch.object(pending, "create_seeded", drop_if_large):
        shop.sweep()
    assert shop.list_job_ids() == {handles[1].job_id, handles[4].job_id}
    assert [row.attempts for row in database.read_rows()] == [2, 2, 1]  # all were first tried together


def test_rejected_or_damaged_row_stays_is_reported_and_blocks_no_other(
    shop: Shop, database: Database, caplog: pytest.LogCaptureFixture
) -> None:
    with database.commit_without_sending() as transaction:
        ship = transaction.follow(shop.ship)
        denied = ship.options(project="other").enqueue("s3cret")
        _damaged, whole = ship.enqueue_many([(1,), (2,)])
    database.change_row(database.read_rows()[1], job="{}")
    shop.sweep()
    assert (shop.list_job_ids(), len(database.read_rows())) == ({whole.job_id}, 2)
    with pytest.raises(TimeoutError, match="still in the outbox: Denied"):
        denied.result(0)
    assert "jobs are stuck in the outbox" in caplog.text and "s3cret" not in caplog.text


@pytest.mark.costly
def test_options_text_and_context_survive_the_outbox(shop: Shop, database: Database) -> None:
    context = {"request": "ü"}
    shop.app.on_enqueue(lambda: context)
    text = "Łukasz 🧴\0" * 20_000

    @shop.app.job(kind="Łódź")
    def echo(text: str) -> list[Any]:
        return [len(text), text[:9], dict(current_job().context)]

    run_at = datetime.now(UTC) + timedelta(hours=1)
    with database.commit_without_sending() as transaction:
        handle = transaction.follow(echo).enqueue(text)
        ship = transaction.follow(shop.ship)
        timed = ship.options(run_at=run_at, priority=3, group="g", max_attempts=2).enqueue(1)
        delayed = ship.options(delay_seconds=600).enqueue(2)
    context["request"] = "the sender's"
    database.pass_time(minutes=11)
    shop.app.run(burst=True)
    assert handle.result(0) == [len(text), text[:9], {"request": "ü"}]
    info = timed.info()
    assert (info.status, info.priority, info.group, info.max_attempts) == ("delayed", 3, "g", 2)
    assert delayed.result(0) == 2  # its delay has passed in the outbox


@pytest.mark.parametrize(("minutes", "delay", "seconds_left"), [(4, 0, 360), (11, 0, None), (11, 3600, 4200)])
def test_time_in_the_outbox_counts_towards_the_ttl(
    shop: Shop, database: Database, caplog: pytest.LogCaptureFixture, minutes: int, delay: int, seconds_left: int | None
) -> None:
    run_at = datetime.now(UTC) + timedelta(seconds=delay) if delay else None
    with database.commit_without_sending() as transaction:
        handle = transaction.follow(shop.ship).options(ttl_seconds=600, run_at=run_at).enqueue(1)
    database.pass_time(minutes=minutes)
    shop.sweep()
    assert database.read_rows() == []
    if seconds_left is None:
        assert not shop.list_job_ids() and f"({handle.job_id}), because its ttl_seconds ended" in caplog.text
    else:
        job = handle.info()
        assert (job.start_by - job.created_at).total_seconds() == pytest.approx(seconds_left, abs=100)


@pytest.mark.parametrize("is_testing", [False, True])
@pytest.mark.parametrize("gap", [0, 100])
def test_dependents_and_handle_follow_the_job_that_has_the_unique_key(
    shop: Shop, database: Database, gap: int, is_testing: bool
) -> None:
    with ExitStack() as stack:
        if is_testing:
            stack.enter_context(shop.app.testing())
        existing = shop.ship.options(unique_key="k").enqueue(1)
        with database.begin() as transaction:
            ship = transaction.follow(shop.ship)
            duplicate = ship.options(unique_key="k").enqueue(2)
            ship.enqueue_many([(0,)] * gap)
            child = ship.options(after={duplicate}).enqueue(3)
            grandchild = ship.options(after_any=[child]).enqueue(4)
        assert (duplicate, duplicate.job_id, database.read_rows()) == (existing, existing.job_id, [])
        assert (child.info().blocked_by, grandchild.info().blocked_by) == ([existing.job_id], [child.job_id])


@pytest.mark.costly
def test_dependent_that_is_left_to_a_sweep_follows_the_existing_job(shop: Shop, database: Database) -> None:
    existing = shop.ship.options(unique_key="k").enqueue(1)
    with database.commit_without_sending() as transaction:
        ship = transaction.follow(shop.ship)
        duplicate = ship.options(unique_key="k").enqueue(2)
        ship.enqueue_many([(0,)] * 100)
        # A row of an earlier release can have the parent's ID in its arguments too.
        child = ship.options(after=[duplicate]).enqueue(duplicate.provisional_id)
    with patch.object(pending, "watched_answers", {}):  # as in another process
        shop.app.run(burst=True)
    assert child.result(0) == existing.job_id


@pytest.mark.parametrize("is_duplicate", [False, True])
@pytest.mark.parametrize("sender", ["the commit", "the handle", "another process"])
def test_job_with_a_unique_key_gives_out_only_an_id_that_exists(
    shop: Shop, database: Database, sender: str, is_duplicate: bool
) -> None:
    if is_duplicate:
        shop.ship.options(unique_key="k").enqueue(1)
    with database.begin() if sender == "the commit" else database.commit_without_sending() as transaction:
        handle = transaction.follow(shop.ship).options(unique_key="k").enqueue(2)
        with pytest.raises(InvalidArgument, match=r"unique_key .* use its handle after that"):
            _ = handle.job_id
        assert repr(handle) == "JobHandle(job_id=<not known yet>)"
    if sender == "another process":
        with patch.object(pending, "watched_answers", {}):
            shop.sweep()
    if sender == "another process" and is_duplicate:
        for use in (lambda: handle.job_id, handle.result):
            with pytest.raises(JobNotFound, match="it was a duplicate"):
                use()
    else:
        assert ({handle.job_id}, database.read_rows()) == (shop.list_job_ids(), [])


@pytest.mark.costly
def test_in_an_outage_only_a_job_without_a_unique_key_has_an_id(
    open_shop: OpenShop, database: Database, server: Server
) -> None:
    shop = open_shop(url=server.url, principal=None, retry_seconds=0)
    server.kill()
    with database.begin() as transaction:
        unique = transaction.follow(shop.ship).options(unique_key="k").enqueue(1)
    with database.begin() as transaction:
        child_id = transaction.follow(shop.ship).options(after=[unique]).enqueue(2).job_id
    with pytest.raises(Unavailable):
        _ = unique.job_id
    server.revive()
    assert shop.app.run(burst=True).completed == 2
    assert shop.list_job_ids() == {unique.job_id, child_id}


def test_job_outside_a_transaction_can_follow_one_that_is_still_a_row(shop: Shop, database: Database) -> None:
    with database.commit_without_sending() as transaction:
        first, second = transaction.follow(shop.ship).enqueue_many([(1,), (2,)])
        with pytest.raises(InvalidArgument, match="when its transaction commits"):
            shop.ship.options(after=[first], on_commit=False).enqueue(3)
    child = shop.ship.options(after=[first]).enqueue(3)
    other = asyncio.run(shop.ship.options(after_any=[second]).aenqueue(4))
    assert (child.info().blocked_by, other.info().blocked_by) == ([first.job_id], [second.job_id])


def test_job_cannot_follow_one_that_was_rolled_back(shop: Shop, database: Database) -> None:
    with database.begin() as transaction:
        ship = transaction.follow(shop.ship)
        kept = ship.enqueue(1)
        with transaction.savepoint():
            undone = ship.enqueue(2)
            raise Rollback
        with pytest.raises(JobNotFound, match="has not committed"):
            ship.options(after=[kept, undone]).enqueue(3)
    assert (shop.list_job_ids(), database.read_rows()) == ({kept.job_id}, [])


@pytest.mark.costly
@pytest.mark.parametrize("closes_inside", [False, True])
def test_batch_closes_only_after_its_jobs_were_sent(
    shop: Shop, database: Database, queue: Queue, closes_inside: bool
) -> None:
    queue.shampoo.ops.change_setting("payload_max", 1024)
    batch = shop.app.batch("b")
    with database.begin() as transaction:
        transaction.follow(shop.ship).options(batch=batch).enqueue_many([(1,), ("x" * 2000,)])
        with transaction.savepoint():
            transaction.follow(shop.ship).options(batch=batch.batch_id).enqueue(3)
            raise Rollback
        with pytest.raises(InvalidArgument, match="wait for it after"):
            batch.wait()
        if closes_inside:
            transaction.close_batch(batch)
    if not closes_inside:
        batch.close()
    shop.sweep()
    assert (batch.info().status, batch.info().total) == ("open", 1)
    queue.shampoo.ops.change_setting("payload_max", 10_000)
    database.pass_time(minutes=1)
    shop.sweep()
    assert (batch.info().status, batch.info().total, database.read_rows()) == ("running", 2, [])


@pytest.mark.costly
@pytest.mark.parametrize("is_left", [False, True])
def test_job_that_fills_a_batch_in_transactions_is_safe_to_repeat(
    open_shop: OpenShop, database: Database, queue: Queue, is_left: bool
) -> None:
    queue.shampoo.registry.grant("web", "acme")
    shop = open_shop(project=None, projects=["*"])
    runs: list[list[Any]] = []

    @shop.app.job(max_attempts=2, backoff=[0])
    def load() -> str:
        with shop.app.batch("b") as batch:
            if not runs:
                with database.begin() as transaction:
                    transaction.follow(shop.ship).options(batch=batch).enqueue_many([(1,), (1,)])
                    raise Rollback
            with database.commit_without_sending() if is_left else database.begin() as transaction:
                ship = transaction.follow(shop.ship)
                runs.append([*ship.options(batch=batch).enqueue_many([(1,), (1,)]), ship.enqueue(2)])
            if len(runs) == 1:
                raise ConnectionError
        return batch.batch_id

    handle = load.options(project="acme").enqueue()
    for kind in ("load", "ship"):
        shop.app.run(burst=True, kinds=[kind])
    batch = shop.app.batch_handle(handle.result(0)).info()
    assert (batch.status, batch.total, database.read_rows(), len(shop.list_job_ids())) == ("completed", 2, [], 4)
    assert runs[0] == runs[1] and runs[0][2].info().project == "acme"


@pytest.mark.costly
def test_app_keeps_no_jobs_of_earlier_batches_in_memory(shop: Shop, database: Database) -> None:
    def count_shipments() -> int:
        gc.collect()
        return sum(type(each) is Shipment for each in gc.get_objects())

    before = count_shipments()
    for _ in range(3):
        with database.begin() as transaction:
            batch = shop.app.batch("b")
            transaction.follow(shop.ship).options(batch=batch).enqueue(1)
            transaction.close_batch(batch)
    assert count_shipments() <= before + 1


def test_batch_waits_for_the_rows_that_a_crashed_process_left(
    open_shop: OpenShop, shop: Shop, database: Database
) -> None:
    batch = shop.app.batch("b")
    with database.commit_without_sending() as transaction:
        transaction.follow(shop.ship).options(batch=batch).enqueue(1)
    assert open_shop().app.batch_handle(batch.batch_id).close().status == "open"
    shop.sweep()
    assert (batch.info().status, batch.info().total, database.read_rows()) == ("running", 1, [])


@pytest.mark.parametrize("kind", ["crawl", "acrawl"])
def test_job_ends_only_after_what_it_added_to_its_own_batch_was_sent(shop: Shop, database: Database, kind: str) -> None:
    @shop.app.job
    def crawl() -> None:
        with database.commit_without_sending() as transaction:
            transaction.follow(shop.ship).options(batch=current_job().batch_id).enqueue(1)

    @shop.app.job
    async def acrawl() -> None:
        await asyncio.to_thread(crawl)

    with shop.app.batch("b") as batch:
        shop.app.jobs[kind].options(batch=batch).enqueue()
    shop.app.run(burst=True)
    assert (batch.info().status, batch.info().total, database.read_rows()) == ("completed", 2, [])


@pytest.mark.costly
def test_knowing_a_batch_does_not_give_the_seeds_of_its_jobs(shop: Shop, database: Database, queue: Queue) -> None:
    stranger = queue.principal("stranger", "other", conductor=True)

    @shop.app.job
    def load() -> None:
        with shop.app.batch("b") as batch:
            job = shop.ship.build_job((1,), {})
            guess = " " + Fill(batch.batch_id, 0, Opening("", 0, is_closed=False)).take_key(job).stem
            stranger.execute(create_seeded(stranger.caller, [SeededJob({"kind": "k", "project": "other"}, guess, "")]))
            with database.begin() as transaction:
                transaction.follow(shop.ship).options(batch=batch).enqueue(1)

    load.enqueue()
    assert shop.app.run(burst=True).completed == 2


@pytest.mark.costly
def test_row_goes_only_to_the_queue_that_it_was_meant_for(
    open_shop: OpenShop, shop: Shop, database: Database, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    stranger = open_shop(url=server.url, principal=None)
    with database.commit_without_sending() as transaction:
        ours = transaction.follow(shop.ship).enqueue_many([(1,), (2,)])
        theirs = transaction.follow(stranger.ship).enqueue(3)
    database.change_row(database.read_rows()[0], queue_id="")  # as if it was written in an outage
    open_shop().sweep()
    assert shop.list_job_ids() == {handle.job_id for handle in ours}
    assert "has rows for another queue" in caplog.text
    with database.commit_without_sending() as transaction:
        transaction.follow(shop.ship).enqueue(4)
    database.change_row(database.read_rows()[-1], queue_id="")
    open_shop(url=server.url, principal=None).sweep()
    assert stranger.list_job_ids() == {theirs.job_id}
    assert "belongs to another queue" in caplog.text


def test_producer_takes_no_row_of_an_unknown_queue_before_a_worker_has_run(
    open_shop: OpenShop, shop: Shop, database: Database
) -> None:
    with database.commit_without_sending() as transaction:
        transaction.follow(shop.ship).enqueue(1)
    database.change_row(database.read_rows()[0], queue_id="")
    (outbox,) = open_shop().app.connection.outboxes.list_outboxes()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(outbox.sweep, timedelta()).result()
    assert len(database.read_rows()) == 1
    open_shop().sweep()
    assert database.read_rows() == []


@pytest.mark.costly
def test_client_with_only_a_token_sends_its_jobs(open_shop: OpenShop, database: Database, queue: Queue) -> None:
    with RunningServer(queue.engine.url) as http:
        shop = open_shop(url=http.url, token=queue.shampoo.registry.issue_token("web").token, profile=None)
        with database.begin() as transaction:
            ship = transaction.follow(shop.ship).options(unique_key="k", run_at=datetime.now(UTC))
            first, second = ship.enqueue_many([(1,), (2,)])
        assert (database.read_rows(), first) == ([], second)
        shop.app.close()
