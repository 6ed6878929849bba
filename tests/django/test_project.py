"""A project from `django-admin startproject`, set up as the guide says and run through its manage.py."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from scripts.generate import ROOT
from shampoo_queue import Shampoo
from tests.project.docs.pages import find_block, find_blocks, find_commands, find_section
from tests.server.ui.helpers import Browser
from tests.support.http_server import RunningServer
from tests.support.sentry import run_sentry
from tests.support.servers import wait_until

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/django.md"
CELERY_PAGE = "docs/how-to/celery-and-rq.md"
SAFE_JOBS_PAGE = "docs/how-to/safe-jobs.md"
TRANSACTIONS_PAGE = "docs/how-to/transactions.md"
TESTING_PAGE = "docs/how-to/testing.md"


def find_examples(page: str, heading: str) -> list[str]:
    """Return a section's Python blocks, adapted to the installed task API."""
    return find_blocks(page, "python", heading=heading)


(SETTINGS,) = find_examples(PAGE, "Set up the project")
(TASKS,) = find_examples(PAGE, "Declare a task")
(ENQUEUE,) = find_examples(PAGE, "Enqueue a task")
ON_COMMIT = "\nfrom django.db import transaction\nwith transaction.atomic(): add.enqueue(4, 5)"
(SQLITE,) = find_examples(PAGE, "Use SQLite")
(TASK_OPTIONS,) = find_examples(PAGE, "Retries, limits and schedules")
(OPTIONS,) = find_examples(PAGE, "Configure the backend")
EAGER_BACKEND, TESTING = find_examples(TESTING_PAGE, "Run Django tasks eagerly")
PROGRESS_TASK, PROGRESS_VIEW = find_examples(CELERY_PAGE, "Show progress in a view")
SET_PRICE, *_ = find_examples(TRANSACTIONS_PAGE, "Enqueue with Django")
(LOCKED_TASK,) = find_examples(SAFE_JOBS_PAGE, "Give locks a timeout")
(ALIAS,) = find_examples(SAFE_JOBS_PAGE, "Rename or move a Django task")
(RENAMED_CRON_TASK,) = find_examples(SAFE_JOBS_PAGE, "Rename a scheduled Django task")

DATABASE_TASKS = """
import pathlib, time
from django.db import connection
from django.dispatch import receiver
from shampoo_queue.django.compat import DJANGO_API

def use_and_break_the_connection():
    connection.cursor().execute("SELECT 1")
    connection.connection.close()

@task
def wait_for(name):
    use_and_break_the_connection()
    pathlib.Path(name + ".started").touch()
    while not pathlib.Path(name).exists():
        time.sleep(0.01)
    return name

@receiver(DJANGO_API.signals.task_finished)
def record(task_result, **kwargs):
    use_and_break_the_connection()
    pathlib.Path(task_result.return_value + ".finished").touch()
"""


def append(path: str, text: str) -> None:
    with open(path, "a") as file:
        file.write(text)


