"""`shampoo history`."""

import errno
import re
import signal
from pathlib import Path
from unittest.mock import patch

import pytest

from shampoo_queue.cli import files, streams
from tests.cli.helpers import add_jobs, json_lines
from tests.support.cli import Cli, on_terminal, plain


def test_history_is_one_document_or_json_lines_with_follow(cli: Cli) -> None:
    expected = cli.queue.shampoo.history()
    assert cli.done("history") == {"events": expected, "count": 4}
    assert json_lines(cli.run("history", "--follow", "--all", "--limit", "4").out) == expected


def test_history_of_one_entity_after_an_event(cli: Cli) -> None:
    job_id, _ = add_jobs(cli, 2)
    (created,) = cli.done("history", job_id)["events"]
    cli.done("call", "job_claim", "--as", "w")
    (claimed,) = cli.done("history", job_id, "--after", str(created["id"]))["events"]
    assert (created["event"], claimed["event"]) == ("job.created", "job.claimed")


def test_limit_prints_a_hint_only_if_more_events_exist(cli: Cli) -> None:
    assert cli.run("history", "--limit", "3").err == "more: --after 3\n"
    assert cli.run("history", "--limit", "4").err == ""


@pytest.mark.costly
def test_history_spans_pages(cli: Cli) -> None:
    cli.queue.shampoo.registry.add_principal("many", grants=[str(n) for n in range(999)])
    assert [event["id"] for event in cli.done("history", "--limit", "1002")["events"]] == list(range(1, 1003))


def test_follow_starts_with_new_events(cli: Cli) -> None:
    def add_task(_seconds: float) -> bool:
        cli.queue.shampoo.registry.add_task("new")
        return False

    with patch.object(streams, "wait_for_hangup", add_task):
        assert cli.done("history", "--follow", "--limit", "1")["entity_id"] == "new"


def test_since(populated: Cli) -> None:
    events = populated.done("history", "--limit", "1000")["events"]
    assert populated.done("history", "--since", "1h", "--limit", "1000")["events"] == events
    assert populated.done("history", "--since", "2999-01-01")["events"] == []
    middle = events[len(events) // 2]["at"]
    later = populated.done("history", "--since", middle, "--limit", "1000")["events"]
    assert later == [event for event in events if event["at"] >= middle]
    followed = populated.run("history", "--since", middle, "--follow", "--limit", str(len(later)))
    assert json_lines(followed.out) == later


def test_terminal_shows_one_line_per_event(cli: Cli) -> None:
    cli.queue.create(cli.queue.shampoo.client("c", holder="h"), project="p")
    cli.done("call", "job_claim", "--as", "w", "--holder", "h 2")
    lines = plain(on_terminal(cli, "history", columns=250)).splitlines()
    assert re.fullmatch(r"5 \S+Z job created \S+ -> queued by c \(h\) project p", lines[4])
    assert re.fullmatch(
        r"6 \S+Z job claimed \S+ queued -> claimed by w \(h 2\) project p attempts 1 fence \d+", lines[5]
    )


def event_ids(output: bytes) -> list[int]:
    return [event["id"] for event in json_lines(output)]


def test_follow_continues_from_the_cursor_file(cli: Cli, tmp_path: Path) -> None:
    command = ("history", "--follow", "--cursor-file", str(tmp_path / "cursor"))
    assert event_ids(cli.run(*command, "--limit", "3").out) == [1, 2, 3]
    add_jobs(cli)
    assert event_ids(cli.run(*command, "--limit", "2", "--after", "1").out) == [4, 5]


def test_cursor_does_not_pass_events_that_were_not_printed(cli: Cli, tmp_path: Path) -> None:
    command = ("history", "--cursor-file", str(tmp_path / "cursor"))
    assert cli.run(*command, stdout_errno=errno.ENOSPC).status != 0
    assert event_ids(cli.run(*command).out) == [1, 2, 3, 4]


def test_interrupt_while_printing_causes_no_duplicates(cli: Cli, tmp_path: Path) -> None:
    command = ("history", "--cursor-file", str(tmp_path / "cursor"))
    write_json = streams.write_json

    def interrupt_after_the_second(event: dict[str, object]) -> None:
        write_json(event)
        if event["id"] == 2:
            signal.raise_signal(signal.SIGINT)

    with patch.object(streams, "write_json", interrupt_after_the_second):
        first = cli.run(*command)
    assert first.status == 130
    assert event_ids(first.out + cli.run(*command).out) == [1, 2, 3, 4]


@pytest.mark.parametrize("lost_bytes", [0, 1, 30])
def test_archive_has_each_event_once_after_a_kill(cli: Cli, tmp_path: Path, lost_bytes: int) -> None:
    archive = tmp_path / "archive"
    command = ("history", "--resume", str(archive), "--cursor-file", str(tmp_path / "cursor"))
    cli.run(*command, "--limit", "1")
    with patch.object(files, "write_atomically"):  # killed before the cursor was saved
        cli.run(*command, "--limit", "2")
    archive.write_bytes(archive.read_bytes()[: -lost_bytes or None])
    assert cli.run(*command).status == 0
    assert event_ids(archive.read_bytes()) == [1, 2, 3, 4]
    archive.rename(tmp_path / "rotated")
    add_jobs(cli)
    cli.run(*command)
    assert event_ids(archive.read_bytes()) == [5]


@pytest.mark.costly
def test_gaps_are_reported_once(cli: Cli, tmp_path: Path) -> None:
    command = ("history", "--cursor-file", str(tmp_path / "cursor"))
    assert cli.run(*command).err == ""
    add_jobs(cli, 2)
    cli.done("settings", "keep_history=10")  # event 7, which the journal keeps
    add_jobs(cli, 400)
    result = cli.run(*command)
    setting, oldest, *rest = json_lines(result.out)
    assert (setting["id"], setting["missed"], oldest["missed"]) == (7, 2, oldest["id"] - 8)
    assert [event["id"] for event in rest if "missed" not in event] == list(range(oldest["id"] + 1, 408))
    deleted = f"{oldest['id'] - 6} events with IDs from 5 to {oldest['id'] - 1}"
    assert (result.status, result.err) == (0, f"warning: gap in the history: retention deleted {deleted}\n")
    assert cli.run("history", "--limit", "1000").err == result.err
    assert cli.run(*command).err == ""


def test_archive_takes_one_writer_at_a_time(cli: Cli, tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with files.open_lines(str(archive), exist_ok=True, sync=False):
        second = cli.run("history", "--resume", str(archive))
    assert "is being written by another command" in second.err
    assert archive.read_bytes() == b""
    assert cli.run("history", "--resume", str(archive)).status == 0


def test_archive_records_a_rollback_and_continues(cli: Cli, tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    archive.write_text('{"cursor":"history:9","id":9}\n')
    assert "lost writes" in cli.run("history", "--resume", str(archive)).err
    add_jobs(cli)
    cli.run("history", "--resume", str(archive))
    _, rollback, event = json_lines(archive.read_bytes())
    assert (rollback, event["id"]) == ({"cursor": "history:4", "rollback_from": 9}, 5)


@pytest.mark.parametrize("option", ["--resume", "--cursor-file"])
@pytest.mark.parametrize("content", ["notes\n", '{"cursor":"schedules:1"}\n'])
def test_other_files_are_left_unchanged(cli: Cli, tmp_path: Path, option: str, content: str) -> None:
    path = tmp_path / "file"
    path.write_text(content)
    assert cli.run("history", option, str(path)).error == "2 invalid_argument"
    assert path.read_text() == content
