"""`shampoo prune`: counts, archives and the maintenance lock."""

from __future__ import annotations

import re
import stat
from pathlib import Path

import pytest

from shampoo_queue.operations.retention import Retention
from tests.cli.helpers import add_jobs, json_lines
from tests.support.cli import Cli


def finish_jobs(cli: Cli, count: int, payload: str = "") -> list[str]:
    job_ids, worker = add_jobs(cli, count, payload=payload), cli.queue.shampoo.client("w")
    while claim := worker.job_claim():
        worker.complete(claim)
    return job_ids


def stored_jobs(cli: Cli) -> set[str]:
    prefix = cli.queue.key("job", "")
    return {key.removeprefix(prefix) for key in cli.queue.snapshot() if key.startswith(prefix)}


def test_prune_reports_and_records_what_it_deleted(cli: Cli) -> None:
    jobs = finish_jobs(cli, 5, payload="x" * 100)
    cli.done("settings", "keep_jobs=2", "keep_history=4")
    result = cli.run("prune")
    assert (result.status, result.err) == (0, "")
    report = result.json
    assert report["jobs"] == 3
    assert report["job_bytes"] == 300
    assert report["events"] > 10
    assert not report["dry_run"]
    assert stored_jobs(cli) == set(jobs[3:])
    event = cli.queue.shampoo.history()[-1]
    assert (event.event, event.actor) == ("profile.pruned", "operator")
    assert event.reason == f"jobs 3, events {report['events']}"
    assert cli.run("prune").json["jobs"] == 0
    assert cli.queue.events().count("profile.pruned") == 1


def test_dry_run_counts_without_deleting(cli: Cli) -> None:
    finish_jobs(cli, 5, payload="x" * 100)
    cli.done("settings", "keep_jobs=1", "keep_history=6")
    before = cli.queue.contents()
    dry = cli.run("prune", "--dry-run").json
    assert cli.queue.contents() == before
    assert cli.run("prune").json == dry | {"dry_run": False}


def test_only_selects_jobs_or_history(cli: Cli) -> None:
    jobs = finish_jobs(cli, 3)
    cli.done("settings", "keep_jobs=0", "keep_history=3")
    report = cli.run("prune", "--only", "history").json
    assert (report["jobs"], report["events"] > 0) == (0, True)
    assert stored_jobs(cli) == set(jobs)
    report = cli.run("prune", "--only", "jobs").json
    assert (report["jobs"], report["events"]) == (3, 0)


def test_archive_contains_everything_deleted(cli: Cli, tmp_path: Path) -> None:
    jobs = finish_jobs(cli, 3, payload="first\u2028ünïcode\x7f")
    cli.done("settings", "keep_jobs=0", "keep_history=2")
    archive = tmp_path / "archive"
    report = cli.run("prune", "--archive", str(archive)).json
    data = json_lines(archive.read_bytes())
    archived = [line for line in data if "job_id" in line]
    assert [line["job_id"] for line in archived] == jobs
    for line in archived:
        assert line["payload"] == "first\u2028ünïcode\x7f"
        assert (line["state"], line["kind"], line["project"], line["attempts"]) == ("completed", "k", "p", 1)
    events = [line for line in data if "event" in line]
    assert [line["id"] for line in events] == list(range(1, report["events"] + 1))
    assert stat.S_IMODE(archive.stat().st_mode) == 0o600
    finish_jobs(cli, 2)
    cli.run("prune", "--archive", str(archive))
    assert [line["job_id"] for line in json_lines(archive.read_bytes()) if "job_id" in line][:3] == jobs


def test_nothing_is_deleted_if_archiving_fails(cli: Cli, tmp_path: Path) -> None:
    jobs = finish_jobs(cli, 2)
    cli.done("settings", "keep_jobs=0")
    for name, why in ((str(tmp_path), "Is a directory"), ("/dev/full", "No space left")):
        result = cli.run("prune", "--archive", name)
        assert result.error == "2 configuration"
        assert why in result.err
    assert stored_jobs(cli) == set(jobs)
    assert "profile.pruned" not in cli.queue.events()


def test_prune_respects_the_maintenance_lock(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.admin.prune.WAIT_SECONDS", 0)
    finish_jobs(cli, 2)
    cli.done("settings", "keep_jobs=0")
    retention = Retention(cli.queue.shampoo.operator, cli.queue.profile)
    assert cli.queue.shampoo.execute(retention.acquire_lock("other", 60))
    assert cli.run("prune").error == "3 unavailable"
    cli.queue.shampoo.execute(retention.release_lock("other", 0, 0))
    assert cli.done("prune")["jobs"] == 2


def test_corrupt_history_is_reported_and_kept(cli: Cli) -> None:
    finish_jobs(cli, 3)
    cli.done("settings", "keep_history=2")
    cli.queue.command("XDEL", cli.queue.key("history"), "0-5")
    result = cli.run("prune")
    assert result.status == 1
    assert re.fullmatch(r"cannot prune: .*; run 'shampoo verify' for details\n", result.err)
    assert cli.queue.command("XLEN", cli.queue.key("history")) > 10
    cli.queue.command("DEL", *cli.queue.snapshot())  # the audit after the test would report the corruption


@pytest.mark.parametrize("last", [b"", b"\n", b'\n{"cur', b'\n{"cursor":"jobs:2","pay'])
def test_archive_recovers_from_a_partial_last_line(cli: Cli, tmp_path: Path, last: bytes) -> None:
    jobs = finish_jobs(cli, 3, payload="x" * 100)
    cli.done("settings", "keep_jobs=0")
    archive = tmp_path / "archive"
    archive.write_bytes(b'{"cursor":"jobs:1","job_id":"first"}' + last)
    assert cli.run("prune", "--only", "jobs", "--archive", str(archive)).status == 0
    assert [line["job_id"] for line in json_lines(archive.read_bytes())] == ["first", *jobs]
