"""A worker with only a token, behind a load balancer that loses one of two servers."""

import itertools
from contextlib import ExitStack
from typing import Any

import httpx2
import pytest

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
    harness, send, reached = Harness(queue), httpx2.Client.send, set[int | None]()

    def balance(client: httpx2.Client, request: httpx2.Request, stream: bool) -> Any:
        request.url = request.url.copy_with(port=next(ports))
        reached.add(request.url.port)
        return send(client, request)

    with ExitStack() as stack:
        survivor = stack.enter_context(RunningServer(queue.engine.url))
        victim, port = stack.enter_context(harness.use_server_process())
        ports = itertools.cycle([port])
        monkeypatch.setattr(httpx2.Client, "send", balance)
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
