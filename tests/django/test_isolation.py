"""The tasks of a site's tests stay in a private queue, under each test runner."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import patch

import pytest
from django.core import checks
from django.db import transaction
from django.test.utils import CaptureQueriesContext, setup_test_environment, teardown_test_environment

from scripts.generate import ROOT
from shampoo_queue import App, JobFailed
from shampoo_queue.outbox.django.table import DjangoTable
from shampoo_queue.transactions.django_databases import get_model
from tests.django.helpers import Site
from tests.project.docs.pages import find_block
from tests.support.queue import Queue

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["shampoo_queue.django", "mysite"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {"default": {"BACKEND": "shampoo_queue.django.ShampooBackend"}}
"""
MORE_TESTS = """
class AgainTests(AddTests): ...

add.enqueue(0, 0)  # while the tests are collected
"""
DJANGO = (
    "import multiprocessing as m, django.core.management as d; m.set_start_method({!r}); d.execute_from_command_line()"
)


@pytest.fixture
def _under_test(site: Site) -> Iterator[None]:
    setup_test_environment()
    yield
    teardown_test_environment()


@pytest.mark.usefixtures("_under_test")
@pytest.mark.parametrize("site", ["direct", "http"], indirect=True)
def test_task_runs_only_in_the_tests_own_worker(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    real = {"URL": site.queue.engine.url, "PRINCIPAL": "web", "TOKEN": "real", "DURABILITY": "replicated:2"}
    for name, value in real.items():
        monkeypatch.setenv(f"SHAMPOO_{name}", value)
    site.configure(runs_in="process")
    with CaptureQueriesContext(transaction.get_connection()) as queries, transaction.atomic():
        result = site.tasks.echo.enqueue("in a transaction")
    assert not any("outbox" in query["sql"] for query in queries)
    site.run(site.tasks.echo, "outside")
    result.refresh()
    assert (result.status, sorted(site.tasks.calls)) == ("SUCCESSFUL", [("in a transaction",), ("outside",)])
    assert not site.queue.shampoo.ops.jobs().entries


def enqueue_from_job(site: Site, *, in_transaction: bool) -> None:
    app = App()

    @app.job(max_attempts=1)
    def bill() -> None:
        with transaction.atomic() if in_transaction else nullcontext():
            site.tasks.echo.enqueue("from a job")

    with app.testing():
        bill.enqueue().result()


@pytest.mark.parametrize("in_transaction", [False, True])
def test_job_under_app_testing_sends_no_task_to_the_real_queue(site: Site, in_transaction: bool) -> None:
    with pytest.raises(JobFailed, match="cannot use a real queue"):
        enqueue_from_job(site, in_transaction=in_transaction)
    assert not site.queue.shampoo.ops.jobs().entries
    assert not get_model().objects.exists()


@pytest.mark.costly
@pytest.mark.usefixtures("_under_test")
@pytest.mark.parametrize("in_transaction", [False, True])
def test_job_under_app_testing_may_use_the_private_queue(site: Site, in_transaction: bool) -> None:
    enqueue_from_job(site, in_transaction=in_transaction)
    site.run(site.tasks.echo, "outside")
    assert sorted(site.tasks.calls) == [("from a job",), ("outside",)]


@pytest.mark.usefixtures("_under_test")
def test_checks_make_no_query() -> None:
    with patch.object(DjangoTable, "exists", side_effect=AssertionError("this test forbids queries")):
        assert not checks.run_checks()


@pytest.mark.usefixtures("_under_test")
def test_isolation_can_be_turned_off(site: Site) -> None:
    site.configure(isolate_tests=False)
    assert site.client.job(site.tasks.echo.enqueue().id).status == "queued"


def test_importing_a_test_runner_isolates_nothing(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pytest_django", sys)
    monkeypatch.delenv("PYTEST_VERSION")
    assert site.client.job(site.tasks.echo.enqueue().id).status == "queued"


@pytest.mark.integration
@pytest.mark.parametrize(
    "command",
    [
        ["-m", "django", "test"],
        ["-c", DJANGO.format("fork"), "test", "--parallel", "2"],
        ["-c", DJANGO.format("spawn"), "test", "--parallel", "2"],
        ["-m", "pytest", "-p", "no:valkey", "mysite/tests.py"],
    ],
    ids=["django", "fork", "spawn", "pytest"],
)
def test_guides_test_passes_and_leaves_nothing(queue: Queue, tmp_path: Path, command: list[str]) -> None:
    files = {
        "__init__": "",
        "settings": SETTINGS,
        "tasks": find_block("docs/how-to/django.md", "python", heading="Declare a task"),
        "tests": find_block("docs/how-to/django.md", "python", title="mysite/tests.py") + MORE_TESTS,
    }
    for folder in ("mysite", "tmp"):
        (tmp_path / folder).mkdir()
    for name, source in files.items():
        (tmp_path / f"mysite/{name}.py").write_text(source)
    queue.principal("web", "default", conductor=True)
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT),
        "TMPDIR": str(tmp_path / "tmp"),
        "DJANGO_SETTINGS_MODULE": "mysite.settings",
        "SHAMPOO_URL": queue.engine.url,
        "SHAMPOO_PROFILE": queue.profile,
        "SHAMPOO_PRINCIPAL": "web",
    }
    subprocess.run([sys.executable, *command], cwd=tmp_path, env=environment, check=True)
    assert not queue.shampoo.ops.jobs().entries
    assert not list(tmp_path.glob("tmp/shampoo-test-*"))
