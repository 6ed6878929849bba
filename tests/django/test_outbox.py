"""The outbox, on SQLite, PostgreSQL and MariaDB."""

import itertools
import json
import logging
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from io import StringIO
from pathlib import Path
from threading import Event
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import DatabaseError, connections, transaction
from django.db.models import F
from django.db.models.signals import post_delete, post_save
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from django.utils.log import AdminEmailHandler

from scripts.generate import ROOT
from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import ConfigurationError, Denied, Unavailable
from shampoo_queue.django.compat import DJANGO_API
from shampoo_queue.django.databases import get_model
from shampoo_queue.django.outbox_table import DjangoTable
from shampoo_queue.operations.outbox import SeededJob, create_seeded
from shampoo_queue.outbox import pending
from tests.django.helpers import ALIASES, Site, api, backends, commit_without_sending
from tests.support.servers import Server, valkey, wait_until

pytestmark = pytest.mark.usefixtures("databases")

CRASH = """
import json, os, signal, sys
if "mysql" in sys.argv[1]:
    __import__("pymysql").install_as_MySQLdb()
import django
from django.conf import settings
from django.db import transaction

settings.configure(INSTALLED_APPS=["shampoo_queue.django", "tests.django.shop"], **json.loads(sys.argv[1]))
django.setup()
from tests.django.shop.tasks import echo

with transaction.atomic():
    transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
    echo.enqueue("kept")
"""


@pytest.fixture
def server(site: Site, tmp_path: Path) -> Iterator[Server]:
    """The site's own Redis, which the test may kill."""
    with Server(valkey(), tmp_path / "redis", "--appendonly", "yes", "--appendfsync", "always") as server:
        site.configure(url=server.url, principal=None, retry_seconds=0)
        yield server


def list_outbox() -> list[dict[str, Any]]:
    output = StringIO()
    call_command("shampoo_outbox", stdout=output)
    return [json.loads(line) for line in output.getvalue().splitlines()]


def wait_until_sent() -> None:
    wait_until(lambda: not list_outbox(), "the outbox is empty")


def pass_time(**duration: float) -> None:
    delta = timedelta(**duration)
    for alias in ALIASES:
        rows = get_model().objects.using(alias)
        rows.update(created_at=F("created_at") - delta, locked_until=F("locked_until") - delta)


def sweep() -> None:
    with closing(connections["default"]), closing(connections["other"]):
        api.default_task_backend.outbox().sweep(timedelta())


def list_job_ids(site: Site) -> list[str]:
    return sorted(job.job_id for job in site.queue.shampoo.ops.jobs().entries)


def list_warnings(*aliases: str) -> list[str]:
    return [each.hint for each in checks.run_checks(databases=aliases or None) if each.id == "shampoo.W006"]


def test_row_shares_the_transaction_and_goes_once_it_is_sent(site: Site) -> None:
    with transaction.atomic():
        result = site.tasks.echo.enqueue("\0é")
        (row,) = list_outbox()
        assert (row["backend"], row["profile"], row["project"]) == ("default", site.queue.profile, "shop")
    with transaction.atomic():
        site.tasks.echo.enqueue()
        transaction.set_rollback(True)
    assert (list_outbox(), list_job_ids(site)) == ([], [result.id])


def test_task_survives_a_crash_after_the_commit(site: Site) -> None:
    settings = {
        "DATABASES": {"default": connections.settings["default"]},
        "TASKS": backends(("default", "mail"), **site.connection),
    }
    crashed = subprocess.run([sys.executable, "-c", CRASH, json.dumps(settings)], cwd=ROOT, check=False)
    assert (crashed.returncode, list_job_ids(site)) == (-signal.SIGKILL, [])
    site.work()
    assert (site.tasks.calls, list_outbox()) == ([("kept",)], [])


@pytest.mark.parametrize("was_connected", [False, True])
def test_producer_sends_its_tasks_in_order_after_an_outage(site: Site, server: Server, was_connected: bool) -> None:
    if was_connected:
        with transaction.atomic():
            site.tasks.echo.enqueue(0)
    server.kill()
    with transaction.atomic():
        for number in (1, 2, 3):
            site.tasks.echo.enqueue(number)
    assert len(list_outbox()) == 3
    pass_time(seconds=5)
    server.revive()
    wait_until_sent()
    site.work("--concurrency", "1")
    assert site.tasks.calls == [(0,)] * was_connected + [(1,), (2,), (3,)]


