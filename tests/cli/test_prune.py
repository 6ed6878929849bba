"""``shampoo prune``: what it says, what it archives before it deletes, and who may prune at a time."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from shampoo_queue.operations.replay import link_of
from tests.operations.retention.pruning import Ended, job_ids, keep, lines, profile
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.retention import Pruner

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)


def test_it_deletes_what_is_due_and_tells_how_much_and_who(queue: Queue) -> None:
    jobs = Ended(queue).end(5, payload="x" * 100)
    keep(queue, keep_jobs=2, keep_history=4)
    ended = Cli(queue).run("prune")
    assert (ended.status, ended.err) == (0, "")
    told = ended.json
    assert told["jobs"] == 3
    assert told["job_bytes"] == 300
    assert told["events"] > 10
    assert not told["dry_run"]
    assert job_ids(queue) == set(jobs[3:])
    event = queue.shampoo.history()[-1]
    assert (event.event, event.actor, event.to) == ("profile.pruned", "operator", profile(queue)["pruned"])
    assert event.reason == f"jobs 3, events {told['events']}"
    assert Cli(queue).run("prune").json["jobs"] == 0
    assert queue.events().count("profile.pruned") == 1


def test_a_dry_run_counts_the_same_and_deletes_nothing(queue: Queue) -> None:
    Ended(queue).end(5, payload="x" * 100)
    keep(queue, keep_jobs=1, keep_history=6)
    before = queue.contents()
    dry = Cli(queue).run("prune", "--dry-run").json
    assert queue.contents() == before
    assert Cli(queue).run("prune").json == dry | {"dry_run": False}


def test_one_part_alone_is_pruned_when_asked_for(queue: Queue) -> None:
    jobs = Ended(queue).end(3)
    keep(queue, keep_jobs=0, keep_history=3)
    told = Cli(queue).run("prune", "--only", "history").json
    assert (told["jobs"], told["events"] > 0) == (0, True)
    assert job_ids(queue) == set(jobs)
    told = Cli(queue).run("prune", "--only", "jobs").json
    assert (told["jobs"], told["events"]) == (3, 0)


def test_the_archive_holds_all_that_goes_and_its_chain_can_be_checked(queue: Queue, tmp_path: Path) -> None:
    jobs = Ended(queue).end(3, payload="first\u2028ünïcode\x7f")
    keep(queue, keep_jobs=0, keep_history=2)
    archive = tmp_path / "archive"
    told = Cli(queue).run("prune", "--archive", str(archive)).json
    found = lines(archive.read_text())
    archived = [line for line in found if "job_id" in line]
    assert [line["job_id"] for line in archived] == jobs
    for line in archived:
        assert line["payload"] == "first\u2028ünïcode\x7f"
        assert (line["state"], line["kind"], line["project"], line["attempts"]) == ("completed", "k", "p", 1)
    events = [line for line in found if "event" in line]
    assert [line["id"] for line in events] == list(range(1, told["events"] + 1))
    assert [len(line["link"]) for line in events] == [len(link_of("", 1, [b""] * 14))] * len(events)
    assert stat.S_IMODE(archive.stat().st_mode) == 0o600
    Ended(queue).end(2)
    Cli(queue).run("prune", "--archive", str(archive))
    assert [line["job_id"] for line in lines(archive.read_text()) if "job_id" in line][:3] == jobs


def test_an_archive_to_standard_output_leaves_that_to_the_lines(queue: Queue) -> None:
    jobs = Ended(queue).end(2)
    keep(queue, keep_jobs=0)
    ended = Cli(queue).run("prune", "--only", "jobs", "--archive", "-")
    assert [line["job_id"] for line in lines(ended.out)] == jobs
    assert "pruned 2 jobs" in ended.err


def test_nothing_is_deleted_that_cannot_be_archived(queue: Queue, tmp_path: Path) -> None:
    jobs = Ended(queue).end(2)
    keep(queue, keep_jobs=0)
    for name, why in ((str(tmp_path), "Is a directory"), ("/dev/full", "No space left")):
        ended = Cli(queue).run("prune", "--archive", name)
        assert ended.error == "2 configuration"
        assert why in ended.err
    assert job_ids(queue) == set(jobs)
    assert "profile.pruned" not in queue.events()


def test_while_somebody_prunes_nobody_else_does(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.cli.prune.WAIT_SECONDS", 0.5)
    jobs = Ended(queue).end(2)
    keep(queue, keep_jobs=0)
    assert Pruner(queue.shampoo).acquire_lock("somebody", 60)
    assert Cli(queue).run("prune").error == "3 unavailable"
    assert job_ids(queue) == set(jobs)
    Pruner(queue.shampoo).release_lock("somebody", 0, 0)
    assert Cli(queue).run("prune").json["jobs"] == 2


def test_a_history_that_does_not_hold_is_named_and_left(engine: object) -> None:
    queue = Queue(engine)  # type: ignore[arg-type]  # not audited: an event is missing on purpose
    Ended(queue).end(3)
    keep(queue, keep_history=2)
    queue.command("XDEL", queue.key("history"), "5-0")
    ended = Cli(queue).run("prune")
    assert ended.status == 1
    assert "altered or taken out" in ended.err
    assert "shampoo verify" in ended.err
    assert queue.command("XLEN", queue.key("history")) > 10
    queue.close()


@pytest.mark.parametrize("command", ["serve", "pump", "work"])
def test_what_prunes_beside_its_work_takes_a_word_to_leave_that_out(queue: Queue, command: str) -> None:
    assert b"--no-maintenance" in Cli(queue).run(command, "--help").out


@pytest.mark.parametrize(
    ("last", "left"),
    [
        (b'{"cursor":"jobs:1","pay', b""),
        (b'{"job_id": "x"}', b'{"job_id": "x"}\n'),
        (b'{"job_id": "x"}\n', b'{"job_id": "x"}\n'),
    ],
    ids=["torn", "whole", "ended"],
)
def test_an_archive_whose_last_line_broke_off_goes_on_with_whole_lines(
    queue: Queue, tmp_path: Path, last: bytes, left: bytes
) -> None:
    """The disk was full in the middle of a line; what stands behind it would be lost with it."""
    jobs = Ended(queue).end(3, payload="x" * 100)
    keep(queue, keep_jobs=0)
    archive = tmp_path / "archive"
    archive.write_bytes(b'{"job_id": "first"}\n' + last)
    assert Cli(queue).run("prune", "--only", "jobs", "--archive", str(archive)).status == 0
    assert archive.read_bytes().startswith(b'{"job_id": "first"}\n' + left + b'{"')
    assert [line["job_id"] for line in lines(archive.read_text())][-3:] == jobs
