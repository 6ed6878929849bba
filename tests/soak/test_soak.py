"""The soak as a user runs it: for seconds, for minutes, and what it says when something is wrong."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from shampoo_queue.cli.app import shampoo
from tests.conftest import no_redis
from tests.soak import soak
from tests.soak.faults import FAULTS
from tests.soak.server import Server
from tests.soak.story import Story
from tests.soak.test_invariants import recorded
from tests.soak.verdict import judge
from tests.support.servers import redis

MINUTES = float(os.environ.get("SOAK_MINUTES", "10"))


def soaked(folder: Path, *arguments: str, timeout: float) -> tuple[int, dict[str, Any], str]:
    """Run the command: its status, its document, and what it said beside."""
    command = [sys.executable, "-m", "shampoo_queue.cli", "soak", *arguments]
    env = {**os.environ, "TMPDIR": str(folder)}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=timeout, check=False)
    return done.returncode, json.loads(done.stdout or "{}"), done.stderr


def test_seconds_of_everything_at_once_are_sound(tmp_path: Path) -> None:
    status, found, said = soaked(tmp_path, "--minutes", "0.05", "--seed", "7", timeout=110)
    assert (status, found["verdict"], found["violations"]) == (0, "sound", []), said
    assert said.startswith("seed 7\n")
    assert found["repeat"] == "shampoo soak --minutes 0.05 --seed 7"
    assert found["clients"] >= 4
    assert found["calls"] > found["events"] > found["histories"] > found["lanes"] > 0
    assert found["overlapping"] > 0 and found["memory"]["server"][0] > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.timeout(0)
@pytest.mark.parametrize("server", ["", "redis-server"])
def test_minutes_of_everything_at_once_are_sound(
    server: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Half of SOAK_MINUTES on each server, ten in all unless it says otherwise, with a fresh seed."""
    if server and redis() is None:
        no_redis()
    options = ["--server", server] if server else []
    status, found, said = soaked(tmp_path, "--minutes", str(MINUTES / 2), *options, timeout=MINUTES * 60 + 600)
    with capsys.disabled():
        print(f"\n{said}")
    assert (status, found["verdict"], found["violations"]) == (0, "sound", [])
    assert found["faults"].keys() == FAULTS.keys()


def test_a_file_that_is_being_written_anew_is_no_obstacle(tmp_path: Path) -> None:
    """It grows under load, and then the server begins by itself, perhaps just after a restart."""
    if redis() is None:
        no_redis()
    server = Server(tmp_path, "redis-server")
    server.start()
    try:
        server.call("CONFIG", "SET", "rdb-key-save-delay", "2000")
        for n in range(200):
            server.call("SET", n, n)
        server.call("BGREWRITEAOF")
        server.rewrite()
        assert server.call("INFO", "persistence")["aof_last_bgrewrite_status"] == "ok"
    finally:
        server.kill()


# What it says -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments, status, says",
    [
        (["--faults", "rain"], 2, "'rain' is none of kill, stop, server, freeze, cut, flush"),
        (["--server", "no-such-server"], 3, "unavailable: there is no program no-such-server"),
        (["--server", "false"], 3, "did not start"),
    ],
)
def test_what_cannot_be_run_is_said(arguments: list[str], status: int, says: str) -> None:
    result = CliRunner().invoke(shampoo, ["soak", "--seed", "1", *arguments])
    assert result.exit_code == status
    assert says in result.stderr
    assert result.stdout == ""


def test_a_violation_is_told_by_its_smallest_history(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of two broken jobs the one with fewer calls, with the reason and the command that repeats it."""
    small = Story().create().claim(2_000, "w1", 1).claim(5_000, "w2", 2)
    large = Story().create().claim(2_000, "w1", 1).call(3_000, "w1", "release").claim(4_000, "w2", 9)

    def run(self: soak.Soak, _seconds: float) -> None:
        self.report.violations = judge(recorded(large=large, small=small)).violations

    monkeypatch.setattr(soak.Soak, "run", run)
    result = CliRunner().invoke(shampoo, ["soak", "--seed", "1", "--minutes", "2", "--faults", "kill"])
    assert result.exit_code == 1
    assert len(json.loads(result.stdout)["violations"]) == 2
    lines = result.stderr.splitlines()
    assert lines[1].startswith("violation: job small: two live owners: w2 claims it 7000 ms before the lease is over")
    assert "NOT NEXT: heard (2, 5000, 15000) where 'w1 holds it' was due" in lines[4]
    assert lines[5] == "repeat: shampoo soak --minutes 2 --seed 1 --faults kill"
