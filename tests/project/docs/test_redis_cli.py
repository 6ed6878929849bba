"""Every command of the page on redis-cli runs, shows what the page shows, and leaves a sound profile behind."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from scripts import generate
from shampoo_queue.contract import errors
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts
from tests.conftest import IN_CI
from tests.support.cli import Cli
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server, valkey, wait_until

PAGE = generate.ROOT / "docs" / "redis-cli.md"


def examples() -> list[tuple[str, list[str]]]:
    """Give the page's commands in order, a block each, with the lines that it shows of the output."""
    text = PAGE.read_text("utf-8")
    blocks = re.findall(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", text, re.DOTALL)
    return [(commands, shown.splitlines()) for commands, shown in blocks]


@pytest.fixture(scope="module", params=["redis", pytest.param("valkey", marks=pytest.mark.slow)])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    program = require("redis-server") if request.param == "redis" else valkey()
    if program is None or shutil.which("redis-cli") is None:
        assert not IN_CI, "redis-server and redis-cli are always there in CI"
        pytest.skip("there is no redis-cli on PATH: apt-get install redis-tools")
    with Server(program, tmp_path_factory.mktemp("redis-cli")) as server:
        yield server


@pytest.fixture
def queue(server: Server) -> Iterator[Queue]:
    queue = open_queue(server.url, "default")
    yield queue
    queue.close()


def prepared(queue: Queue) -> dict[str, str]:
    """Fill a profile with a job in each state, and give the variables of the page."""
    conductor = queue.principal("conductor-1", "shared-ops", conductor=True)
    worker = queue.principal("worker-1", "shared-ops", holder="host-7/4242")
    given: dict[str, Any] = {"kind": "delivery", "project": "shared-ops"}
    expired = conductor.job_create(**given)
    worker.job_claim(lease_seconds=1)
    held = conductor.job_create(**given, payload="x" * 100)
    claim = worker.job_claim(lease_seconds=600)
    assert claim.job_id == held.job_id
    exhausted = conductor.job_create(kind="flaky", project="shared-ops")
    for _ in range(5):
        worker.release(worker.job_claim(kind="flaky"))
    stuck, unwanted, _ = (conductor.job_create(**given) for _ in range(3))
    conductor.job_create(**given, delay_seconds=3_600)
    quorum = queue.shampoo.registry.open_quorum("shared-ops", ["worker-1"])
    lane = conductor.lane_create(quorum_id=quorum, assignee_client_id="worker-1").lane_id
    conductor.lane_set_state(lane_id=lane, state="in_progress")
    worker.lane_review(lane_id=lane, decision="submit")
    queue.shampoo.ops.limit_kind("delivery", 3)
    queue.shampoo.ops.drain("holder", "host-9/1")
    queue.shampoo.ops.cancel(conductor.job_create(**given).job_id, "loads the script")
    with suppress(errors.JobNotFound):
        worker.job_release(job_id="none")
    lease_until = int(queue.command("HGET", queue.key("job", expired.job_id), "lease_until"))
    wait_until(lambda: int(queue.command("TIME")[0]) * 1_000 > lease_until, "the first lease has expired")
    return {
        "PROJECT": "shared-ops",
        "KIND": "delivery",
        "WORKER": "worker-1",
        "JOB": held.job_id,
        "FENCE": str(claim.fence),
        "STUCK": stuck.job_id,
        "UNWANTED": unwanted.job_id,
        "EXHAUSTED": exhausted.job_id,
        "EVENT": "3",
    }


def digests(queue: Queue) -> dict[str, str]:
    """Give the scripts' digests under the names that the page has for them; each is loaded."""
    found = {}
    for name in scripts.names():
        found[name.upper()] = scripts.script(name).sha
        queue.command("SCRIPT", "LOAD", scripts.script(name).text)
    return found


def cli(folder: Path, server: Server) -> dict[str, str]:
    """Put a redis-cli that knows the server's port on PATH, and this Python's folder behind it."""
    folder.mkdir()
    program = folder / "redis-cli"
    program.write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} -p {server.port} "$@"\n', "utf-8")
    program.chmod(0o755)
    path = os.pathsep.join([str(folder), str(Path(sys.executable).parent), os.environ["PATH"]])
    return {"PATH": path, "PYTHONPATH": str(generate.ROOT)}


def matches(shown: list[str], output: str) -> bool:
    """Tell whether the lines stand in the output in this order, others between them; `…` stands for anything."""
    patterns = (".*".join(map(re.escape, line.split("…"))) for line in shown)
    return re.search("(?:^|\n)" + "\n(?:.*\n)*?".join(patterns) + "(?:\n|$)", output) is not None


def test_every_command_shows_what_the_page_shows(server: Server, queue: Queue, tmp_path: Path) -> None:
    environment = prepared(queue) | digests(queue) | cli(tmp_path / "bin", server)
    found = examples()
    assert len(found) > 18
    setting, *commands = found
    for block, shown in commands:
        assert shown, block
        script = f"set -u\n{setting[0]}{block}"
        done = subprocess.run(
            ["bash", "-c", script], env=environment, capture_output=True, text=True, timeout=30, check=False
        )
        assert done.stderr == "", block
        assert matches(shown, done.stdout), f"{block}\nprinted\n{done.stdout}"
    events = queue.shampoo.history(limit=1_000)
    assert {event["event"] for event in events if event["actor"] == "ada"} == {
        *("job.failed", "job.requeued", "job.released", "holder.drained", "kind.limited", "principal.disabled"),
        *("profile.paused", "profile.resumed"),
    }
    assert queue.problems() == []
    assert [Cli(queue).run(command).status for command in ("doctor", "verify")] == [0, 0]


def test_a_line_that_the_page_shows_must_be_printed() -> None:
    assert matches(["a", "b…", "d"], "a\nb1\nc\nd\n")
    assert not matches(["b", "a"], "a\nb\n")
    assert not matches(["a…c"], "ab\nc\n")


def test_every_variable_of_the_page_is_one_that_it_explains() -> None:
    named = {name for block, _ in examples() for name in re.findall(r"\$\{?([A-Z_]{3,})", block)}
    moves = {name for name in named if name.lower() in scripts.names()}
    assert moves == {"JOB_CANCEL", "JOB_REQUEUE", "JOB_HAND_BACK", "DRAIN_SET", "KIND_LIMIT", "PROFILE_PAUSE"} | {
        "PRINCIPAL_SET_STATE"
    }
    assert named - moves == {
        "NOW",
        "PROJECT",
        "KIND",
        "WORKER",
        "JOB",
        "FENCE",
        "STUCK",
        "UNWANTED",
        "EXHAUSTED",
        "EVENT",
    }


def test_the_tables_are_those_of_this_version() -> None:
    text = PAGE.read_text("utf-8")
    assert all(f"| `{key.pattern()}` | {key.type} | {key.meaning} |" in text for key in keys.KEYS)
    writing = [name for name in scripts.names() if "no-writes" not in scripts.script(name).text.partition("\n")[0]]
    assert all(f"| `{name}` | `{scripts.script(name).sha}` | " in text for name in writing)
