"""The FastAPI and Django examples."""

from __future__ import annotations

import re
import subprocess
import sys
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
