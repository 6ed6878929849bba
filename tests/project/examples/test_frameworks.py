"""The FastAPI, Django and Flask examples."""

from __future__ import annotations

import re
import runpy
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from examples import fastapi_app
from scripts.generate import ROOT
from shampoo_queue import Shampoo

pytestmark = pytest.mark.extras

# Django's settings are global, so it runs in its own process.
SIGN_UPS = """
from django.core.management import call_command
from django.db import transaction
from django.test import Client
from examples.django_app import app

call_command("migrate")
for email in ("rollback@example.com", "commit@example.com"):
    with transaction.atomic():
        assert Client(HTTP_HOST="127.0.0.1").post("/sign-up", {"email": email}).status_code == 200
        assert not app.queue.ops.jobs().entries
        transaction.set_rollback(email.startswith("rollback"))
"""


def test_fastapi_reports_the_status_and_then_the_result() -> None:
    with fastapi_app.app.testing() as worker, TestClient(fastapi_app.api) as http:
        created = http.post("/reports", json={"text": "one two three"})
        assert created.status_code == 202
        url = f"/reports/{created.json()['job_id']}"
        assert http.get(url).json() == created.json()
        worker.drain()
        assert http.get(url).json() == created.json() | {"status": "completed", "words": 3}
        for job_id in ("unknown", fastapi_app.app.client.enqueue(kind="other").job_id):
            assert http.get(f"/reports/{job_id}").status_code == 404


def test_django_enqueues_on_commit_and_not_on_rollback(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_URL", f"embedded://{tmp_path}/data")
    monkeypatch.setenv("DATABASE", str(tmp_path / "db.sqlite3"))
    monkeypatch.chdir(ROOT)
    with Shampoo.connect() as queue:
        subprocess.run([sys.executable, "-c", SIGN_UPS], check=True)
        work = [sys.executable, "-m", "shampoo_queue.cli", "work", "examples.django_app:app", "--burst"]
        output = subprocess.check_output(work, stderr=subprocess.STDOUT, text=True)
        assert re.findall(r"To: (\S+)", output) == ["commit@example.com"]
        assert [job.state for job in queue.ops.jobs().entries] == ["completed"]


def test_flask_enqueues_after_the_commit_and_runs_the_job_in_an_app_context(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    database = tmp_path / "db.sqlite3"
    monkeypatch.setenv("DATABASE", str(database))
    example = runpy.run_path(str(ROOT / "examples" / "flask_app.py"), run_name="flask_app")
    web = example["web"]
    enqueue = example["send_welcome"].enqueue
    committed_at_enqueue: list[tuple[str]] = []

    def record_and_enqueue(user_id: int) -> None:
        with closing(sqlite3.connect(database)) as connection:
            committed_at_enqueue.extend(connection.execute("SELECT email FROM users"))
        enqueue(user_id)

    monkeypatch.setattr(example["send_welcome"], "enqueue", record_and_enqueue)
    assert web.test_cli_runner().invoke(args="create-tables").exit_code == 0
    with example["app"].testing() as worker:
        for status in (201, 409):
            assert web.test_client().post("/sign-up", data={"email": "ada@example.com"}).status_code == status
        worker.drain()
        assert [job.state for job in example["app"].queue.ops.jobs().entries] == ["completed"]
    assert committed_at_enqueue == [("ada@example.com",)]
    assert "From: hello@example.com\nTo: ada@example.com\n" in capsys.readouterr().out
    assert example["engine"].pool.checkedout() == 0
    example["engine"].dispose()