def test_closed_idle_connection_delays_no_task(site: Site, server: Server) -> None:
    with patch.object(api.default_task_backend.outbox(), "sweeper"):
        for _ in range(2):
            with transaction.atomic():
                site.tasks.echo.enqueue()
            assert list_outbox() == []
            server.call("CLIENT", "KILL", "TYPE", "normal")


def test_one_request_at_most_waits_for_an_unreachable_queue(site: Site) -> None:
    with (
        patch.object(pending, "create_seeded", side_effect=Unavailable()) as create,
        patch.object(api.default_task_backend.outbox(), "sweeper"),
    ):
        for _ in range(3):
            with transaction.atomic():
                site.tasks.echo.enqueue()
    assert (create.call_count, len(list_outbox())) == (1, 3)


def test_running_worker_sends_what_is_left(site: Site) -> None:
    def crash_after_a_commit() -> None:
        with closing(connections["default"]), commit_without_sending():
            site.tasks.echo.enqueue("kept")

    def crash_and_stop_the_worker() -> None:
        try:
            wait_until(lambda: bool(site.tasks.calls), "the worker runs")
            crash_after_a_commit()
            wait_until(lambda: len(site.tasks.calls) == 2, "the worker runs the task")
        finally:
            sys.modules["shampoo_queue.django.entry"].app.worker.stop()

    site.client.enqueue(kind="django:default", project="shop", payload={"task": site.tasks.echo.module_path})
    with ThreadPoolExecutor(1) as executor:
        producer = executor.submit(crash_and_stop_the_worker)
        site.work(burst=False)
    producer.result()
    assert site.tasks.calls == [(), ("kept",)]


def test_next_producer_sends_what_is_left(site: Site) -> None:
    with commit_without_sending():
        left = site.tasks.echo.enqueue()
    pass_time(seconds=5)
    fresh = site.tasks.echo.enqueue()
    wait_until_sent()
    assert list_job_ids(site) == sorted([left.id, fresh.id])


def test_crash_between_the_job_and_the_delete_makes_no_second_job(site: Site) -> None:
    with commit_without_sending():
        result = site.tasks.echo.enqueue()
    with patch.object(DjangoTable, "delete", side_effect=SystemExit), pytest.raises(SystemExit):
        sweep()
    site.work()
    assert len(list_outbox()) == 1  # it is still locked
    pass_time(days=3)
    site.work()
    assert (site.tasks.calls, list_job_ids(site), list_outbox()) == ([()], [result.id], [])


def test_row_has_one_sender_and_its_lock_blocks_no_writer(site: Site) -> None:
    is_sending, may_finish = Event(), Event()

    def send_slowly(*_arguments: object) -> dict[str, Any]:
        is_sending.set()
        may_finish.wait()
        return {}

    with (
        patch("shampoo_queue.outbox.sender.create_jobs", side_effect=send_slowly) as create,
        ThreadPoolExecutor(1) as executor,
    ):

        def start_a_rival() -> None:
            executor.submit(sweep)
            is_sending.wait()
            create.side_effect = None

        try:
            with transaction.atomic():
                transaction.on_commit(start_a_rival)
                site.tasks.echo.enqueue()
            sweep()
            assert create.call_count == 1
            with commit_without_sending():
                site.tasks.echo.enqueue()
            assert len(list_outbox()) == 2
        finally:
            may_finish.set()
            site.stop_sweeping()