def run(*arguments: str) -> str:
    return subprocess.run([sys.executable, *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture(autouse=True)
def _start_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in os.environ:
        if name.startswith("SHAMPOO_"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.chdir(tmp_path)
    run("-m", "django", "startproject", "mysite")
    monkeypatch.chdir("mysite")
    append("mysite/settings.py", SETTINGS + SQLITE)
    append("mysite/tasks.py", TASKS + TASK_OPTIONS)


def test_guide(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_URL", "embedded://")  # the reader has a terminal, and needs no URL
    (migrate,) = find_commands(PAGE, "python", heading="Set up the project")
    run(*migrate)
    # Each process starts the embedded server, and stops it when it exits.
    job_id = run("manage.py", "shell", "--command", ENQUEUE + ON_COMMIT).split()[-1]
    (command,) = find_commands(PAGE, "python", heading="Start a worker")
    run(*command, "--burst")
    (outbox,) = find_commands(TRANSACTIONS_PAGE, "python", heading="When a job stays in the outbox")
    assert run(*outbox) == ""
    (schedule,) = find_commands(PAGE, "shampoo", heading="Manage a queue from the command line")
    with Shampoo.connect() as queue, RunningServer(queue.url) as server:
        assert sorted(str(queue.ops.job(job.job_id).result) for job in queue.ops.jobs().entries) == ["5", "9"]
        token = queue.registry.issue_token("default", scope="ops:read").token
        with closing(Browser(server.url)) as browser:
            browser.post("/ui/sign-in", token=token)
            page = browser.get(f"/ui/jobs/{job_id}").text
        assert "mysite.tasks.add" in page
        assert re.search(r">Result</h2>.*\n.*>5</pre>", page)
        run("-m", "shampoo_queue.cli", *schedule)


TEST_CASE = """
from django.test import TestCase
from mysite.tasks import add

class Adding(TestCase):
    def test_add(self):
        with self.captureOnCommitCallbacks(execute=True):
            result = add.using(queue_name="mail").enqueue(2, 3)
        assert result.return_value == 5
"""


def test_settings_for_tests_keep_tasks_from_the_real_queue() -> None:
    append("mysite/backends.py", EAGER_BACKEND)
    append("mysite/testing.py", TESTING)
    append("mysite/tests.py", TEST_CASE)
    (command,) = re.findall(r"`python (manage.py test .*?)`", find_section(TESTING_PAGE, "Run Django tasks eagerly"))
    with Shampoo.connect() as queue:
        run(*command.split())
        assert not queue.ops.profile_exists()


JOBS = """
import django
from shampoo_queue import App

django.setup()
app = App()

@app.job
def publish_price(product_id: int) -> None: ...
"""

SET_TWO_PRICES = """
from types import SimpleNamespace
from jobs import app

with app.testing() as worker:
    for is_rolled_back in (True, False):
        with transaction.atomic():
            set_price(SimpleNamespace(pk=7, save=lambda: None), 20)
            assert worker.drain() == []
            transaction.set_rollback(is_rolled_back)
    assert [job.status for job in worker.drain()] == ["completed"]
"""

RUN_CRON_JOB = """
from django.db import transaction
from jobs import app

@app.job(cron="0 3 * * *")
@transaction.atomic
def close_accounts() -> bool:
    return transaction.get_connection().in_atomic_block

with app.testing() as worker:
    assert {job.result for job in worker.drain(86_400)} == {"true"}
"""


def test_safe_jobs_wait_for_the_commit_and_keep_their_decorator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "mysite.settings")
    append("jobs.py", JOBS)
    run("-c", SET_PRICE + SET_TWO_PRICES)
    run("-c", RUN_CRON_JOB)


WRAPPED_TASK = """
from django.db import transaction

@transaction.atomic
@task_options(cron="0 3 * * *")
@task
def close_accounts(): ...
"""


def test_worker_refuses_a_decorator_above_a_task(capfd: pytest.CaptureFixture[str]) -> None:
    append("mysite/tasks.py", WRAPPED_TASK)
    with pytest.raises(subprocess.CalledProcessError):
        run("manage.py", "shampoo_work", "--burst")
    assert "mysite.tasks.close_accounts: a worker would skip the decorator" in capfd.readouterr().err


def test_alias_rescues_the_tasks_that_a_rename_has_failed() -> None:
    append("mysite/settings.py", 'TASKS["default"]["OPTIONS"] = {"unknown_task_seconds": 0}')
    (retry,) = re.findall(r"`shampoo (job retry .*?)`", find_section(SAFE_JOBS_PAGE, "Rename or move a Django task"))
    with Shampoo.connect() as queue:
        payload = {"task": "mysite.tasks.remind", "args": [7]}
        job_id = queue.client().enqueue(kind="django:default", payload=payload).job_id
        run("manage.py", "shampoo_work", "--burst")
        assert queue.ops.job(job_id).status == "failed"
        append("mysite/tasks.py", ALIAS)
        run("-m", "shampoo_queue.cli", *shlex.split(retry), "--yes")
        run("manage.py", "shampoo_work", "--burst")
        assert queue.ops.job(job_id).status == "completed"


def test_renamed_cron_task_keeps_its_schedule() -> None:
    append("mysite/tasks.py", RENAMED_CRON_TASK.replace("send_digest(): ...", 'send_digest(): print("sent")'))
    with Shampoo.connect() as queue:
        queue.client().enqueue(kind="django:default", payload={"task": "mysite.tasks.digest"})
        assert "sent" in run("manage.py", "shampoo_work", "--burst").splitlines()
        assert "code:mysite.tasks.digest" in run("-m", "shampoo_queue.cli", "schedule", "list")


def test_task_is_deferred_while_its_lock_is_taken() -> None:
    append("mysite/tasks.py", LOCKED_TASK + 'cache.add("sync-account-1", True)')
    with Shampoo.connect() as queue:
        client = queue.client()
        jobs = [
            client.enqueue(kind="django:default", payload={"task": "mysite.tasks.sync_account", "args": [account_id]})
            for account_id in (1, 2)
        ]
        run("manage.py", "shampoo_work", "--burst")
        locked, free = (client.job(job.job_id) for job in jobs)
    assert (locked.status, locked.attempts) == ("delayed", 0)
    assert free.status == "completed"


DELAYED_EXPORT = """
from datetime import timedelta
from django.utils import timezone
from mysite.tasks import export

print(export.using(run_after=timezone.now() + timedelta(seconds=60), queue_name="reports").enqueue().status)
"""


def test_eager_backend_runs_a_delayed_task_that_reports_progress() -> None:
    append("mysite/backends.py", EAGER_BACKEND)
    append("mysite/testing.py", TESTING)
    append("mysite/tasks.py", PROGRESS_TASK)
    assert (
        run("manage.py", "shell", "--settings=mysite.testing", "--command", DELAYED_EXPORT).split()[-1] == "SUCCESSFUL"
    )


PROGRESS_URL = """
from mysite.views import progress

urlpatterns.append(path("progress/<result_id>", progress))
"""

WATCHED_EXPORT = """
from django.test import Client
from tests.support.servers import wait_until

@task
def export_and_watch():
    browser = Client(SERVER_NAME="localhost")
    url = f"/progress/{current_job().job_id}"
    before = browser.get(url).json()
    export.call()
    wait_until(lambda: browser.get(url).json() != before, "the progress arrives", timeout=60)
    return [before, browser.get(url).json(), browser.get("/progress/unknown").status_code]
"""


def test_view_shows_the_progress_of_a_running_task() -> None:
    append("mysite/tasks.py", PROGRESS_TASK + WATCHED_EXPORT)
    append("mysite/views.py", PROGRESS_VIEW)
    append("mysite/urls.py", PROGRESS_URL)
    with Shampoo.connect() as queue:
        job = queue.client().enqueue(kind="django:default", payload={"task": "mysite.tasks.export_and_watch"})
        run("manage.py", "shampoo_work", "--burst")
        responses = json.loads(str(queue.ops.job(job.job_id).result))
    assert responses == [{"status": "claimed", "fraction": None}, {"status": "claimed", "fraction": 0.5}, 404]


def test_supervised_handler_processes_finish_on_sigterm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    append("mysite/settings.py", OPTIONS + 'TASKS["default"]["OPTIONS"].update(runs_in="process", concurrency=1)')
    append("mysite/tasks.py", DATABASE_TASKS)
    monkeypatch.chdir(tmp_path)  # only manage.py knows where the project is
    Path("first").touch()
    with Shampoo.connect(project="shop") as queue:
        client = queue.client()
        for name in ("first", "second"):
            job = client.enqueue(kind="django:mail", payload={"task": "mysite.tasks.wait_for", "args": [name]})
        command = [sys.executable, "mysite/manage.py", "shampoo_work", "--processes", "1", "--queue", "mail"]
        with subprocess.Popen(command) as worker:
            try:
                wait_until(Path("second.started").exists, "the second task starts", timeout=90)
            finally:
                worker.terminate()
                Path("second").touch()
        assert worker.returncode == 0
        assert (client.job(job.job_id).result, client.job(job.job_id).attempts) == ('"second"', 1)
    assert sorted(path.stem for path in tmp_path.glob("*.finished")) == ["first", "second"]


FAILING_TASK = """
import logging
from sentry_sdk.integrations.logging import EventHandler

@task
def charge():
    raise ValueError("card declined")

logging.getLogger().addHandler(EventHandler(logging.ERROR))  # the default in version 2 of the SDK
"""


@pytest.mark.parametrize("runs_in", ["thread", "process"])
def test_sentry_gets_one_event_with_the_tasks_own_exception(monkeypatch: pytest.MonkeyPatch, runs_in: str) -> None:
    module = (ROOT / "examples" / "sentry_reporting.py").read_text("utf-8")
    settings = find_block("examples/README.md", "python", heading="Sentry with Django")
    append("mysite/reporting.py", module)
    append("mysite/settings.py", f'{settings}TASKS["default"]["OPTIONS"]["runs_in"] = "{runs_in}"')
    append("mysite/tasks.py", FAILING_TASK)
    with Shampoo.connect() as queue, run_sentry() as sentry:
        job_id = queue.client().enqueue(kind="django:default", payload={"task": "mysite.tasks.charge"}).job_id
        monkeypatch.setenv("SENTRY_DSN", sentry.dsn)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        run("manage.py", "shampoo_work", "--burst")
    (event,) = sentry.events
    error = event["exception"]["values"][-1]
    assert (error["type"], error["stacktrace"]["frames"][-1]["function"]) == ("ValueError", "charge")
    assert event["tags"]["job.id"] == job_id


@pytest.mark.slow
def test_reload_serves_a_queue_that_was_added_to_the_settings() -> None:
    payload = {"task": "mysite.tasks.add", "args": [1, 2]}
    with (
        Shampoo.connect() as queue,
        subprocess.Popen([sys.executable, "manage.py", "shampoo_work", "--reload"]) as worker,
    ):
        client = queue.client()
        try:
            client.result(client.enqueue(kind="django:default", payload=payload).job_id, timeout=60)
            append("mysite/settings.py", 'TASKS["default"]["QUEUES"] = ["default", "mail"]')
            client.result(client.enqueue(kind="django:mail", payload=payload).job_id, timeout=60)
        finally:
            worker.terminate()
    assert worker.returncode == 0
