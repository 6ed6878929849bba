"""The loop beside `serve` and `pump`: one process of many prunes, in short runs, and nothing that fails ends more."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext

import pytest

from shampoo_queue import AsyncShampoo
from shampoo_queue.client.maintenance import Maintenance, maintenance_thread, run_maintenance
from shampoo_queue.server.serve import _serve
from shampoo_queue.storage import keys
from tests.conftest import REAL
from tests.operations.retention.pruning import Ended, job_ids, keep
from tests.pump.queue import pump, pumping
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.retention import Pruner
from tests.support.servers import wait_until

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.client.maintenance.INTERVAL_SECONDS", 0.1)


def due(queue: Queue, jobs: int = 20) -> set[str]:
    """End jobs of which all but two are due, and events of which many are; give the two."""
    done = Ended(queue).end(jobs)
    keep(queue, keep_jobs=2, keep_history=10)
    return set(done[-2:])


def is_pruned(queue: Queue) -> bool:
    return "profile.pruned" in queue.events()


def test_it_prunes_beside_blocking_code_under_its_own_name(queue: Queue) -> None:
    left = due(queue)
    with maintenance_thread(queue.shampoo):
        wait_until(lambda: is_pruned(queue), "the maintenance has told of it")
    assert job_ids(queue) == left
    told = queue.shampoo.history(limit=1000)[-1]
    assert (told.event, told.actor) == ("profile.pruned", "maintenance")
    assert told.reason.startswith("jobs 18, events ")
    assert queue.command("EXISTS", queue.key("maintenance")) == 0


def test_it_prunes_although_what_it_writes_is_less_safe_than_was_asked(queue: Queue) -> None:
    left = due(queue)
    with queue.connect(durability="replicated:1", durability_seconds=0.01) as shampoo:
        shampoo.execute(Maintenance(queue.profile).once())
    assert job_ids(queue) == left
    assert is_pruned(queue)
    assert queue.command("EXISTS", queue.key("maintenance")) == 0


Profiles = Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]


def test_it_prunes_beside_asyncio_and_ends_at_once(queue: Queue) -> None:
    left = due(queue)

    async def run() -> float:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:

            async def profiles() -> Mapping[str, AsyncShampoo]:
                return {queue.profile: shampoo}

            task = asyncio.ensure_future(run_maintenance(profiles))
            await asyncio.to_thread(wait_until, lambda: is_pruned(queue), "the maintenance has told of it")
            task.cancel()
            begun = time.monotonic()
            await asyncio.wait([task])
            return time.monotonic() - begun

    assert asyncio.run(run()) < 1
    assert job_ids(queue) == left


def test_of_many_processes_one_prunes_and_all_of_it_is_told_once(queue: Queue) -> None:
    left = due(queue, 60)
    shampoos = [queue.connect() for _ in range(4)]
    go = threading.Barrier(4)

    def once(shampoo: object) -> None:
        go.wait()
        shampoo.execute(Maintenance(queue.profile).once())  # type: ignore[attr-defined]

    threads = [threading.Thread(target=once, args=(shampoo,)) for shampoo in shampoos]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    for shampoo in shampoos:
        shampoo.close()
    assert job_ids(queue) == left
    told = [event for event in queue.shampoo.history(limit=1000) if event.event == "profile.pruned"]
    assert sum(int(event.reason.split()[1].strip(",")) for event in told) == 58


def test_a_pass_waits_for_whoever_prunes(queue: Queue) -> None:
    due(queue)
    assert Pruner(queue.shampoo).acquire_lock("an operator", 60)
    queue.shampoo.execute(Maintenance(queue.profile).once())
    assert len(job_ids(queue)) == 20
    Pruner(queue.shampoo).release_lock("an operator", 0, 0)
    queue.shampoo.execute(Maintenance(queue.profile).once())
    assert len(job_ids(queue)) == 2


def test_a_pass_that_is_stopped_tells_what_it_has_done(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.retention.JOBS_TOGETHER", 5)
    monkeypatch.setattr("shampoo_queue.operations.retention.walk_jobs.__kwdefaults__", {"whole": False, "most": 5})
    due(queue)
    looks = iter([False, False, True, True])
    queue.shampoo.execute(Maintenance(queue.profile).once(lambda: next(looks)))
    assert len(job_ids(queue)) == 10
    assert queue.shampoo.history(limit=1000)[-1].reason == "jobs 10, events 0"
    assert queue.command("EXISTS", queue.key("maintenance")) == 0


def test_a_pass_that_is_cancelled_tells_what_it_has_done(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.client.maintenance.LEAST_PAUSE_SECONDS", 60.0)
    due(queue)
    maintenance = Maintenance(queue.profile)

    async def run() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            task = asyncio.ensure_future(shampoo.execute(maintenance.once()))
            await asyncio.to_thread(wait_until, lambda: maintenance._jobs == 18, "it has heard that the jobs are gone")
            task.cancel()
            await asyncio.wait([task])

    asyncio.run(run())
    assert queue.shampoo.history(limit=1000)[-1].reason == "jobs 18, events 0"
    assert queue.command("EXISTS", queue.key("maintenance")) == 0


def test_a_failure_is_logged_once_and_ends_nothing(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    left = due(queue)
    queue.command("LPUSH", queue.key("maintenance"), "of another type")
    with caplog.at_level(logging.WARNING, "shampoo_queue.client.maintenance"), maintenance_thread(queue.shampoo):
        wait_until(lambda: bool(caplog.records), "the failure is logged")
        wait_until(lambda: caplog.text.count("internal error ") > 3, "it is tried again")
        queue.command("DEL", queue.key("maintenance"))
        wait_until(lambda: is_pruned(queue), "the maintenance goes on")
    assert job_ids(queue) == left
    assert sum("is not pruned" in record.message for record in caplog.records) == 1


class KeptUp(RunningServer):
    """The doors, served as `shampoo serve` does."""

    async def _main(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.server.capture_signals = nullcontext  # type: ignore[method-assign, assignment]  # the main thread's alone
        await _serve(self.desk, self.server, self._socket, maintenance=True)


def forget_gone_profiles(queue: Queue) -> None:
    """Forget the profiles of earlier tests on this server, each of which would be kept up before this one."""
    profiles = keys.build_key(keys.GLOBAL_PROFILE, "profiles")
    for name in queue.command("SMEMBERS", profiles):
        if not queue.command("EXISTS", keys.build_key(name.decode(), "profile")):
            queue.command("SREM", profiles, name)


def test_serve_keeps_up_the_profiles_of_its_tokens(queue: Queue) -> None:
    forget_gone_profiles(queue)
    queue.principal("boss", "", "p", conductor=True)
    queue.shampoo.registry.issue_token("boss", scope="tools")
    left = due(queue)
    with KeptUp(queue.engine.url):
        wait_until(lambda: is_pruned(queue), "the server has pruned")
    assert job_ids(queue) == left


def test_pump_keeps_its_profile_up_when_it_is_asked_to(queue: Queue) -> None:
    left = due(queue)
    with pumping(queue, pump()):
        time.sleep(0.3)
        assert len(job_ids(queue)) == 20
    with pumping(queue, pump(maintenance=True)):
        wait_until(lambda: is_pruned(queue), "the pump has pruned")
    assert job_ids(queue) == left
