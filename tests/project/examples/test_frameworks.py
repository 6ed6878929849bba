"""The FastAPI and Flask examples."""

import runpy
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from examples.flask_factory import jobs, website
from scripts.generate import ROOT
from shampoo_queue import Shampoo


def test_fastapi_stores_a_document_with_its_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABASE", str(tmp_path / "db.sqlite3"))
    example = runpy.run_path(str(ROOT / "examples" / "fastapi_app.py"), run_name="fastapi_app")
    with example["app"].testing() as worker, TestClient(example["api"]) as http:
        created = http.post("/reports", json={"text": "one two three"})
        assert (created.status_code, created.json()) == (202, {"id": 1, "words": None})
        assert http.get("/reports/1").json() == created.json()
        worker.drain()
        assert http.get("/reports/1").json() == {"id": 1, "words": 3}
        assert http.get("/reports/2").status_code == 404


@pytest.mark.costly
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


def test_flask_jobs_run_in_the_newest_application() -> None:
    with jobs.app.testing():
        for greeting in ("Hi", "Welcome"):
            response = website.create_app({"GREETING": greeting}).test_client().post("/greet/Ada")
            assert jobs.greet.handle(response.get_json()["job_id"]).result() == f"{greeting}, Ada"


@pytest.mark.integration
@pytest.mark.parametrize("decorator", ["@app.job", "@app.job(runs_in='process')"])
def test_flask_worker_calls_the_factory(decorator: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_URL", f"embedded://{tmp_path}/data")
    module = shutil.copytree(ROOT / "examples" / "flask_factory", tmp_path / "shop") / "jobs.py"
    module.write_text(module.read_text().replace("@app.job", decorator))
    with Shampoo.connect() as queue:
        job_id = queue.client().enqueue(kind="greet", payload={"name": "Ada"}).job_id
        command = [sys.executable, "-m", "shampoo_queue.cli", "work", "shop.worker:app", "--burst"]
        subprocess.run(command, cwd=tmp_path, check=True)
        assert queue.ops.job(job_id).result == '"Hello, Ada"'
