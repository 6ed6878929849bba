"""A worker with only a token, behind a load balancer that loses one of two servers."""

from __future__ import annotations

import itertools
import subprocess
from contextlib import ExitStack
from typing import Any

import httpx2
import pytest

from benchmarks.harness import find_free_port, is_listening
from shampoo_queue import Shampoo
from tests.support.cli import PROGRAM, Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, make_worker


@pytest.mark.integration
@pytest.mark.parametrize(("stop", "backlog"), [("kill", 200), ("terminate", 0)])
def test_every_job_runs_once(
    queue: Queue, gate: Gate, monkeypatch: pytest.MonkeyPatch, stop: str, backlog: int
) -> None:
    harness, port, send = Harness(queue), find_free_port(), httpx2.Client.send
    ports, reached = itertools.cycle([port]), set()

    def balance(client: httpx2.Client, request: httpx2.Request) -> Any:
        request.url = request.url.copy_with(port=next(ports))
        reached.add(request.url.port)
        return send(client, request)

    monkeypatch.setattr(httpx2.Client, "send", balance)
    with ExitStack() as stack:
        survivor = stack.enter_context(RunningServer(queue.engine.url))
        victim = stack.enter_context(
            subprocess.Popen([*PROGRAM, "serve", f"--port={port}"], env=Cli(queue).environment())
        )
        stack.callback(victim.kill)
        wait_until(lambda: is_listening(port), "the server listens")
        token = queue.shampoo.registry.issue_token("w").token
        harness.shampoo = stack.enter_context(Shampoo.connect(survivor.url, token=token))
        run = stack.enter_context(harness.run(make_worker()))
        jobs = [harness.create("wait", gate.path)]
        gate.await_arrival()
        harness.await_idle()
        jobs += harness.create_many(backlog)
        wait_until(lambda: run.worker.stats().completed >= backlog // 10, "the backlog is being drained")

        ports = itertools.cycle([port, survivor.port])
        getattr(victim, stop)()
        victim.wait()
        jobs.append(harness.wait(harness.create()).job_id)
        gate.open()
        assert {(job.state, job.attempts) for job in map(harness.wait, jobs)} == {("completed", 1)}
        stats = run.stop()
    assert (stats.completed, stats.lost, len(reached)) == (len(jobs), 0, 2)
