"""Change, disable and rotate an endpoint as the signing guide says, with two customers on one queue."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from tests.project.docs.pages import find_block, find_blocks
from tests.pump.sink import Sink, status
from tests.support.cli import Cli
from tests.support.queue import Queue

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/sign-webhooks.md"
NEW_SECRET = "whsec_" + "A" * 44


def test_new_address_and_key_reach_a_waiting_retry(queue: Queue, tmp_path: Path) -> None:
    def run(script: str) -> str:
        script = script.replace("http://127.0.0.1:9001/", old_uri).replace("http://127.0.0.1:9000/", new_uri)
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = Cli(queue).environment() | {"PATH": path}
        return subprocess.check_output(["sh", "-euc", script], cwd=tmp_path, env=environment, text=True)

    def update(assignments: str) -> None:
        with closing(sqlite3.connect(tmp_path / "endpoints.db", isolation_level=None)) as database:
            database.execute(f"UPDATE endpoints SET {assignments}")

    def notify(name: str) -> str:
        payload = {"endpoint": name, "body": "order 23 shipped"}
        return queue.shampoo.client().enqueue(kind="delivery", group=name, payload=payload).job_id

    (tmp_path / "hooks.py").write_text(find_block(PAGE, "python", title="hooks.py"))
    start, send, change = find_blocks(PAGE, "sh", heading="Watch a retry follow a change")
    sign_up, pump = start.splitlines(keepends=True)[0], change.splitlines()[-1]
    resend = find_block(PAGE, "sh", heading="Disable an endpoint, and resend later")
    with Sink() as sink:
        old_uri, new_uri = sink.on("/old", status(401)), sink.on("/new", status(204))
        secret = run(sign_up + "echo $SECRET").strip()
        run(send)
        (job,) = queue.shampoo.ops.jobs(status="retrying").entries
        run((sign_up + send).replace("ann", "joanna"))
        run(change)
        (other,) = queue.shampoo.ops.jobs(status="retrying").entries
        assert (other.group, other.attempts) == ("joanna", 1)

        update("enabled = 0")
        later = [notify("ann"), notify("joanna")]
        run(pump)
        update(f"enabled = 1, old_secret = secret, secret = '{NEW_SECRET}'")
        run(resend + pump)
    assert [queue.shampoo.ops.job(job_id).state for job_id in later] == ["completed", "failed"]
    job = queue.shampoo.ops.job(job.job_id)
    assert (job.state, job.attempts, job.errors[0].message) == ("completed", 2, "http:401")

    retried, resent = (request for request in sink.requests if request.target == "/new")
    assert (retried.body, retried.headers["x-api-key"]) == (b"order 22 shipped", "new-api-key")
    assert resent.body == b"order 23 shipped"
    for request, key in [(retried, secret), (resent, secret), (resent, NEW_SECRET)]:
        Webhook(key).verify(request.body, request.headers, json_parse=False)
