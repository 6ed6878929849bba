"""The jobs of an `App` inside a Django site."""

import os
import subprocess
import sys
import unittest
from collections.abc import Iterator
from contextlib import ExitStack, closing, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db import connections, transaction
from django.test import modify_settings, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

from scripts.generate import ROOT
from shampoo_queue import App, Job
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, JobNotFound
from shampoo_queue.outbox.django.table import _schemas
from shampoo_queue.transactions.django_databases import get_model
from tests.django.helpers import Site, commit_without_sending, inside_test_case

pytestmark = pytest.mark.usefixtures("databases")

JOBS = """
from shampoo_queue import App

app = App(**{options!r})

@app.job
def child() -> None: ...

@app.job(runs_in="process")
def parent() -> None:
    child.enqueue()
"""


@pytest.fixture
def app(site: Site, databases: None) -> Iterator[App]:
    options: dict[str, Any] = site.connection
    with closing(App(**options)) as app:
        yield app


@pytest.fixture
def ship(app: App) -> Any:
    @app.job
    def ship(order: int) -> int:
        return order

    return ship


@pytest.fixture
def _under_test() -> Iterator[None]:
    setup_test_environment()
    yield
    teardown_test_environment()


def list_job_ids(site: Site) -> set[str]:
    return {job.job_id for job in site.queue.shampoo.ops.jobs().entries}


def test_job_follows_the_transaction_and_its_savepoints(site: Site, app: App, ship: Any) -> None:
    with transaction.atomic():
        kept = [ship.enqueue(1), *ship.enqueue_many([(2,)]), async_to_sync(ship.aenqueue)(3)]
        with transaction.atomic():
            undone = ship.enqueue(4)
            transaction.set_rollback(True)
        at_once = ship.options(on_commit=False).enqueue(5)
        assert list_job_ids(site) == {at_once.job_id}
        with pytest.raises(InvalidArgument, match="when its transaction commits"):
            kept[0].result()
    assert list_job_ids(site) == {handle.job_id for handle in [*kept, at_once]}
    with pytest.raises(JobNotFound, match="has not committed"):
        undone.result()
    app.run(burst=True)
    assert [handle.result() for handle in kept] == [1, 2, 3]


def test_batch_closes_after_its_jobs(app: App, ship: Any) -> None:
    with transaction.atomic():
        with app.batch("b") as batch:
            ship.options(batch=batch).enqueue_many([(1,), (2,)])
        assert batch.info().status == "open"
    assert (batch.info().status, batch.info().total) == ("running", 2)


def test_handle_works_after_a_manual_commit(app: App, ship: Any) -> None:
    transaction.set_autocommit(False)
    with closing(connections["default"]):
        handle = ship.enqueue(1)
        with pytest.raises(JobNotFound, match="has not committed"):
            handle.result()
        transaction.commit()
        assert handle.info().status == "queued"


@pytest.mark.parametrize("is_manual", [False, True])
def test_transaction_without_our_app_takes_no_job(site: Site, app: App, ship: Any, is_manual: bool) -> None:
    transaction.set_autocommit(not is_manual)
    with closing(connections["default"]), override_settings(INSTALLED_APPS=[]), transaction.atomic():
        for enqueue in (ship.enqueue, async_to_sync(ship.aenqueue), lambda order: ship.enqueue_many([(order,)])):
            with pytest.raises(ConfigurationError, match=r"INSTALLED_APPS .*migrate.*on_commit=False"):
                enqueue(1)
        at_once = ship.options(on_commit=False).enqueue(2)
    assert list_job_ids(site) == {at_once.job_id}


@pytest.mark.parametrize("savepoint", [True, False])
@pytest.mark.parametrize("is_test_case", [False, True])
def test_test_is_refused_without_our_app(app: App, ship: Any, is_test_case: bool, savepoint: bool) -> None:
    with inside_test_case() if is_test_case else nullcontext(), app.testing():
        with override_settings(INSTALLED_APPS=[]):
            assert ship.enqueue(1).result() == 1
            with transaction.atomic(savepoint=savepoint), pytest.raises(ConfigurationError, match="INSTALLED_APPS"):
                ship.enqueue(2)
        with transaction.atomic(savepoint=savepoint):
            handle = ship.enqueue(3)
        assert handle.result() == 3


