"""``shampoo verify``: what it prints, how it ends, and where it goes on."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.admin.verify.scene import everything, operations, run
from tests.support.cli import Cli, CliResult
from tests.support.queue import Queue

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)


@pytest.fixture
def cli(unaudited: Queue) -> Cli:
    return Cli(unaudited)


def lines(ended: CliResult) -> list[Any]:
    return [json.loads(line) for line in ended.out.splitlines()]


def test_a_clean_queue_ends_with_a_summary_and_status_0(cli: Cli) -> None:
    everything(cli.queue)
    number, link = run(cli.queue, operations(cli.queue).history_head())
    for arguments in ((), ("--payloads",), ("--expect", f"{number}:{link}")):
        ended = cli.run("verify", *arguments)
        assert (ended.status, ended.err) == (0, "")
        (summary,) = lines(ended)
        assert summary["entities"] > 20
        assert summary == {
            "found": 0, "events": number, "entities": summary["entities"], "unlinked": 0, "number": number, "link": link
        }  # fmt: skip
    assert cli.done("verify", "--head") == {"number": number, "link": link}


def test_each_difference_is_a_line_and_the_status_is_1(cli: Cli) -> None:
    scene = everything(cli.queue)
    jobs = sorted(scene.jobs[name] for name in ("queued", "claimed"))
    for job_id in jobs:
        cli.queue.command("HSET", cli.queue.key("job", job_id), "owner", "mallory")
    ended = cli.run("verify")
    *found, summary = lines(ended)
    assert (ended.status, ended.err, summary["found"]) == (1, "", 2)
    assert sorted(line["entity"] for line in found) == [f"job {job_id}" for job_id in jobs]
    assert {(line["code"], *line) for line in found} == {("stored", "entity", "number", "code", "sentence")}
    assert "'mallory'" in found[0]["sentence"]


def test_a_link_that_was_kept_outside_must_be_there(cli: Cli) -> None:
    everything(cli.queue)
    ended = cli.run("verify", "--expect", "10:" + "0" * 40)
    difference, summary = lines(ended)
    assert (ended.status, difference["code"], summary["found"]) == (1, "expected", 1)


@pytest.mark.parametrize("wrong", ["10", "0:" + "0" * 40, "x:" + "0" * 40, "10:abc", "10:" + "g" * 40])
def test_what_is_no_link_of_an_event_is_refused(cli: Cli, wrong: str) -> None:
    assert cli.run("verify", "--expect", wrong).error == "2 invalid_argument"


def test_a_walk_goes_on_from_its_file_and_leaves_none_at_its_end(cli: Cli, tmp_path: Path) -> None:
    scene, kept = everything(cli.queue), tmp_path / "walk"
    cli.queue.command("HSET", cli.queue.key("principal", "boss"), "grant:*", "1")
    page = run(cli.queue, operations(cli.queue).verify_page(events=10))
    kept.write_text(json.dumps(page.cursor))
    cli.queue.command("HSET", cli.queue.key("job", scene.jobs["queued"]), "attempts", "4")
    ended = cli.run("verify", "--resume", str(kept))
    *found, summary = lines(ended)
    assert [difference["entity"] for difference in found] == [f"job {scene.jobs['queued']}"]
    assert ended.status == 1
    assert summary["found"] == 1 + page.found
    assert list(tmp_path.iterdir()) == []
    assert cli.run("verify", "--resume", str(kept)).status == 1  # a new walk
    assert list(tmp_path.iterdir()) == []


def test_a_file_that_is_none_of_a_walk_is_refused_in_one_line(cli: Cli, tmp_path: Path) -> None:
    kept = tmp_path / "walk"
    for content in ("", "{", "{}", "[]", "12", '{"after": 1}'):
        kept.write_text(content)
        assert cli.run("verify", "--resume", str(kept)).error == "2 invalid_argument", content
    assert cli.run("verify", "--resume", str(tmp_path)).error == "2 configuration"
    assert cli.run("verify", "--resume", str(tmp_path / "missing" / "walk")).status == 2
    kept.write_text(json.dumps(run(cli.queue, operations(cli.queue).verify_page(events=1)).cursor))
    assert cli.run("verify", "--payloads", "--resume", str(kept)).error == "2 invalid_argument"


def test_a_queue_that_cannot_be_reached_ends_with_status_3(cli: Cli) -> None:
    ended = cli.run("verify", "--url", "redis://127.0.0.1:1")
    assert (ended.status, ended.out, ended.err.count("\n")) == (3, b"", 1)
