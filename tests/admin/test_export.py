"""`shampoo export` writes every job and event exactly once, even when it is interrupted."""

import os
from pathlib import Path

import pytest

from shampoo_queue import admin
from shampoo_queue.admin.checks.replay import family_of
from shampoo_queue.contract.states import CompletionOutcome
from tests.admin.helpers import create_batch, hold_parent, json_lines, prune, read_events
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.retention import JobFactory, prune_jobs, set_retention, trim_history
from tests.support.sample_profile import SampleProfile


@pytest.mark.parametrize("pruned", [False, True])
def test_every_job_and_event_is_exported(sample: SampleProfile, pruned: bool) -> None:
    create_batch(sample, 450)  # more than one page of each
    expected_events = read_events(sample)
    if pruned:
        prune(sample, keep_jobs=0)
        expected_events = [event for event in read_events(sample)[:-30] if family_of(event) != "job"]
        trim_history(sample.queue, keep=30)
        expected_events += read_events(sample)
    lines = json_lines(Cli(sample.queue).run("export").out)
    stored = sample.command("KEYS", sample.key("job", "*"))
    jobs, events = {line["job_id"]: line for line in lines[: len(stored)]}, lines[len(stored) :]
    assert {sample.key("job", job_id).encode() for job_id in jobs} == set(stored)
    expected = {"payload": "über\n", "bytes": 6, "state": "claimed", "owner": "worker", "attempts": 1, "project": "p"}
    assert jobs[sample.ids["claimed"]].items() >= expected.items()
    assert jobs[sample.ids["claimed"]]["lease_until"].endswith("Z")
    assert [(line["id"], line.get("prev", "")) for line in events] == [
        (int(event["number"]), event["prev"]) for event in expected_events
    ]
    assert sum(line.get("missed", 0) for line in events) == events[-1]["id"] - len(events)


def test_part_and_after_select_lines(sample: SampleProfile) -> None:
    cli = Cli(sample.queue)
    jobs, history = (json_lines(cli.run("export", part).out) for part in ("jobs", "history"))
    assert json_lines(cli.run("export", tty=True).out) == jobs + history
    assert json_lines(cli.run("export", "--after", jobs[1]["cursor"]).out) == jobs[2:] + history
    assert json_lines(cli.run("export", "--after", history[3]["cursor"]).out) == history[4:]
    assert cli.run("export", "jobs", "--after", "history:3").error == "2 invalid_argument"
    assert cli.run("export", "--after", "7").error == "2 invalid_argument"


def test_regular_runs_archive_each_finish_once(queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.admin.export._JOBS_PER_PAGE", 2)
    jobs, cli, path = JobFactory(queue), Cli(queue), tmp_path / "archive"
    set_retention(queue, keep_jobs=0)
    (slow,) = jobs.create(kind="slow")
    finished = []
    for _ in range(2):
        finished += jobs.finish(3) + jobs.finish(2, "failed") + jobs.finish()
        assert cli.run("export", "finished", "--resume", str(path)).status == 0
        prune_jobs(queue)
    retried = finished[3]
    queue.shampoo.ops.retry(retried)
    for _ in range(2):
        jobs.worker.complete(jobs.worker.job_claim())
    assert cli.run("export", "finished", "--resume", str(path)).status == 0
    assert [line["job_id"] for line in json_lines(path.read_bytes())] == [*finished, slow, retried]


def test_held_parent_is_archived_once(sample: SampleProfile) -> None:
    hold_parent(sample)
    (page,) = admin.export_pages(sample.shampoo, "finished:0")
    assert [line["result"] for line in page if line.get("kind") == "parent"] == ["1"]
    sample.star.complete(sample.star.job_claim(kind="reader"))  # releases the parent
    (page,) = admin.export_pages(sample.shampoo, page[-1]["cursor"])
    assert [line["job_id"] for line in page] == [sample.ids["reader"]]


@pytest.mark.parametrize(("state", "setting"), [("completed", "keep_jobs"), ("failed", "keep_failed")])
def test_jobs_deleted_before_their_export_are_one_gap(
    queue: Queue, tmp_path: Path, state: CompletionOutcome, setting: str
) -> None:
    jobs, cli, path = JobFactory(queue), Cli(queue), tmp_path / "archive"
    (exported,) = jobs.finish(outcome=state)
    assert cli.run("export", "finished", "--resume", str(path)).status == 0
    *_, kept = jobs.finish(3, state)
    set_retention(queue, **{setting: 1})
    prune_jobs(queue)
    result = cli.run("export", "finished", "--resume", str(path))
    assert result.status == 1
    assert f"{state} jobs were deleted before they were exported" in result.err
    assert cli.run("export", "finished", "--resume", str(path)).status == 0
    assert [line.get("job_id") or line["gap"] for line in json_lines(path.read_bytes())] == [exported, state, kept]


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
    assert path.read_text() == content


def test_failed_start_creates_no_file(queue: Queue, tmp_path: Path) -> None:
    cli, path = Cli(queue), tmp_path / "export"
    assert cli.run("--url", f"unix://{tmp_path}/none.sock", "export", "--out", str(path)).status == 3
    assert cli.run("export", "--resume", str(path), "--after", "jobs:1").status == 2
    assert not path.exists()


@pytest.mark.integration
def test_closed_pipe_is_not_an_error(sample: SampleProfile) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        result = Cli(sample.queue).process("export", stdout=pipe)
    assert (result.status, result.err) == (0, "")