@pytest.mark.costly
@pytest.mark.parametrize("is_test", [False, True])
def test_database_without_an_outbox_is_named_with_its_cure(
    site: Site, ship: Any, is_test: bool, request: pytest.FixtureRequest
) -> None:
    if is_test:
        request.getfixturevalue("_under_test")
    router = SimpleNamespace(allow_migrate=lambda alias, *_, **__: alias == "default")
    handles = []
    with inside_test_case() if is_test else nullcontext(), override_settings(DATABASE_ROUTERS=[router]):
        for enqueue in (ship.enqueue, site.tasks.echo.enqueue):
            enqueue(1)
            with transaction.atomic(), transaction.atomic("other"):
                enqueue(2)
            cure = r"database other: .*on_commit\(\.\.\., using='other'\)"
            with transaction.atomic("other"), pytest.raises(ConfigurationError, match=cure):
                enqueue(3)
        with transaction.atomic("other"):
            transaction.on_commit(lambda: handles.append(ship.enqueue(4)), using="other")
    assert is_test or handles[0].info().status == "queued"


@pytest.mark.usefixtures("replica")
@pytest.mark.parametrize("is_installed", [True, False])
def test_job_in_a_replicas_transaction_is_sent_at_its_commit(
    site: Site, app: App, ship: Any, is_installed: bool
) -> None:
    Job().load("cursor")  # a job that was built by hand leaves its cursor in this thread's context
    with (
        nullcontext()
        if is_installed
        else modify_settings(INSTALLED_APPS={"remove": "shampoo_queue.django", "append": "django.contrib.contenttypes"})
    ):
        with transaction.atomic("other"):
            with app.batch("b") as batch:
                handle = ship.options(batch=batch).enqueue(1)
            task = site.tasks.echo.enqueue()
            assert list_job_ids(site) == set()
        with transaction.atomic("other"):
            ship.enqueue(2)
            transaction.set_rollback(True, "other")
    assert list_job_ids(site) == {handle.job_id, task.id}
    assert (handle.info().status, batch.info().status) == ("queued", "running")


def test_request_that_has_the_pools_only_connection_closes_its_batch(app: App, ship: Any) -> None:
    if connections["default"].vendor != "postgresql":
        pytest.skip("only PostgreSQL has a pool")
    connection = connections["default"]
    connection.close()
    pool = {"min_size": 1, "max_size": 1, "timeout": 20}
    with (
        patch.dict(connection.settings_dict["OPTIONS"], pool=pool),
        patch.dict(_schemas, clear=True),
        ExitStack() as stack,
    ):
        stack.callback(connection.close_pool)
        stack.callback(connection.close)
        with app.batch("b") as batch, commit_without_sending(), connection.cursor() as cursor:
            cursor.execute("SET LOCAL search_path = tenant")
            handle = ship.options(batch=batch).enqueue(1)
        assert handle.info().status == "queued"
        app.close()


@pytest.mark.costly
@pytest.mark.usefixtures("_under_test")
def test_test_cases_own_transaction_does_not_count(app: App, ship: Any) -> None:
    class Orders(test.TestCase):
        def runTest(self) -> None:
            with app.testing() as worker:
                assert ship.enqueue(1).result() == 1
                with suppress(KeyError), transaction.atomic():
                    ship.enqueue(2)
                    raise KeyError
                with transaction.atomic():
                    with transaction.atomic():
                        handle = ship.enqueue(3)
                    assert worker.drain() == []
                assert [job.job_id for job in worker.drain()] == [handle.job_id]
            assert not connections["default"].execute_wrappers

    result = unittest.TestResult()
    Orders.setUpClass()
    try:
        Orders()(result)
    finally:
        Orders.tearDownClass()
        Orders.doClassCleanups()
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


def test_job_of_a_test_reaches_no_real_worker(site: Site, app: App, ship: Any, request: pytest.FixtureRequest) -> None:
    before = ship.enqueue(0)  # an open connection must not be reused
    request.getfixturevalue("_under_test")
    with transaction.atomic():
        handles = [ship.enqueue(1), ship.options(on_commit=False).enqueue(2)]
        assert get_model().objects.count() == 0
    handles.append(async_to_sync(ship.aenqueue)(3))
    app.run(burst=True)
    assert [handle.result(0) for handle in handles] == [1, 2, 3]
    assert list_job_ids(site) == {before.job_id}


@pytest.mark.integration
def test_handler_process_of_a_test_reaches_no_real_worker(site: Site, tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(JOBS.format(options=site.connection))
    script = (
        "from django.conf import settings; settings.configure();"
        "from django.test.utils import setup_test_environment; setup_test_environment();"
        "import jobs; jobs.parent.enqueue(); print(jobs.app.run(burst=True).completed)"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    completed = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, env=environment, text=True)
    assert (completed, list_job_ids(site)) == ("2\n", set())


@pytest.mark.usefixtures("_under_test")
def test_isolation_can_be_turned_off(site: Site) -> None:
    options: dict[str, Any] = site.connection
    with closing(App(**options, isolate_tests=False)) as app:
        assert {app.client.enqueue(kind="k").job_id} == list_job_ids(site)
