"""Behavior that depends on where a handler runs."""

import asyncio
import signal
from multiprocessing.context import SpawnProcess

import pytest

from shampoo_queue import JobFailed
from shampoo_queue.worker import Job, Worker, WorkerFailed
from tests.support.servers import wait_until
from tests.worker import handlers
from tests.worker.handlers import Gate
from tests.worker.helpers import POOLS, TIMEOUT, Harness, WorkerClock, each_pool, is_alive, make_worker


@each_pool
def test_time_limit_interrupts_the_handler(harness: Harness, gate: Gate, pool: str) -> None:
    job_id = harness.create("wait", gate.path)
    assert harness.burst(make_worker(pool, time_limit=0.1, attempts=1)).failed == 1
    assert harness.job(job_id).reason == "time limit of 0.1 s exceeded"


def test_slow_thread_does_not_block_other_jobs(harness: Harness, gate: Gate) -> None:
    harness.create("wait", gate.path)
    jobs = harness.create_many(30)
    with harness.run(make_worker(concurrency=2)):
        assert {harness.wait(job_id).state for job_id in jobs} == {"completed"}


def test_cancelling_tasks_during_acheck_leaves_the_client_usable(
    harness: Harness, gate: Gate, worker_clock: WorkerClock
) -> None:
    worker = Worker()

    @worker.handles("k", concurrency=10, time_limit=60, backoff=[])
    async def handle(job: Job) -> str:
        gate.arrive()
        while job.attempts == 1:
            await job.acheck()
        return (await asyncio.to_thread(job.client.job, job.job_id)).job_id

    jobs = harness.create_many(10)
    with harness.run(worker):
        gate.await_arrival(10)
        worker_clock.advance(60)
        assert [harness.wait(job_id).result_ref for job_id in jobs] == jobs


def test_child_process_is_reused_until_it_dies(harness: Harness) -> None:
    actions = [("pid",), ("pid",), ("exit", 3), ("pid",), ("kill", signal.SIGKILL)]
    jobs = [harness.create(*action) for action in actions]
    assert harness.burst(make_worker("process", attempts=1)).completed == 3
    first, second, exited, replacement, killed = map(harness.job, jobs)
    assert first.result_ref == second.result_ref != replacement.result_ref
    assert exited.reason == "the handler's process exited with status 3"
    with pytest.raises(JobFailed, match="ProcessDied: the handler's process exited with status 3"):
        harness.client.result(exited.job_id)
    assert killed.reason == "the handler's process was killed by SIGKILL"


def test_import_error_in_the_child_ends_the_run(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers.handle, "__qualname__", "missing")
    job_id = harness.create()
    with pytest.raises(WorkerFailed, match="AttributeError: "):
        harness.burst(make_worker("process", attempts=1))
    assert harness.job(job_id).attempts == 0


@pytest.mark.real_spawn
def test_failure_to_spawn_ends_the_run(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_process: object) -> None:
        raise OSError("out of processes")

    monkeypatch.setattr(SpawnProcess, "start", fail)
    job_id = harness.create()
    with pytest.raises(WorkerFailed, match="OSError: out of processes"):
        harness.burst(make_worker("process", attempts=1))
    assert harness.job(job_id).attempts == 0


def test_time_limit_kills_the_handlers_subprocesses(harness: Harness, gate: Gate, worker_clock: WorkerClock) -> None:
    harness.create("subprocess", gate.path)
    with harness.run(make_worker("process", time_limit=60, attempts=1)):
        pids = gate.await_arrival(2)
        worker_clock.advance(60)
        wait_until(lambda: not any(map(is_alive, pids)), "the subprocesses are killed")


def test_python_handler_is_killed_at_once(harness: Harness, gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    # The child cannot kill itself while its handler holds the GIL, so a worker that waited for that would wait long.
    monkeypatch.setattr("shampoo_queue.worker.pools.processes.SELF_KILL_SECONDS", 600)
    harness.create("hold GIL", gate.path)
    with harness.run(make_worker("process")) as run:
        (pid,) = gate.await_arrival()
        stats = run.stop(now=True)
    assert (stats.deferred, stats.abandoned) == (1, 0)
    assert not is_alive(pid)


@pytest.mark.integration
def test_fork_in_a_handler_does_not_act_as_the_worker(harness: Harness) -> None:
    exit_codes = {
        harness.create("fork", action, kind=pool): str(exit_code)
        for pool in POOLS
        for action, exit_code in [("return", 0), ("query", 0), ("sigterm", -signal.SIGTERM)]
        if (pool, action) != ("process", "query")
    }
    with harness.spawn("--burst") as process:
        assert process.wait(TIMEOUT) == 0
    for job_id, exit_code in exit_codes.items():
        assert harness.job(job_id).result_ref == exit_code
        assert harness.events(job_id) == ["created", "claimed", "completed"]


@pytest.mark.integration
def test_child_exits_at_lease_expiry_while_the_parent_is_frozen(harness: Harness, gate: Gate) -> None:
    harness.create("block", gate.path, kind="process")
    with harness.spawn(lease_seconds=2) as process:
        (pid,) = gate.await_arrival()
        process.send_signal(signal.SIGSTOP)
        wait_until(lambda: not is_alive(pid), "the child has exited")


@pytest.mark.integration
def test_child_exits_when_the_parent_is_killed(harness: Harness, gate: Gate) -> None:
    harness.create("block", gate.path, kind="process")
    with harness.spawn() as process:
        (pid,) = gate.await_arrival()
        process.kill()
        wait_until(lambda: not is_alive(pid), "the child has exited")