def test_worker_that_may_not_create_jobs_says_so_and_works(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    site.tasks.echo.enqueue("sent")
    site.stop_sweeping()
    with commit_without_sending():
        site.tasks.echo.enqueue("left")
    site.queue.principal("runner", "shop")
    site.configure(principal="runner")
    site.work()
    assert site.tasks.calls == [("sent",)]
    assert "may not create jobs" in caplog.text
    site.configure()
    site.work()
    assert site.tasks.calls == [("sent",), ("left",)]


@pytest.mark.parametrize("other", [{"project": "blog"}, {"profile": "staging"}, {"backend": "second"}])
def test_row_goes_only_to_its_own_destination(
    site: Site, server: Server, caplog: pytest.LogCaptureFixture, other: dict[str, Any]
) -> None:
    with commit_without_sending():
        site.tasks.echo.enqueue()
    get_model().objects.update(queue_id="")  # as in an outage, so that the queue's ID does not decide
    pass_time(minutes=11)
    connection: dict[str, Any] = {"url": server.url, "principal": None} | other
    alias = connection.pop("backend", "default")
    site.configure(**connection)
    with api.task_backends[alias].outbox().serving([], burst=True):
        assert [row["attempts"] for row in list_outbox()] == [0]
    assert f"nothing sends those of backend default, profile {site.queue.profile}, project shop" in caplog.text


def test_worker_with_several_profiles_sends_to_each(site: Site, server: Server) -> None:
    for profile in ("eu", "us"):
        site.configure(url=server.url, principal=None, profile=profile)
        with commit_without_sending():
            site.tasks.echo.enqueue(profile)
    site.configure(url=server.url, principal=None, profile=None)
    site.work("--profile", "eu", "--profile", "us")
    assert sorted(site.tasks.calls) == [("eu",), ("us",)]
    for profile in ("eu", "us"):
        with Shampoo.connect(server.url, profile=profile) as queue:
            assert len(queue.ops.jobs().entries) == 1


@pytest.mark.parametrize("site", ["http"], indirect=True)
@pytest.mark.parametrize("is_reachable", [True, False])
def test_direct_worker_sends_the_row_of_a_producer_with_a_token(site: Site, is_reachable: bool) -> None:
    with commit_without_sending():
        if is_reachable:
            site.tasks.echo.enqueue()
        else:
            with patch.object(Shampoo, "_start", side_effect=Unavailable()):
                site.tasks.echo.enqueue()
    assert [row["profile"] for row in list_outbox()] == [site.queue.profile if is_reachable else ""]
    site.configure(url=site.queue.engine.url, token=None, profile=site.queue.profile, principal="web")
    site.work()
    assert site.tasks.calls == [()]


@pytest.fixture
def send_mail(monkeypatch: pytest.MonkeyPatch) -> Iterator[Mock]:
    """What mails `ADMINS`."""
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [AdminEmailHandler()])  # as by default
    with override_settings(ADMINS=["ada@example.com"]), patch.object(AdminEmailHandler, "send_mail") as send_mail:
        yield send_mail


def test_rejected_row_stays_is_reported_once_and_blocks_no_other(site: Site, send_mail: Mock) -> None:
    site.queue.shampoo.ops.change_setting("payload_max", 1024)
    with commit_without_sending():
        large = site.tasks.echo.enqueue("s3cret" * 1000)
        small = site.tasks.echo.enqueue()
    for _ in range(2):
        sweep()
        pass_time(minutes=1)
    (row,) = list_outbox()
    assert (row["job_id"], row["attempts"], list_job_ids(site)) == (large.id, 2, [small.id])
    assert row["error"].startswith("QuotaExceeded")
    (mail,) = send_mail.call_args_list
    assert large.id in mail.args[0] and "s3cret" not in str(mail)
    site.queue.shampoo.ops.change_setting("payload_max", 10_000)
    sweep()
    assert list_job_ids(site) == sorted([large.id, small.id])


def test_large_row_that_a_proxy_drops_blocks_no_smaller_one(site: Site) -> None:
    def drop_if_large(caller: Any, jobs: list[SeededJob]) -> Any:
        if sum(len(job.arguments["payload"]) for job in jobs) > 1000:
            raise Unavailable
        return create_seeded(caller, jobs)

    with commit_without_sending():
        results = [site.tasks.echo.enqueue("x" * size) for size in (3000, 1, 2000, 2100, 2)]
    with patch.object(pending, "create_seeded", drop_if_large):
        sweep()
    assert list_job_ids(site) == sorted([results[1].id, results[4].id])
    assert [row["attempts"] for row in list_outbox()] == [2, 2, 1]  # all were first tried together


