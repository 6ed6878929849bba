"""Workers and servers fire schedules without a scheduler process."""

import random
import shlex
import subprocess
import sys
import time
from typing import Any

import pytest

from shampoo_queue.contract.errors import Denied, Unauthenticated, Unavailable
from shampoo_queue.operations import schedules
from shampoo_queue.worker import Job, Worker
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until

# The fake clock makes the number of ticks exact, and the short poll makes all workers race for each.
WORKER = """
import pathlib, sys
from shampoo_queue import Shampoo
from shampoo_queue.operations import schedules
from shampoo_queue.transport import scripts
from shampoo_queue.worker import Worker

scripts.folder_overrides[sys.argv[1]] = pathlib.Path(sys.argv[2])
schedules.POLL_SECONDS = 0.005
worker = Worker()
worker.handles("k")(lambda job: None)
worker.schedule("k", "* * * * *", project="p")
worker.on_startup(lambda: print(flush=True))
worker.run(Shampoo.connect(), "c")
"""


def wait_for_jobs(queue: Queue, count: int) -> None:
    wait_until(lambda: queue.events().count("job.created") >= count, f"{count} jobs")


def test_worker_fires_while_all_slots_are_busy(queue: Queue, clock: Clock) -> None:
    owner, worker = queue.principal("c", "", conductor=True), Worker(concurrency=1)
    owner.add_schedule("other", "* * * * *")
    queue.create(owner)
    clock.advance(59.99)

    @worker.handles("k")
    def block(_job: Job) -> None:
        try:
            clock.advance(1)
            wait_for_jobs(queue, 2)
        finally:
            worker.stop()

    assert worker.run(queue.shampoo, "c").completed == 1


@pytest.mark.costly
def test_server_fires_without_a_worker(queue: Queue, clock: Clock) -> None:
    queue.principal("c", "", conductor=True).add_schedule("k", "* * * * *")
    queue.shampoo.registry.issue_token("c")
    clock.advance(60)
    with RunningServer(queue.engine.url, maintenance=True):
        wait_for_jobs(queue, 1)


@pytest.mark.integration
@pytest.mark.timeout(600)  # 13 processes start one after another while the others poll
def test_five_workers_under_random_kills_create_each_tick_once(queue: Queue, clock: Clock) -> None:
    def start() -> subprocess.Popen[bytes]:
        command = [sys.executable, "-c", WORKER, queue.profile, str(queue.lua_folder)]
        process = subprocess.Popen(command, env=Cli(queue).environment(), stdout=subprocess.PIPE)
        assert process.stdout
        assert process.stdout.readline()
        return process

    def kill(process: subprocess.Popen[bytes]) -> None:
        process.kill()
        process.communicate()

    owner = queue.principal("c", "p", conductor=True)
    owner.add_schedule("k", "* * * * *", project="p")
    workers = [start() for _ in range(5)]
    try:
        wait_until(lambda: len(owner.schedules()) == 2, "the declared schedule")
        for tick in range(1, 41):
            clock.advance(60)
            if tick % 5 == 0:
                time.sleep(random.uniform(0, 0.005))  # to hit a random point of the race
                kill(workers.pop(random.randrange(5)))
                workers.append(start())
            wait_for_jobs(queue, 2 * tick)
    finally:
        for process in workers:
            kill(process)
    events = queue.shampoo.history(limit=1000)
    ticks = [(event["holder"], event["at"]) for event in events if event["event"] == "job.created"]
    assert len(ticks) == len(set(ticks)) == 80


def test_worker_that_may_not_store_its_schedule_does_not_start(queue: Queue) -> None:
    queue.create(queue.principal("c", "shop", conductor=True), project="shop")
    queue.principal("w", "shop")
    worker = Worker()
    worker.handles("k")(lambda _job: None)
    worker.schedule("k", "* * * * *", name="nightly", project="shop")
    with pytest.raises(Denied, match="'nightly'") as refusal:
        worker.run(queue.shampoo, "w", burst=True)
    assert "job.claimed" not in queue.events()

    Cli(queue).done(*shlex.split(str(refusal.value).partition("run: shampoo ")[2]))
    assert worker.run(queue.shampoo, "w", burst=True).completed == 1


def test_unknown_worker_is_advised_the_role_that_its_schedule_needs(queue: Queue) -> None:
    queue.create(queue.principal("c", "default", conductor=True), project="default")
    worker = Worker()
    worker.handles("k")(lambda _job: None)
    worker.schedule("k", "0 0 29 2 *", name="rare")
    with queue.connect(principal="w") as shampoo:
        with pytest.raises(Unauthenticated) as refusal:
            worker.run(shampoo, burst=True)
        Cli(queue).done(*shlex.split(str(refusal.value).partition("run: shampoo ")[2]))
        assert worker.run(shampoo, burst=True).completed == 1


def test_busy_worker_stores_its_schedule_after_the_first_pass_met_an_outage(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = queue.principal("c", "default", conductor=True)
    queue.create(owner, project="default")
    monkeypatch.setattr(schedules, "POLL_SECONDS", 0.01)
    outages = [Unavailable()]
    fire_schedules = schedules.fire_schedules

    def fail_once(*args: Any, **kwargs: Any) -> Any:
        if outages:
            raise outages.pop()
        return fire_schedules(*args, **kwargs)

    monkeypatch.setattr(schedules, "fire_schedules", fail_once)
    worker = Worker(concurrency=1)
    worker.schedule("k", "0 3 * * *")

    @worker.handles("k")
    def block(_job: Job) -> None:
        try:
            wait_until(lambda: bool(owner.schedules()), "the schedule is stored")
        finally:
            worker.stop()

    assert worker.run(queue.shampoo, "c").completed == 1
