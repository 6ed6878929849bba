"""`shampoo demo`: a full run, process clean-up, and the checks it prints."""

import hashlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any
from unittest.mock import patch

import pytest
from redis import Redis

from shampoo_queue.cli.hosting.supervisor import Child
from shampoo_queue.cli.subcommands.demo import basic
from shampoo_queue.cli.subcommands.demo.hashers import run_worker
from shampoo_queue.transport.embedded import EmbeddedServer
from tests.cli.helpers import add_jobs
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Clock


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Replace the standard library with 300 files, the last of which is missing."""
    paths = [tmp_path / f"file {number}.py" for number in range(300)]
    for path in paths[:-1]:
        path.write_text(path.name)
    monkeypatch.setattr(basic, "list_source_files", lambda: paths)
    return paths


def processes() -> dict[int, int]:
    """Map each running process to its parent, ignoring zombies."""
    if sys.platform == "linux":
        table = []
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                state, parent = (folder / "stat").read_text().rpartition(")")[2].split()[:2]
                table.append((folder.name, parent, state))
    else:
        listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid=,stat="], capture_output=True, text=True, check=True)
        table = [tuple(line.split()[:3]) for line in listed.stdout.splitlines()]  # type: ignore[misc]
    return {int(pid): int(parent) for pid, parent, state in table if not state.startswith("Z")}


def server_of(folder: Path) -> int:
    with Redis(unix_socket_path=EmbeddedServer(folder).socket_path) as connection:
        return int(connection.info("server")["process_id"])


def eventually(condition: Callable[[], bool], within: float = 60.0) -> None:
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def test_demo_survives_a_killed_worker(cli: Cli, files: list[Path]) -> None:
    before = cli.queue.contents()
    result = cli.run("demo", "--workers", "2", "--url", cli.queue.engine.url, env={"FORCE_COLOR": "1"})
    assert cli.queue.contents() == before
    output = result.out.decode()
    assert result.status == 0, output + result.err
    assert f"Queue {cli.queue.shampoo.url}, profile demo-" in output
    assert output.count("\nok  ") == 5
    assert "all 300 jobs finished exactly once" in output
    killed = re.search(r"Killed worker-2 \(pid \d+\) while it held (\d+) job", output)
    assert killed
    assert len(re.findall(r"worker-1 took over job \S+ from worker-2", output)) == int(killed[1]) > 0
    digests = "".join(f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}" for path in files[:-1])
    assert f"merged as {hashlib.sha256(digests.encode()).hexdigest()[:12]}\n" in output
    assert "\x1b" not in output


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_wrong_digest_fails_the_demo_and_leaves_no_files(cli: Cli, files: list[Path], tmp_path: Path) -> None:
    files[7] = Path("/proc/self/stat")  # differs for every reader
    with patch("tempfile.tempdir", str(tmp_path)):
        result = cli.run("demo", "--workers", "2", env={"SHAMPOO_URL": None})
    assert result.status == 1
    assert re.findall(rb"FAILED +(.*): see", result.out) == [b"the stored digests match a sequential run"]
    assert str(tmp_path / "shampoo-demo-").encode() in result.out
    assert not list(tmp_path.glob("shampoo-demo-*"))


@pytest.mark.slow
def test_signals_leave_no_process_behind_and_the_folder_is_reusable(tmp_path: Path) -> None:
    command = [*PROGRAM, "demo", "--workers", "2", "--url", f"embedded://{tmp_path}"]
    started: set[int] = set()
    for line, number in (("Created", signal.SIGTERM), ("Killed", signal.SIGINT), ("took over", signal.SIGKILL)):
        with subprocess.Popen(command, stdout=PIPE, stderr=PIPE, text=True) as process:
            assert process.stdout
            assert any(line in printed for printed in process.stdout)
            started.update(
                {server_of(tmp_path), *(pid for pid, parent in processes().items() if parent == process.pid)}
            )
            process.send_signal(number)
            _, errors = process.communicate(timeout=60)
        assert process.returncode == (-number if number == signal.SIGKILL else 130)
        assert "Traceback" not in errors
        eventually(lambda: not started & processes().keys())


@pytest.mark.slow
def test_demo_passes_if_the_workers_outrun_it(cli: Cli, files: list[Path]) -> None:
    del files[1:]

    @contextmanager
    def start_and_fall_behind(*arguments: str) -> Iterator[Child]:
        with run_worker(*arguments) as child:
            with suppress(subprocess.TimeoutExpired):
                child.process.wait(5)
            yield child

    with patch.object(basic, "run_worker", start_and_fall_behind):
        result = cli.run("demo", "--workers", "2", "--url", cli.queue.engine.url)
    assert result.status == 0, result.out


def test_fleet_demo_says_that_it_needs_git(cli: Cli, tmp_path: Path) -> None:
    result = cli.run("demo", "--fleet", env={"PATH": str(tmp_path)})
    assert result.status == 2
    assert "--fleet needs Git" in result.err


def test_fleet_demo_rejects_workers(cli: Cli) -> None:
    result = cli.run("demo", "--fleet", "--workers", "4")
    assert result.status == 2
    assert "omit --workers" in result.err


@pytest.mark.integration
def test_worker_errors_are_relayed(capfd: pytest.CaptureFixture[str]) -> None:
    with run_worker("redis://127.0.0.1:1", "demo", "worker-1") as child:
        child.process.wait(60)
    assert re.fullmatch(r"unavailable: .*127.0.0.1:1.*\n", capfd.readouterr().err)


def test_source_files_exclude_site_packages() -> None:
    data = basic.list_source_files()
    assert Path(os.__file__) in data
    assert data == sorted(data)
    assert 500 < len(data) <= basic.MAX_FILES
    assert not [path for path in data if "site-packages" in path.parts]


def test_each_check_detects_its_own_violation(cli: Cli, clock: Clock) -> None:
    (job_id,) = add_jobs(cli)
    cli.queue.principal("victim", "p").job_claim(lease_seconds=2)
    clock.advance(2)
    worker = cli.queue.shampoo.client("w")
    worker.complete(worker.job_claim(), result_ref="digest")
    record, events = cli.done("job", "show", job_id), cli.queue.shampoo.history()
    valid: dict[str, Any] = {
        "expected": {job_id: {"result_ref": "digest"}},
        "stored": {job_id: record},
        "events": events,
        "orphaned": [{"job_id": job_id, "owner": "victim"}],
    }

    def failures(**changes: Any) -> str:
        return "; ".join(check for check, violations in basic.check_results(**valid | changes).items() if violations)

    assert failures() == ""
    assert "exactly once" in failures(events=[*events, events[-1]])
    assert "exactly once" in failures(events=events[:-1])
    assert "digests match" in failures(expected={job_id: {"result_ref": "other"}})
    assert "replaying" in failures(stored={job_id: record | {"owner": "other"}})
    assert "replaying" in failures(stored={job_id: record, "unknown": {"state": "queued"}})
    assert "taken over" in failures(orphaned=[{"job_id": job_id, "owner": "other"}])
    assert "taken over" in failures(orphaned=[])
    assert "still claimed" in failures(stored={job_id: record | {"state": "claimed"}})


def test_stalled_demo_reports_only_the_unfinished_jobs(cli: Cli, clock: Clock) -> None:
    job_ids = add_jobs(cli, 3)
    cli.queue.principal("victim", "p").job_claim(lease_seconds=2)
    clock.advance(2)
    worker = cli.queue.shampoo.client("w")
    for claim in [worker.job_claim() for _ in job_ids]:
        worker.release(claim)
    job_ids += add_jobs(cli)
    stored = {job_id: dict(cli.queue.shampoo.ops.job(job_id)) for job_id in job_ids}
    expected = {job_id: {"state": "completed", "result_ref": "digest"} for job_id in job_ids}

    def failures() -> list[str]:
        orphaned: list[basic.Record] = [{"job_id": job_ids[0], "owner": "victim"}]
        checks = basic.check_results(expected, stored, cli.queue.shampoo.history(), orphaned)
        return [check for check, violations in checks.items() if violations]

    assert failures() == ["all 4 jobs finished exactly once"]
    stored[job_ids[2]]["owner"] = "other"
    assert failures()[1].startswith("replaying")


def test_demo_without_a_temporary_folder_says_that_it_needs_one(cli: Cli, tmp_path: Path) -> None:
    with patch("tempfile.tempdir", str(tmp_path / "missing")):
        result = cli.run("demo")
    assert result.status == 2
    assert "needs a writable temporary folder" in result.err
