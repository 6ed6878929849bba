"""How a worker's process ends if its jobs have left threads behind."""

import sys
from pathlib import Path

import pytest

from tests.cli.hosting.helpers import run_jobs
from tests.worker.helpers import Harness, is_alive

pytestmark = [pytest.mark.direct_only, pytest.mark.costly]

USE_EXECUTORS = """
import asyncio, atexit, os, threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from shampoo_queue.cli.hosting import main_loop, runner

main_loop.THREAD_JOIN_SECONDS = 0
runner.EXIT_SECONDS = {exit_seconds}
threads, processes = ThreadPoolExecutor(1), ProcessPoolExecutor(1)
hang = threading.Event().wait

@worker.handles("k", attempts=1)
async def use(job):
    pid = await asyncio.wrap_future({executor}.submit(os.getpid))
    {afterwards}
    return str(pid)
"""
CALLER = """
import threading
from shampoo_queue.cli import main

status = main(["work", "app", "--as", "w", "--burst"])
(watchdog,) = (thread for thread in threading.enumerate() if thread.name == "shampoo-exit")
watchdog.join(0.2)  # if its clock were running, it would end the process here
print("went on after", status)
"""


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.integration)])
def test_idle_executor_ends_with_the_worker(harness: Harness, tmp_path: Path, executor: str) -> None:
    job_id = harness.create()
    done = run_jobs(harness, tmp_path, USE_EXECUTORS.format(exit_seconds=600, executor=executor, afterwards=""))
    assert done.returncode == 0, done.stderr
    assert not is_alive(int(str(harness.job(job_id).result_ref)))


@pytest.mark.integration
@pytest.mark.parametrize(
    "afterwards", ["threading.Thread(target=hang).start()", "threads.submit(hang)", "atexit.register(hang)"]
)
def test_stuck_exit_is_forced(harness: Harness, tmp_path: Path, afterwards: str) -> None:
    harness.create()
    done = run_jobs(
        harness, tmp_path, USE_EXECUTORS.format(exit_seconds=0.2, executor="threads", afterwards=afterwards)
    )
    assert done.returncode == 1
    assert "exiting without them" in done.stderr


@pytest.mark.integration
def test_stuck_finalizer_is_ended(harness: Harness, tmp_path: Path) -> None:
    harness.create()
    afterwards = "import signal, sys; sys.stuck = type('Stuck', (), {'__del__': signal.pause})()"
    done = run_jobs(harness, tmp_path, USE_EXECUTORS.format(exit_seconds=1, executor="threads", afterwards=afterwards))
    assert done.returncode == 1


@pytest.mark.integration
def test_caller_of_the_command_goes_on_until_its_own_exit(harness: Harness, tmp_path: Path) -> None:
    harness.create()
    source = USE_EXECUTORS.format(exit_seconds=0, executor="threads", afterwards="threads.submit(hang)")
    done = run_jobs(harness, tmp_path, source, (sys.executable, "-c", CALLER))
    assert (done.stdout, done.returncode) == ("went on after 0\n", 1)


@pytest.mark.integration
def test_exit_is_forced_at_once_if_no_thread_can_watch_it(harness: Harness, tmp_path: Path) -> None:
    harness.create()
    afterwards = "threads.submit(hang); worker.on_shutdown(lambda: threading.stack_size(2**60))"
    done = run_jobs(
        harness, tmp_path, USE_EXECUTORS.format(exit_seconds=600, executor="threads", afterwards=afterwards)
    )
    assert done.returncode == 1
    assert "exiting without them" in done.stderr