def test_damaged_row_blocks_no_other_and_can_be_discarded(site: Site) -> None:
    with commit_without_sending():
        damaged = site.tasks.echo.enqueue()
        get_model().objects.update(job="{}")
        whole = site.tasks.echo.enqueue()
    sweep()
    assert list_job_ids(site) == [whole.id]
    call_command("shampoo_outbox", "--discard", damaged.id)
    assert list_outbox() == []
    with pytest.raises(CommandError, match="not in the outbox"):
        call_command("shampoo_outbox", "--discard", damaged.id)


def test_task_of_two_databases_is_sent_once_after_a_crash(site: Site) -> None:
    with commit_without_sending(*ALIASES):
        site.tasks.echo.enqueue()
    site.work()
    assert (site.tasks.calls, list_outbox()) == ([()], [])


@pytest.mark.parametrize("rolled_back", ALIASES)
@pytest.mark.parametrize(("outer", "inner"), [ALIASES, ALIASES[::-1]])
def test_rollback_of_either_database_sends_nothing(site: Site, outer: str, inner: str, rolled_back: str) -> None:
    with transaction.atomic(using=outer), transaction.atomic(using=inner):
        result = site.tasks.echo.enqueue()
        transaction.set_rollback(True, using=rolled_back)
    sweep()
    with pytest.raises(DJANGO_API.TaskResultDoesNotExist):
        result.refresh()
    pass_time(hours=25)
    sweep()
    assert (list_job_ids(site), list_outbox()) == ([], [])


def test_sweep_waits_for_a_database_that_is_still_open(site: Site) -> None:
    with ThreadPoolExecutor(1) as executor, transaction.atomic(using="other"):
        with transaction.atomic():
            result = site.tasks.echo.enqueue()
        executor.submit(sweep).result()
        assert list_job_ids(site) == []
    assert (list_job_ids(site), list_outbox()) == ([result.id], [])


def test_outage_loses_nothing_if_only_one_database_has_the_table(site: Site, server: Server) -> None:
    call_command("migrate", "shampoo", "zero", database="default", verbosity=0)
    server.kill()
    for is_rolled_back in (True, False):
        with transaction.atomic(), transaction.atomic(using="other"):
            site.tasks.echo.enqueue(is_rolled_back)
            transaction.set_rollback(is_rolled_back)
    site.stop_sweeping()
    server.revive()
    site.work()
    assert site.tasks.calls == [(False,)]


def test_check_warns_until_the_migration_has_run(site: Site) -> None:
    assert list_warnings(*ALIASES) == []
    for alias in ALIASES:
        call_command("migrate", "shampoo", "zero", database=alias, verbosity=0)
    assert "Run 'manage.py migrate --database default'." in list_warnings()
    assert len(list_warnings(*ALIASES)) == 2
    with override_settings(DATABASE_ROUTERS=[SimpleNamespace(allow_migrate=lambda alias, *_, **__: alias == "other")]):
        assert list_warnings(*ALIASES) == ["Run 'manage.py migrate --database other'."]
    site.configure(enqueue_on_commit=False)
    assert list_warnings(*ALIASES) == []


def test_migration_matches_the_model() -> None:
    output = StringIO()
    call_command("makemigrations", "shampoo", "--check", "--dry-run", stdout=output)
    assert "No changes detected" in output.getvalue()


def test_missing_table_leaves_the_transaction_usable(site: Site) -> None:
    call_command("migrate", "shampoo", "zero", verbosity=0)
    with transaction.atomic(), connections["default"].cursor() as cursor:
        result = site.tasks.echo.enqueue()
        with pytest.raises(DJANGO_API.TaskResultDoesNotExist):
            result.refresh()
        cursor.execute("SELECT 1")
    assert list_job_ids(site) == [result.id]
    site.work()
    assert site.tasks.calls == [()]


def test_read_only_transaction_stays_usable(site: Site) -> None:
    connection = connections["default"]
    with closing(connection), transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("PRAGMA query_only = ON" if connection.vendor == "sqlite" else "SET TRANSACTION READ ONLY")
        result = site.tasks.echo.enqueue()
        cursor.execute("SELECT 1")
    assert list_job_ids(site) == [result.id]


def test_without_the_table_an_unsent_task_raises_after_the_other_callbacks(site: Site, server: Server) -> None:
    call_command("migrate", "shampoo", "zero", verbosity=0)
    server.kill()
    callback = Mock()
    with pytest.raises(Unavailable, match="not in the outbox"), transaction.atomic():  # noqa: PT012
        site.tasks.echo.enqueue()
        transaction.on_commit(callback)
    assert callback.call_count == 1


