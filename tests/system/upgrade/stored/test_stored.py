"""What earlier releases stored still opens. `record` wrote each archive with the commit that names it."""

import json
import os
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime
from functools import cache
from itertools import product
from multiprocessing.context import ForkServerContext
from pathlib import Path
from typing import Any
from unittest.mock import patch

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
from tests.system.upgrade.stored.folder import CONDUCT, HERE, WORK, Folder, call_here

SCHEMA_8 = "6c9850c"
SCHEMA_9 = "d783abfb"
WITH_BATCHES = "c6969430"  # also schema 9
SCHEMA_10 = "68974249"
SCHEMA_11 = "85e866d1"
SCHEMA_12 = "d7d594cc"
ARCHIVES = [SCHEMA_8, SCHEMA_9, WITH_BATCHES, SCHEMA_10, SCHEMA_11, SCHEMA_12]

type Call = Callable[[str, str], None]

# For a test that changes nothing which another one reads.
shares_folder = pytest.mark.usefixtures("open_shared_archive")


def case(commit: str, *values: str) -> Any:
    """Keep the oldest and the newest archive in `make test`."""
    return pytest.param(commit, *values, marks=[] if commit in (ARCHIVES[0], ARCHIVES[-1]) else pytest.mark.costly)


@contextmanager
def open_archive(commit: str, parent: Path) -> Iterator[Folder]:
    folder = Folder(parent / commit, ROOT)
    with tarfile.open(HERE / f"{commit}.tar.xz") as archive:
        archive.extractall(folder.path, filter="fully_trusted")
    with Shampoo.connect(folder.url, profile="unused"):
        yield folder


@pytest.fixture(scope="module")
def open_shared_archive(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Folder]]:
    with ExitStack() as stack:
        yield cache(lambda commit: stack.enter_context(open_archive(commit, tmp_path_factory.mktemp("stored"))))


@pytest.fixture(params=[case(commit) for commit in ARCHIVES])
def folder(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Folder]:
    """The commit's folder as the working directory, with its embedded server running."""
    with ExitStack() as stack:
        if "open_shared_archive" in request.fixturenames:
            folder = request.getfixturevalue("open_shared_archive")(request.param)
        else:
            folder = stack.enter_context(open_archive(request.param, tmp_path))
        monkeypatch.chdir(folder.path)
        yield folder


def open_queue(folder: Folder, profile: str = "") -> Queue:
    return Queue(Engine("stored", folder.url, lambda: None), profile)


def run_command(folder: Folder, profile: str, command: str) -> None:
    with closing(open_queue(folder)) as other:
        result = Cli(other).run(command, f"--profile={profile}")
    assert result.status == 0, result


@pytest.fixture
def cli(folder: Folder) -> Iterator[Cli]:
    """Commands on the upgraded sample. Its clock stands at the last event, so that no stored lease or delay ends."""
    last_event = json.loads(Path("records.json").read_text())["history"][-1]
    now = round(datetime.fromisoformat(last_event["at"]).timestamp() * 1000)
    # Set the clock through another profile, because no client can connect to this one before its upgrade.
    with closing(open_queue(folder)) as other:
        other.stop_clock()
        other.command("SET", build_key("default", "test-clock"), str(now))
        use_scripts("default", other.lua_folder)
    try:
        run_command(folder, "default", "upgrade")
        queue = open_queue(folder, "default")
        with queue.shampoo:  # unlike `Queue.close`, this keeps the keys
            yield Cli(queue)
    finally:
        use_scripts("default", None)


@pytest.fixture
def call(folder: Folder, forkserver: ForkServerContext) -> Call:
    """Like `Folder.call`, but without the cost of a new Python."""

    def call(module: str, function: str) -> None:
        process = forkserver.Process(target=call_here, args=(module, function))
        with patch.dict(os.environ, folder.build_environment(module), clear=True):
            process.start()
        try:
            process.join()
        finally:
            process.kill()
        assert process.exitcode == 0

    return call


def find_problems(cli: Cli, *options: str) -> list[str]:
    """Run doctor, and return its findings other than the key of the test's clock."""
    *findings, summary = cli.run("doctor", *options).out.decode().splitlines()
    assert json.loads(summary)["found"] == len(findings)
    return [finding for finding in findings if "test-clock" not in finding]


def read_lines(name: str) -> list[str]:
    return Path(name).read_text().splitlines()


@shares_folder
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


@shares_folder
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


@shares_folder
def test_saved_scan_continues(cli: Cli) -> None:
    assert find_problems(cli, "--resume=scan.json") == []
    assert not Path("scan.json").exists()


@shares_folder
def test_typed_jobs_and_django_tasks_keep_their_values(folder: Folder, call: Call) -> None:
    run_command(folder, "programs", "upgrade")
    call("programs", "finish")


@pytest.mark.parametrize(
    "folder", [case(commit) for commit in (WITH_BATCHES, SCHEMA_10, SCHEMA_11, SCHEMA_12)], indirect=True
)
@pytest.mark.parametrize("subject", ["batches", "rates", "listing", "zones", "outbox"])
def test_pipelines_continue(folder: Folder, call: Call, subject: str) -> None:
    run_command(folder, "pipelines", "upgrade")
    call("pipelines", f"check_{subject}")
    run_command(folder, "pipelines", "prune")  # the history has aged since it was recorded
    run_command(folder, "pipelines", "doctor")


LONG_JOBS = [
    *product([SCHEMA_10, SCHEMA_11, SCHEMA_12], ["values", "filling", "cancellation", "schedule", "outbox"]),
    *product([SCHEMA_11, SCHEMA_12], ["agent"]),
    (SCHEMA_12, "contracts"),
]


@pytest.mark.parametrize("folder,subject", [case(*each) for each in LONG_JOBS], indirect=["folder"])
def test_long_jobs_continue(folder: Folder, call: Call, subject: str) -> None:
    run_command(folder, "long_jobs", "upgrade")
    call("long_jobs", f"check_{subject}")
    run_command(folder, "long_jobs", "prune")  # the history has aged since it was recorded
    run_command(folder, "long_jobs", "doctor")


@shares_folder
def test_plan_and_its_notes_can_be_read(folder: Folder) -> None:
    run_command(folder, "plan", "upgrade")
    assert [task.name for task in load_plan(Path("search.toml")).tasks] == ["schema", "api"]
    with Shampoo.connect(folder.url, profile="plan") as queue:
        client = queue.client("default")
        notes = [note.text for lane in client.lane_list().lanes for note in client.lane(lane.lane_id).notes]
    assert any("Add a table." in note for note in notes)
    assert any("Add /searches." in note for note in notes)


@pytest.mark.integration
def test_plan_continues_with_the_stored_work(folder: Folder) -> None:
    folder.configure_git()
    run_command(folder, "plan", "upgrade")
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
