"""Run the examples in docs/redis-cli.md and compare their output with the page."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import JobNotFound
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server

PAGE = Path(__file__).parents[3] / "docs" / "redis-cli.md"


def populate(queue: Queue) -> dict[str, str]:
    """Create a job in each status, and return the shell variables that the page uses."""
    queue.stop_clock(int(time.time() - 60) * 1_000)  # a minute ago, so the shortest lease has expired
    conductor = queue.principal("conductor-1", "shared-ops", conductor=True)
    worker = queue.principal("worker-1", "shared-ops", holder="host-7/4242")
    create = partial(conductor.job_create, kind="delivery", project="shared-ops")
    create()
    worker.job_claim(lease_seconds=1)
    create(payload="x" * 100)
    claim = worker.job_claim(lease_seconds=600)
    exhausted = create(kind="flaky")
    for _ in range(5):
        worker.release(worker.job_claim(kind="flaky"))
    stuck, unwanted, _spare = create(), create(), create()
    create(delay_seconds=3_600)
    quorum = queue.shampoo.registry.open_quorum("shared-ops", ["worker-1"])
    lane = conductor.lane_create(quorum_id=quorum, assignee_client_id="worker-1").lane_id
    conductor.lane_set_state(lane_id=lane, state="in_progress")
    worker.lane_review(lane_id=lane, decision="submit")
    queue.shampoo.ops.limit_kind("delivery", 3)
    queue.shampoo.ops.drain("holder", "host-9/1")
    with pytest.raises(JobNotFound):  # for INFO errorstats
        worker.job_release(job_id="none")
    return {
        "PROJECT": "shared-ops",
        "KIND": "delivery",
        "WORKER": "worker-1",
        "JOB": claim.job_id,
        "FENCE": str(claim.fence),
        "STUCK": stuck.job_id,
        "UNWANTED": unwanted.job_id,
        "EXHAUSTED": exhausted.job_id,
        "EVENT": "3",
    }


def matches(expected: str, output: str) -> bool:
    """Return whether the expected lines appear in order. `…` matches any non-empty text."""
    lines = iter(output.splitlines())
    patterns = (re.escape(line).replace("…", ".+") for line in expected.splitlines())
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def test_matcher_requires_every_line_in_order() -> None:
    assert matches("a\nb…\nd", "a\nb1\nc\nd\n")
    assert not matches("b\na", "a\nb\n")
    assert not matches("…", "\n")


@pytest.mark.integration
def test_examples_print_the_documented_output(tmp_path: Path) -> None:
    examples = re.findall(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", PAGE.read_text("utf-8"), re.DOTALL)
    with Server(require("redis-server"), tmp_path) as server, closing(open_queue(server.url, "default")) as queue:
        env = populate(queue) | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
        # -e turns an error reply into a failure; by default it is ordinary output.
        setup = f'redis-cli() {{ {require("redis-cli")} -e -p {server.port} "$@"; }}\n'
        for commands, expected in examples:
            if not expected:
                setup += commands
                continue
            output = subprocess.check_output(["bash", "-euc", setup + commands], env=env, text=True, timeout=60)
            assert matches(expected, output), f"{commands}\nprinted\n{output}"
        assert [event.event for event in queue.shampoo.history(limit=1_000) if event["actor"] == "ada"] == [
            *("job.failed", "job.requeued", "job.released", "holder.drained", "kind.paused", "principal.disabled"),
            *("profile.paused", "profile.resumed"),
        ]
        assert queue.problems() == []