def test_without_the_table_an_unsent_task_raises_after_a_savepoints_rollback(site: Site) -> None:
    call_command("migrate", "shampoo", "zero", verbosity=0)
    site.queue.shampoo.registry.revoke("web", "shop")
    with pytest.raises(Denied), transaction.atomic():  # noqa: PT012
        site.tasks.echo.enqueue()
        with transaction.atomic():
            transaction.set_rollback(True)


def test_missing_url_fails_the_enqueue_in_a_transaction(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("os.isatty", lambda _: False)
    site.configure(url=None)
    with transaction.atomic(), pytest.raises(ConfigurationError, match="SHAMPOO_URL"):
        site.tasks.echo.enqueue()
    assert list_outbox() == []


def test_waiting_task_has_a_result_and_keeps_its_options(site: Site) -> None:
    site.configure(max_attempts=3)
    run_after = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=1)
    with commit_without_sending():
        result = site.tasks.echo.using(priority=7, run_after=run_after, queue_name="mail").enqueue(1, b=2**70)
    assert site.tasks.echo.get_result(result.id) == result
    with pytest.raises(DJANGO_API.TaskResultDoesNotExist):
        api.task_backends["second"].get_result(result.id)
    sweep()
    job = site.client.job(result.id)
    assert (job.kind, job.status, job.priority, job.max_attempts) == ("django:mail", "delayed", 7, 3)
    assert site.tasks.echo.get_result(result.id) == result


@pytest.mark.parametrize(("minutes", "delay", "seconds_left"), [(4, 0, 360), (11, 0, None), (11, 3600, 4200)])
def test_time_in_the_outbox_counts_towards_the_ttl(
    site: Site, caplog: pytest.LogCaptureFixture, minutes: int, delay: int, seconds_left: int | None
) -> None:
    site.configure(ttl_seconds=timedelta(minutes=10))
    run_after = datetime.now(UTC) + timedelta(seconds=delay) if delay else None
    with commit_without_sending():
        result = site.tasks.echo.using(run_after=run_after).enqueue()
    pass_time(minutes=minutes)
    sweep()
    assert list_outbox() == []
    if seconds_left is None:
        assert list_job_ids(site) == [] and f"({result.id}), because its ttl_seconds ended" in caplog.text
    else:
        job = site.client.job(result.id)
        assert job.start_by and (job.start_by - job.created_at).total_seconds() == pytest.approx(seconds_left, abs=100)


def test_rows_send_no_model_signals(site: Site) -> None:
    senders = []

    def receive(sender: type, **kwargs: Any) -> None:
        senders.append(sender)

    for model_signal in (post_save, post_delete):
        model_signal.connect(receive)  # weakly, so only until the test ends
    with transaction.atomic():
        site.tasks.echo.enqueue()
    assert (senders, list_outbox()) == ([], [])


def test_any_text_survives_the_character_set(site: Site) -> None:
    text = "Łukasz 🧴" * 20_000  # also more than MySQL's TEXT holds
    site.queue.shampoo.registry.grant("web", "Łódź")
    site.configure(project="Łódź")
    with commit_without_sending():
        site.tasks.echo.enqueue(text)
    site.work()
    assert site.tasks.calls == [(text,)]


def test_migration_keeps_a_row_of_a_project_outside_ascii(site: Site) -> None:
    site.queue.shampoo.registry.grant("web", "café")
    site.configure(project="café")
    with commit_without_sending():
        site.tasks.echo.enqueue()
    get_model().objects.update(project="café")
    call_command("migrate", "shampoo", "0001", verbosity=0)
    call_command("migrate", verbosity=0)
    site.work()
    assert site.tasks.calls == [()]


@pytest.mark.parametrize("in_block", [False, True])
def test_connection_with_autocommit_off_is_in_a_transaction(site: Site, in_block: bool) -> None:
    transaction.set_autocommit(False)
    for end in (transaction.rollback, transaction.commit, transaction.rollback):
        site.tasks.echo.enqueue(end.__name__)
        if in_block:
            with transaction.atomic():
                site.tasks.echo.enqueue(end.__name__)
        end()
    transaction.set_autocommit(True)
    site.work()
    assert site.tasks.calls == [("commit",)] * (1 + in_block)


