"""`shampoo export` writes every job and event exactly once, even when it is interrupted."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from shampoo_queue import admin
from tests.admin.helpers import create_batch, json_lines, prune, read_events
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.sample_profile import SampleProfile


@pytest.mark.parametrize("pruned", [False, True])
def test_every_job_and_event_is_exported(sample: SampleProfile, pruned: bool) -> None:
    create_batch(sample, 450)  # more than one page of each
    if pruned:
        prune(sample, keep_history=30, keep_jobs=1)
    lines = json_lines(Cli(sample.queue).run("export").out)
    stored = sample.command("KEYS", sample.key("job", "*"))
    jobs, events = {line["job_id"]: line for line in lines[: len(stored)]}, lines[len(stored) :]
    assert {sample.key("job", job_id).encode() for job_id in jobs} == set(stored)
    expected = {"payload": "über\n", "bytes": 6, "state": "claimed", "owner": "worker", "attempts": 1, "project": "p"}
    assert jobs[sample.ids["claimed"]].items() >= expected.items()
    assert jobs[sample.ids["claimed"]]["lease_until"].endswith("Z")
    assert [(line["id"], line.get("prev", "")) for line in events] == [
        (int(event["number"]), event["prev"]) for event in read_events(sample)
    ]


def test_part_and_after_select_lines(sample: SampleProfile) -> None:
    cli = Cli(sample.queue)
    jobs, history = (json_lines(cli.run("export", part).out) for part in ("jobs", "history"))
    assert json_lines(cli.run("export", tty=True).out) == jobs + history
    assert json_lines(cli.run("export", "--after", jobs[1]["cursor"]).out) == jobs[2:] + history
    assert json_lines(cli.run("export", "--after", history[3]["cursor"]).out) == history[4:]
    assert cli.run("export", "jobs", "--after", "history:3").error == "2 invalid_argument"
    assert cli.run("export", "--after", "7").error == "2 invalid_argument"


def test_job_that_changes_is_exported_again(sample: SampleProfile) -> None:
    *_, page = admin.export_pages(sample.shampoo, "jobs:0")
    sample.worker.job_claim(kind="queued")
    (later,) = admin.export_pages(sample.shampoo, page[-1]["cursor"])
    assert [(line["job_id"], line["state"]) for line in later] == [(sample.ids["queued"], "claimed")]


def test_resume_completes_a_file_cut_at_any_point(sample: SampleProfile, tmp_path: Path) -> None:
    cli, path = Cli(sample.queue), tmp_path / "export"
    assert cli.run("export", "--resume", str(path)).status == 0
    assert path.stat().st_mode & 0o777 == 0o600
    complete = cli.run("export").out
    for size in (0, 5, complete.index(b"\n") + 1, 2000, len(complete) - 1, len(complete)):
        path.write_bytes(complete[:size])
        assert cli.run("export", "--resume", str(path)).status == 0
        assert path.read_bytes() == complete


@pytest.mark.parametrize("content", ['{"a": 1}', '{"a": 1}\n', "a note", '{"cursor":"jobs:1"}\nx', '{"a": 1}\n{"cur'])
def test_unrelated_file_is_left_unchanged(queue: Queue, tmp_path: Path, content: str) -> None:
    cli, path = Cli(queue), tmp_path / "notes"
    path.write_text(content)
    assert "File exists" in cli.run("export", "--out", str(path)).err
    assert cli.run("export", "--resume", str(path)).error == "2 invalid_argument"
    assert cli.run("prune", "--archive", str(path)).error == "2 invalid_argument"
    assert path.read_text() == content


def test_failed_start_creates_no_file(queue: Queue, tmp_path: Path) -> None:
    cli, path = Cli(queue), tmp_path / "export"
    assert cli.run("--url", f"unix://{tmp_path}/none.sock", "export", "--out", str(path)).status == 3
    assert cli.run("export", "--resume", str(path), "--after", "jobs:1").status == 2
    assert not path.exists()


def test_closed_pipe_is_not_an_error(sample: SampleProfile) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        result = Cli(sample.queue).process("export", stdout=pipe)
    assert (result.status, result.err) == (0, "")
