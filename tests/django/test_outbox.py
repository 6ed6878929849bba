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
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.django.compat import DJANGO_API
from shampoo_queue.transactions.django_databases import get_model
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


@pytest.mark.costly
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


@pytest.mark.costly
def test_closed_idle_connection_delays_no_task(site: Site, server: Server) -> None:
    with patch.object(api.default_task_backend.outbox(), "sweeper"):
        for _ in range(2):
            with transaction.atomic():
                site.tasks.echo.enqueue()
            assert list_outbox() == []
            server.call("CLIENT", "KILL", "TYPE", "normal")


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.parametrize("cause", ["no table", "read only", "router"])
def test_transaction_that_cannot_take_the_row_refuses_the_task_and_stays_usable(site: Site, cause: str) -> None:
    if cause == "no table":
        call_command("migrate", "shampoo", "zero", verbosity=0)
    connection = connections["default"]
    routers = [SimpleNamespace(allow_migrate=lambda *_, **__: False)] if cause == "router" else []
    with (
        override_settings(DATABASE_ROUTERS=routers),
        closing(connection),
        transaction.atomic(),
        connection.cursor() as cursor,
    ):
        if cause == "read only":
            cursor.execute("PRAGMA query_only = ON" if connection.vendor == "sqlite" else "SET TRANSACTION READ ONLY")
        with pytest.raises(ConfigurationError, match=r"database default: .*migrate.*'enqueue_on_commit': False"):
            site.tasks.echo.enqueue("refused")
        cursor.execute("SELECT 1")
        site.configure(enqueue_on_commit=False)
        site.tasks.echo.enqueue("at once")
    site.work()
    assert site.tasks.calls == [("at once",)]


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


def test_rows_send_no_model_signals(site: Site) -> None:
    senders = []

    def receive(sender: type, **kwargs: Any) -> None:
        senders.append(sender)

    for model_signal in (post_save, post_delete):
        model_signal.connect(receive)  # weakly, so only until the test ends
    with transaction.atomic():
        site.tasks.echo.enqueue()
    assert (senders, list_outbox()) == ([], [])


@pytest.mark.costly
def test_any_text_survives_the_character_set(site: Site) -> None:
    text = "Łukasz 🧴" * 20_000  # also more than MySQL's TEXT holds
    site.queue.shampoo.registry.grant("web", "Łódź")
    site.configure(project="Łódź")
    with commit_without_sending():
        site.tasks.echo.enqueue(text)
    site.work()
    assert site.tasks.calls == [(text,)]


@pytest.mark.costly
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


@pytest.mark.costly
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


def test_database_without_rows_of_its_own_alias_gets_no_write(site: Site) -> None:
    def refuse_writes(execute: Any, sql: str, *arguments: Any) -> Any:
        assert sql.split()[0] not in ("INSERT", "UPDATE", "DELETE")
        return execute(sql, *arguments)

    with commit_without_sending():
        discarded, _kept = site.tasks.echo.enqueue("discarded"), site.tasks.echo.enqueue("kept")
    get_model().objects.using("other").bulk_create(get_model().objects.all())  # as a replica that lags
    with connections["other"].execute_wrapper(refuse_writes):
        call_command("shampoo_outbox", "--discard", discarded.id)
        site.work()
        call_command("shampoo_outbox", "--adopt", stdout=StringIO())
    assert (site.tasks.calls, get_model("OutboxQueue").objects.exists()) == ([("kept",)], True)
    assert (get_model().objects.using("other").count(), get_model("OutboxQueue").objects.using("other").count()) == (
        2,
        0,
    )


@pytest.mark.costly
def test_second_database_belongs_to_the_queue_of_the_one_for_writes(site: Site, server: Server) -> None:
    with override_settings(
        DATABASE_ROUTERS=[SimpleNamespace(db_for_write=lambda *_, **__: "other", db_for_read=lambda *_, **__: "other")]
    ):
        site.work()
        assert [get_model("OutboxQueue").objects.using(alias).count() for alias in ALIASES] == [0, 1]
        with commit_without_sending():
            site.tasks.echo.enqueue()
        get_model().objects.using("default").update(queue_id="")  # as in an outage
        site.configure()  # the same profile on another server
        site.work()
        assert site.tasks.calls == []
        site.configure(url=server.url, principal=None)
        site.work()
    assert site.tasks.calls == [()]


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
        patch.dict("shampoo_queue.outbox.django.table._schemas", clear=True),
    ):
        with transaction.atomic():
            sent = site.tasks.echo.enqueue()
        with commit_without_sending():
            site.tasks.echo.enqueue()
        assert list_job_ids(site) == [sent.id]
    site.work()
    assert site.tasks.calls == [(), ()]


@pytest.mark.costly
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