def test_setting_that_turns_autocommit_off_counts_and_stops_no_sweep(site: Site) -> None:
    connection = connections["default"]
    connection.close()
    with patch.dict(connection.settings_dict, AUTOCOMMIT=False), closing(connection):
        for end in (transaction.rollback, transaction.commit):
            site.tasks.echo.enqueue(end.__name__)
            end()
        site.work()
    assert (site.tasks.calls, list_outbox()) == ([("commit",)], [])


def test_autocommit_off_without_the_table_is_refused(site: Site) -> None:
    call_command("migrate", "shampoo", "zero", verbosity=0)
    transaction.set_autocommit(False)
    with closing(connections["default"]), pytest.raises((ConfigurationError, DatabaseError)):
        site.tasks.echo.enqueue()
    assert list_job_ids(site) == []


@pytest.mark.parametrize("rolled_back", ALIASES)
def test_task_is_sent_only_if_each_of_its_rows_exists(site: Site, rolled_back: str) -> None:
    with transaction.atomic(), transaction.atomic("other"):
        savepoint = transaction.savepoint_create(rolled_back)
        site.tasks.echo.enqueue()
        transaction.savepoint_rollback(savepoint, rolled_back)
    sweep()
    assert list_job_ids(site) == []


@pytest.mark.parametrize("replica", ["mirror", "routed", "one of several"])
def test_replica_gets_no_write(site: Site, replica: str, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = itertools.cycle(["other"] if replica == "routed" else ["default"] * 4 + ["other"])
    router = SimpleNamespace(db_for_read=lambda *_, **__: next(reads))
    if replica == "mirror":
        monkeypatch.setitem(connections.settings["other"]["TEST"], "MIRROR", "default")
        router = SimpleNamespace(identity=object())
    with override_settings(DATABASE_ROUTERS=[router]), CaptureQueriesContext(connections["other"]) as queries:
        with commit_without_sending(*ALIASES):
            site.tasks.echo.enqueue()
        assert not any("outbox" in query["sql"] for query in queries)
        site.work()
    assert site.tasks.calls == [()]
    assert not get_model("OutboxQueue").objects.using("other").exists()


@pytest.mark.parametrize("has_own_table", [False, True])
def test_row_of_a_tenants_request_goes_where_the_sweeps_read(site: Site, has_own_table: bool) -> None:
    connection = connections["default"]
    if connection.vendor != "postgresql":
        pytest.skip("only PostgreSQL has a search path")
    router = SimpleNamespace(allow_migrate=lambda alias, *_, **__: not hasattr(connections[alias], "tenant"))
    with connection.cursor() as cursor:
        cursor.execute("DROP SCHEMA IF EXISTS acme CASCADE; CREATE SCHEMA acme; SET search_path = acme, public")
        if has_own_table:
            cursor.execute("CREATE TABLE acme.shampoo_outbox (LIKE public.shampoo_outbox INCLUDING ALL)")
    with (
        closing(connection),
        override_settings(DATABASE_ROUTERS=[router]),
        patch.object(connection, "tenant", "acme", create=True),
        patch.dict("shampoo_queue.django.databases._schemas", clear=True),
    ):
        with transaction.atomic():
            sent = site.tasks.echo.enqueue()
        with commit_without_sending():
            site.tasks.echo.enqueue()
        assert list_job_ids(site) == [sent.id]
    site.work()
    assert site.tasks.calls == [(), ()]


def test_rows_stay_with_their_queue_until_another_adopts_them(
    site: Site, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    site.work()
    with commit_without_sending():
        site.tasks.echo.enqueue("queue known")
        site.tasks.echo.enqueue("queue unknown")
    get_model().objects.filter(job__contains="unknown").update(queue_id="")
    site.configure()  # the same profile on another server
    site.work()
    assert (site.tasks.calls, len(list_outbox())) == ([], 2)
    assert "belongs to another queue" in caplog.text and "manage.py shampoo_outbox --adopt" in caplog.text
    call_command("shampoo_outbox", "--adopt", stdout=StringIO())
    site.work()
    assert sorted(site.tasks.calls) == [("queue known",), ("queue unknown",)]
