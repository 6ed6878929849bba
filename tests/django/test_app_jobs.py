"""The jobs of an `App` inside a Django site."""

import os
import subprocess
import sys
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db import connections, transaction
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

from scripts.generate import ROOT
from shampoo_queue import App
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, JobNotFound
from shampoo_queue.django.databases import get_model
from tests.django.helpers import Site, commit_without_sending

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


@pytest.fixture(params=["outbox", "on_commit"])
def _with_and_without_our_app(request: pytest.FixtureRequest, databases: None) -> Iterator[None]:
    with override_settings(**({"INSTALLED_APPS": []} if request.param == "on_commit" else {})):
        yield


@pytest.fixture
def _under_test() -> Iterator[None]:
    setup_test_environment()
    yield
    teardown_test_environment()


def list_job_ids(site: Site) -> set[str]:
    return {job.job_id for job in site.queue.shampoo.ops.jobs().entries}


@pytest.mark.usefixtures("_with_and_without_our_app")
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


@pytest.mark.usefixtures("_with_and_without_our_app")
def test_dependent_and_handle_follow_the_job_that_has_the_unique_key(ship: Any) -> None:
    existing = ship.options(unique_key="k").enqueue(1)
    with transaction.atomic():
        duplicate = ship.options(unique_key="k").enqueue(2)
        child = ship.options(after=[duplicate]).enqueue(3)
    assert duplicate == existing
    assert child.info().blocked_by == [existing.job_id]


@pytest.mark.usefixtures("_with_and_without_our_app")
def test_batch_closes_after_its_jobs(app: App, ship: Any) -> None:
    with transaction.atomic():
        with app.batch("b") as batch:
            ship.options(batch=batch).enqueue_many([(1,), (2,)])
        assert batch.info().status == "open"
    assert (batch.info().status, batch.info().total) == ("running", 2)


@pytest.mark.usefixtures("_with_and_without_our_app")
def test_job_cannot_follow_one_that_was_rolled_back(site: Site, ship: Any) -> None:
    with transaction.atomic():
        kept = ship.enqueue(1)
        with transaction.atomic():
            undone = ship.enqueue(2)
            transaction.set_rollback(True)
        with pytest.raises(JobNotFound, match="has not committed"):
            ship.options(after=[kept, undone]).enqueue(3)
    assert list_job_ids(site) == {kept.job_id}


def test_worker_sends_what_a_crash_left(app: App, ship: Any) -> None:
    with app.batch("b") as batch, commit_without_sending():
        handle = ship.options(batch=batch).enqueue(1)
    assert batch.info().status == "open"
    app.close()
    app.run(burst=True)
    assert (handle.result(0), batch.info().status, get_model().objects.count()) == (1, "completed", 0)


def test_handle_works_after_a_manual_commit(app: App, ship: Any) -> None:
    transaction.set_autocommit(False)
    with closing(connections["default"]):
        handle = ship.enqueue(1)
        with pytest.raises(JobNotFound, match="has not committed"):
            handle.result()
        transaction.commit()
        assert handle.info().status == "queued"


def test_autocommit_off_without_our_app_is_refused(site: Site, ship: Any) -> None:
    transaction.set_autocommit(False)
    with (
        closing(connections["default"]),
        override_settings(INSTALLED_APPS=[]),
        pytest.raises(ConfigurationError, match="autocommit off"),
    ):
        ship.enqueue(1)
    assert list_job_ids(site) == set()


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


def test_open_transaction_holds_up_no_other(site: Site, ship: Any) -> None:
    if connections["default"].vendor == "sqlite":
        pytest.skip("SQLite has one writer")

    def commit_many() -> set[str]:
        with closing(connections["default"]), transaction.atomic():
            return {handle.job_id for handle in ship.enqueue_many([(1,)] * 40)}

    with ThreadPoolExecutor(1) as thread, transaction.atomic():
        ship.enqueue(0)
        assert thread.submit(commit_many).result(10) == list_job_ids(site)
