"""A site from `wagtail start` works with the settings of the Django guide, while editors use its admin."""

import json
import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.generate import ROOT
from shampoo_queue import Shampoo
from tests.project.docs.pages import find_block
from tests.support.postgres import run_postgres
from tests.support.servers import HOST, spawn, wait_until
from tests.system.interop.clients import program

pytestmark = [pytest.mark.integration, pytest.mark.slow]

EDITOR = Path(__file__).with_name("wagtail_editor.py")
PAGE = "docs/how-to/django.md"
SETTINGS = find_block(PAGE, "python", heading="Set up the project")
SQLITE = find_block(PAGE, "python", heading="Use SQLite")
WAGTAIL = find_block(PAGE, "python", heading="Use Wagtail")
POSTGRES = """
DATABASES["default"] = {{
    "ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "site", "HOST": "{host}", "PORT": {port}
}}
INSTALLED_APPS += ["django.contrib.postgres"]
"""
REDIRECT = 302  # how the admin answers a form that it has accepted


@pytest.fixture(params=["sqlite", "postgres"])
def database_settings(request: pytest.FixtureRequest) -> Iterator[str]:
    if request.param == "sqlite":
        yield SQLITE
        return
    with run_postgres("site") as port:
        yield POSTGRES.format(host=HOST, port=port)


@pytest.mark.timeout(600)
def test_no_task_or_request_fails(database_settings: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    manage = [str(program("wagtail", "python")), "manage.py"]
    subprocess.run([program("wagtail", "wagtail"), "start", "mysite", "."], check=True)
    with open("mysite/settings/base.py", "a") as settings:
        settings.write("\n".join([SETTINGS, database_settings, WAGTAIL]))
    subprocess.run([*manage, "migrate", "--verbosity=0"], check=True)

    with Shampoo.connect() as queue:

        def count_statuses() -> Counter[str]:
            return Counter(job.status for job in queue.ops.jobs(limit=1000, brief=True).entries)

        worker = spawn([*manage, "shampoo_work"], tmp_path / "worker.log", os.environ)
        try:
            wait_until(lambda: bool(queue.ops.workers()), "the worker starts", timeout=60)
            editing = [*manage, "shell", "--verbosity=0", "--command", EDITOR.read_text()]
            statuses = json.loads(subprocess.run(editing, stdout=subprocess.PIPE, check=True).stdout)
            wait_until(lambda: count_statuses().keys() <= {"completed", "failed"}, "every task ends", timeout=300)
        finally:
            worker.terminate()
            worker.wait()
        assert set(statuses) == {REDIRECT}
        assert [job.last_error for job in queue.ops.jobs(status="failed").entries] == []
        assert count_statuses()["completed"] > len(statuses)
