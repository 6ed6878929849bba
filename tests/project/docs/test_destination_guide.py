"""Run the guide on changing a webhook's address, as written except for its port."""

import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.project.docs.pages import find_block, find_blocks
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import free_port, is_listening, wait_until

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/webhook-destinations.md"
PROGRAMS = {"python": [sys.executable], "shampoo": PROGRAM}


def test_new_address_and_key_reach_a_waiting_retry(queue: Queue, tmp_path: Path) -> None:
    port = free_port()
    for name in ("endpoints.py", "customer.py"):
        (tmp_path / name).write_text(find_block(PAGE, "python", title=name).replace("9000", str(port)))

    def run(script: str) -> None:
        for line in script.replace("9000", str(port)).splitlines():
            program, *arguments = shlex.split(line)
            subprocess.run([*PROGRAMS[program], *arguments], cwd=tmp_path, env=Cli(queue).environment(), check=True)

    def set_enabled(value: int) -> None:
        with closing(sqlite3.connect(tmp_path / "endpoints.db", isolation_level=None)) as database:
            database.execute("UPDATE endpoints SET enabled = ?", [value])

    def notify(name: str) -> str:
        payload = {"endpoint": name, "body": "order 23 shipped"}
        return queue.shampoo.client().enqueue(kind="delivery", group=name, payload=payload).job_id

    before, after = find_blocks(PAGE, "sh", heading="Watch a retry follow the change")
    resend = find_block(PAGE, "sh", heading="Disable an endpoint, and resend later")
    with subprocess.Popen([sys.executable, "customer.py"], cwd=tmp_path, stdout=subprocess.PIPE) as customer:
        try:
            wait_until(lambda: is_listening(port), "the receiver listens")
            run(before)
            (job,) = queue.shampoo.ops.jobs(status="retrying").entries
            run(before.replace("ann", "joanna"))
            run(after)
            (other,) = queue.shampoo.ops.jobs(status="retrying").entries
            assert (other.group, other.attempts) == ("joanna", 1)

            pump = after.splitlines()[-1]
            set_enabled(0)
            later = [notify("ann"), notify("joanna")]
            run(pump)
            set_enabled(1)
            run(resend + pump)
            assert [queue.shampoo.ops.job(job_id).state for job_id in later] == ["completed", "failed"]
        finally:
            customer.kill()
        assert customer.communicate()[0] == b"order 22 shipped\norder 23 shipped\n"
    job = queue.shampoo.ops.job(job.job_id)
    assert (job.state, job.attempts, job.errors[0].message) == ("completed", 2, "http:401")
