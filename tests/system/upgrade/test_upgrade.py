"""`make test-upgrade` passes against a compatible commit, and fails against an incompatible one."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.support.programs import require
from tests.support.queue import Queue
from tests.system.upgrade import sample
from tests.system.upgrade.__main__ import ROOT, main
from tests.system.upgrade.fleet import find_problems
from tests.system.upgrade.migration import find_differences

NEW_OPERATION = """

@remote("queue.ping.v1", "job_get")
def ping(caller: Caller) -> Operation[int]:
    return (yield from caller.run_script("ping", ""))
"""
NEW_SCRIPT = "-- Flags: no-writes\nreturn require('entry.script').query(function() return 1 end)\n"

JOURNAL = ["expect a job.completed", "ran a old"]
EVENTS = [("fleet", "principal.added"), ("a", "job.created"), ("a", "job.claimed"), ("a", "job.completed")]


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """A copy of the working tree's code."""
    for folder in ("shampoo_queue", "lua"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=shutil.ignore_patterns("__pycache__"))
    return tmp_path


def replace(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert old in text, f"{path.name} has changed: update this test"
    path.write_text(text.replace(old, new))


def commit_and_run(copy: Path) -> Result:
    git = [require("git"), "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for command in (["init"], ["add", "."], ["commit", "-m", "Another version"]):
        subprocess.run([*git, *command], cwd=copy, check=True, capture_output=True)
    return CliRunner().invoke(main, ["HEAD", "--repository", str(copy), "--jobs=20"], catch_exceptions=False)


@pytest.mark.integration
@pytest.mark.timeout(400)
def test_passes_with_another_reply_field_operation_and_script(copy: Path) -> None:
    contract = copy / "shampoo_queue/contract"
    replace(contract / "results.py", "    replayed: bool = False\n", "    replayed: bool = False\n    added: int = 1\n")
    replace(contract / "replies.py", '"fields": fields,', '"fields": {**fields, "added": 1},')
    replace(contract / "replies.py", '"fields": value,', '"fields": {**value, "added": 1},')
    with (copy / "shampoo_queue/operations/jobs/workers.py").open("a") as module:
        module.write(NEW_OPERATION)
    (copy / "lua/queries/ping.lua").write_text(NEW_SCRIPT)
    replace(copy / "lua/lib/events.lua", "'claim', claim,", "'claim', claim, 'added', '1',")

    result = commit_and_run(copy)
    assert result.exit_code == 0, result.output
    assert "966 jobs ran once and ended once" in result.output  # 6 producers, 7 kinds, 23 jobs of each


@pytest.mark.integration
@pytest.mark.timeout(400)
def test_fails_if_an_operation_was_renamed(copy: Path) -> None:
    for path in (copy / "shampoo_queue").rglob("*.py"):
        path.write_text(path.read_text().replace('"job.create.v1"', '"job.create.v0"'))
    result = commit_and_run(copy)
    assert result.exit_code == 1
    assert "unknown operation 'job.create.v" in result.output


# For each sort of record, the edits to the scripts that store one of its fields under another name.
RENAMED_FIELDS = {
    "schedule": [
        ("schedules/schedule_set.lua", "'cron', cron", "'expression', cron"),
        ("engine/lifecycle/schedules.lua", "key, unpack(FIELDS))", "key, 'expression', unpack(FIELDS, 2))"),
    ],
    "lane": [
        ("lanes/lane_create.lua", "review_state", "review"),
        ("lanes/lane_merge.lua", "review_state", "review"),
        ("lanes/lane_review.lua", "review_state", "review"),
        ("lib/lanes.lua", "review_state", "review"),
    ],
    "paused-kind": [
        ("manage/kind_set.lua", "'rate', 'paused', 'last_event'", "'rate', 'stopped', 'last_event'"),
        ("manage/kind_set.lua", "key, field", "key, field == 'paused' and 'stopped' or field"),
    ],
}


@pytest.mark.integration
@pytest.mark.timeout(400)
@pytest.mark.parametrize("subject", RENAMED_FIELDS)
def test_fails_if_a_stored_field_was_renamed(copy: Path, subject: str) -> None:
    for script, old, new in RENAMED_FIELDS[subject]:
        replace(copy / "lua" / script, old, new)
    result = commit_and_run(copy)
    assert result.exit_code == 1
    assert f"new-uses-{subject} exited with status 1" in result.output
    assert "AssertionError" in result.output


@pytest.mark.parametrize(
    "journal, events, expected",
    [
        (JOURNAL, EVENTS, ""),
        (JOURNAL[:1], EVENTS, "ran 0 times"),
        ([*JOURNAL, "ran a new"], EVENTS, "ran 2 times"),
        (JOURNAL, EVENTS[:-1], "has the history"),
        (JOURNAL, [*EVENTS, ("a", "job.completed")], "has the history"),
        (JOURNAL, [*EVENTS, ("b", "job.created")], "created by no producer"),
    ],
)
def test_checker_finds_planted_faults(journal: list[str], events: list[tuple[str, str]], expected: str) -> None:
    problems = find_problems(journal, events)
    assert len(problems) == bool(expected)
    assert expected in "".join(problems)


@pytest.mark.parametrize(
    "new, expected",
    [
        ({"jobs": [{"state": "queued", "added": 1}]}, []),
        ({"jobs": [{"state": "failed"}]}, ["/jobs/0/state"]),
        ({"jobs": [{}]}, ["/jobs/0/state"]),
        ({"jobs": []}, ["/jobs"]),
    ],
)
def test_comparison_finds_changed_and_lost_records(new: object, expected: list[str]) -> None:
    differences = find_differences({"jobs": [{"state": "queued"}]}, new)
    assert [difference.split()[0] for difference in differences] == expected


def test_settings_are_compared_without_their_descriptions(queue: Queue, capsys: pytest.CaptureFixture[str]) -> None:
    queue.principal(sample.PRINCIPAL, "*", conductor=True)
    sample.read(queue.shampoo)
    settings = json.loads(capsys.readouterr().out)["settings"]
    assert settings["keep_jobs"].keys() == {"name", "value", "unit", "is_set", "default"}
