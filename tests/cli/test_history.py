"""`shampoo history`."""

from __future__ import annotations

import re
from unittest.mock import patch

from shampoo_queue.cli import streams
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
    assert re.fullmatch(r"5 \S+Z job\.created \S+ -> queued by c \(h\) project p", lines[4])
    assert re.fullmatch(
        r"6 \S+Z job\.claimed \S+ queued -> claimed by w \(h 2\) project p attempts 1 fence \d+", lines[5]
    )
