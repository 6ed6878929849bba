"""What earlier releases stored still opens. `record` wrote each archive with the commit that names it."""

import json
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from itertools import product
from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.conductor.plan import load_plan
from shampoo_queue.storage.keys import build_key
from tests.support.cli import Cli
from tests.support.programs import require
from tests.support.queue import Engine, Queue, use_scripts
from tests.support.servers import wait_until
from tests.system.upgrade import sample
from tests.system.upgrade.__main__ import ROOT
from tests.system.upgrade.migration import find_differences
from tests.system.upgrade.stored.folder import CLI, CONDUCT, HERE, WORK, Folder

SCHEMA_8 = "6c9850c"
SCHEMA_9 = "d783abfb"
WITH_BATCHES = "c6969430"  # also schema 9
SCHEMA_10 = "68974249"
SCHEMA_11 = "85e866d1"
SCHEMA_12 = "d7d594cc"


@pytest.fixture(params=[SCHEMA_8, SCHEMA_9, WITH_BATCHES, SCHEMA_10, SCHEMA_11, SCHEMA_12])
def folder(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Folder]:
    """The commit's folder as the working directory, with its embedded server running."""
    folder = Folder(tmp_path / request.param, ROOT)
    with tarfile.open(HERE / f"{request.param}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(folder.path)
    monkeypatch.chdir(folder.path)
    with Shampoo.connect(folder.url, profile="unused"):
        yield folder


@pytest.fixture
def cli(folder: Folder) -> Iterator[Cli]:
    """Commands on the upgraded sample. Its clock stands at the last event, so that no stored lease or delay ends."""
    last_event = json.loads(Path("records.json").read_text())["history"][-1]
    now = round(datetime.fromisoformat(last_event["at"]).timestamp() * 1000)
    # Set the clock through another profile, because no client can connect to this one before its upgrade.
    with closing(Queue(Engine("stored", folder.url, lambda: None))) as other:
        other.stop_clock()
        other.command("SET", build_key("default", "test-clock"), str(now))
        use_scripts("default", other.lua_folder)
        assert Cli(other).run("upgrade", "--profile=default").status == 0
    with closing(Queue(other.engine, "default")) as queue:
        yield Cli(queue)


def find_problems(cli: Cli, *options: str) -> list[str]:
    """Run doctor, and return its findings other than the key of the test's clock."""
    *findings, summary = cli.run("doctor", *options).out.decode().splitlines()
    assert json.loads(summary)["found"] == len(findings)
    return [finding for finding in findings if "test-clock" not in finding]


def read_lines(name: str) -> list[str]:
    return Path(name).read_text().splitlines()


def test_every_record_reads_the_same(folder: Folder, cli: Cli, capsys: pytest.CaptureFixture[str]) -> None:
    stored = json.loads(Path("records.json").read_text())
    for job in stored["jobs"].values():
        if job["attempts"] and folder.path.name == SCHEMA_8:
            job["start_by"] = None  # in schema 8, the first attempt ended the deadline
    sample.read(cli.queue.shampoo)
    assert {job["status"] for job in stored["jobs"].values()} == sample.STATUSES
    assert list(find_differences(stored, json.loads(capsys.readouterr().out))) == []
    assert find_problems(cli) == []


def test_unfinished_jobs_and_schedules_run(cli: Cli, capsys: pytest.CaptureFixture[str]) -> None:
    queue = cli.queue
    for job in queue.shampoo.ops.jobs(kind="tick", status="queued").entries:
        queue.shampoo.ops.cancel(job.job_id, "its unique key would make the schedule skip the only tick")
    queue.stop_clock(int(queue.command("GET", queue.key("test-clock"))) + 10_000)
    sample.finish(queue.shampoo, queue.engine.url)
    assert int(capsys.readouterr().out) > 20
    assert find_problems(cli) == []


def test_cursor_file_continues(cli: Cli) -> None:
    first_event = cli.run("history", "--cursor-file=cursor", "--limit=1").json
    assert first_event["id"] == 11
    assert Path("cursor").read_text().strip() == "11"


@pytest.mark.parametrize(
    "name, command",
    [("history.jsonl", ["history"]), ("export.jsonl", ["export"]), ("finished.jsonl", ["export", "finished"])],
)
def test_archive_continues_without_gap_or_repeat(cli: Cli, name: str, command: list[str]) -> None:
    stored = read_lines(name)
    cli.queue.shampoo.ops.cancel(cli.queue.shampoo.ops.jobs(kind="paused").entries[0].job_id, "unwanted")
    for path in (name, "new.jsonl"):
        assert cli.run(*command, f"--resume={path}").status == 0
    continued, new = read_lines(name), read_lines("new.jsonl")
    assert continued[: len(stored)] == stored
    assert len(continued) > len(stored)
    assert [json.loads(line)["cursor"] for line in continued] == [json.loads(line)["cursor"] for line in new]


def test_saved_scan_continues(cli: Cli) -> None:
    assert find_problems(cli, "--resume=scan.json") == []
    assert not Path("scan.json").exists()


def test_typed_jobs_and_django_tasks_keep_their_values(folder: Folder) -> None:
    folder.run("programs", *CLI, "upgrade")
    folder.call("programs", "finish")


@pytest.mark.parametrize("folder", [WITH_BATCHES, SCHEMA_10, SCHEMA_11, SCHEMA_12], indirect=True)
@pytest.mark.parametrize("subject", ["batches", "rates", "listing", "zones", "outbox"])
def test_pipelines_continue(folder: Folder, subject: str) -> None:
    folder.run("pipelines", *CLI, "upgrade")
    folder.call("pipelines", f"check_{subject}")
    folder.run("pipelines", *CLI, "prune")  # the history has aged since it was recorded
    folder.run("pipelines", *CLI, "doctor")


@pytest.mark.parametrize(
    "folder,subject",
    [
        *product([SCHEMA_10, SCHEMA_11, SCHEMA_12], ["values", "filling", "cancellation", "schedule", "outbox"]),
        *product([SCHEMA_11, SCHEMA_12], ["agent"]),
        (SCHEMA_12, "contracts"),
    ],
    indirect=["folder"],
)
def test_long_jobs_continue(folder: Folder, subject: str) -> None:
    folder.run("long_jobs", *CLI, "upgrade")
    folder.call("long_jobs", f"check_{subject}")
    folder.run("long_jobs", *CLI, "prune")  # the history has aged since it was recorded
    folder.run("long_jobs", *CLI, "doctor")


def test_plan_and_its_notes_can_be_read(folder: Folder) -> None:
    folder.run("plan", *CLI, "upgrade")
    assert [task.name for task in load_plan(Path("search.toml")).tasks] == ["schema", "api"]
    with Shampoo.connect(folder.url, profile="plan") as queue:
        client = queue.client("default")
        notes = [note.text for lane in client.lane_list().lanes for note in client.lane(lane.lane_id).notes]
    assert any("Add a table." in note for note in notes)
    assert any("Add /searches." in note for note in notes)


@pytest.mark.integration
def test_plan_continues_with_the_stored_work(folder: Folder) -> None:
    folder.configure_git()
    folder.run("plan", *CLI, "upgrade")
    with (
        Shampoo.connect(folder.url, profile="plan") as queue,
        folder.start("plan", *WORK),
        folder.start("plan", *CONDUCT) as conductor,
    ):
        stored_job = queue.ops.jobs(kind="code").entries[-1]

        def approve_until_done() -> bool:
            for lane in queue.ops.lanes().entries:
                if lane["review_state"] == "pending":
                    queue.client("default").lane_review(lane_id=lane["lane_id"], decision="approve")
            return conductor.poll() is not None

        wait_until(approve_until_done, "the plan ends", 100)
        assert conductor.returncode == 0
    listing = [require("git"), "--git-dir=shop.git", "ls-tree", "--name-only", "search"]
    files = subprocess.check_output(listing, text=True).split()
    assert len(files) == 2
    assert f"{stored_job.job_id}.txt" in files
