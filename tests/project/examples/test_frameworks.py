"""The FastAPI and Flask examples."""

import runpy
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from examples import fastapi_app
from scripts.generate import ROOT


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
