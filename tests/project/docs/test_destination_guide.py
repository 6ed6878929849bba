"""Run the guide on changing a webhook's address, as written except for its port."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project.docs.pages import find_blocks
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import free_port, is_listening, wait_until

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/webhook-destinations.md"
PROGRAMS = {"python": [sys.executable], "shampoo": PROGRAM}


def test_new_address_and_key_reach_a_waiting_retry(queue: Queue, tmp_path: Path) -> None:
    port = free_port()
    endpoints, receiver, *_ = find_blocks(PAGE, "python")
    for name, source in {"endpoints.py": endpoints, "customer.py": receiver}.items():
        (tmp_path / name).write_text(source.replace("9000", str(port)))

    def run(script: str) -> None:
        for line in script.replace("9000", str(port)).splitlines():
            program, *arguments = shlex.split(line)
            subprocess.run([*PROGRAMS[program], *arguments], cwd=tmp_path, env=Cli(queue).environment(), check=True)

    before, after = find_blocks(PAGE, "sh")
    with subprocess.Popen([sys.executable, "customer.py"], cwd=tmp_path, stdout=subprocess.PIPE) as customer:
        try:
            wait_until(lambda: is_listening(port), "the receiver listens")
            run(before)
            (job,) = queue.shampoo.ops.jobs(status="retrying").entries
            run(after)
        finally:
            customer.kill()
        assert customer.communicate()[0] == b"order 22 shipped\n"
    job = queue.shampoo.ops.job(job.job_id)
    assert (job.state, job.attempts, job.errors[0].message) == ("completed", 2, "http:401")
