"""How an ``--exec`` command is stopped: SIGTERM, a wait, and then SIGKILL.

Each command reads its stdin before it reports its start. The payload arrives only once the command is supervised.
"""

import multiprocessing
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from shampoo_queue.shell import handler
from shampoo_queue.util.clock import now
from shampoo_queue.util.process_tree import send_signal
from shampoo_queue.worker import Job, Worker
from shampoo_queue.worker.pools import child
from shampoo_queue.worker.pools.child import running_command
from tests.support.cli import Cli
from tests.support.programs import require
from tests.support.servers import wait_until
from tests.worker.helpers import TIMEOUT, Harness, is_alive

pytestmark = pytest.mark.direct_only

PYTHON = shlex.join([sys.executable, "-IS"])
LONG_WAIT_SECONDS = 30
DEADLINE_SECONDS = 15  # for what must happen long before the end of that wait

# Sleeps until a signal ends it.
SLEEPER = """
import os, sys, time
sys.stdin.read()
open(f"{os.getpid()}.pid", "w")
time.sleep(300)
"""
# Notes SIGTERM, and carries on.
STUBBORN = f"""
import signal
signal.signal(signal.SIGTERM, lambda *_: open("terminated", "w"))
{SLEEPER}
"""
# On SIGTERM, starts a process in a new session, which forks and leaves an orphan there.
SPAWNER = f"""
import os, signal, time

def spawn(*_):
    if os.fork():
        return
    os.setsid()
    if not os.fork() and os.fork():
        os._exit(0)
    open(f"{{os.getpid()}}.pid", "w")
    time.sleep(300)

signal.signal(signal.SIGTERM, spawn)
{SLEEPER}
"""
# Moves to a new session, and leaves an orphan there that ignores SIGTERM.
DETACHER = f"""
import os, signal
os.setsid()
if child := os.fork():
    os.waitpid(child, 0)
elif os.fork():
    os._exit(0)
else:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
{SLEEPER}
"""
# Writes to a pipe, whose reader publishes at the end of its input. Many processes are started between the two, which
# would delay the reader's signal if they were signalled one by one.
PIPELINE = f"""
import os, time
reader, writer = os.pipe()
for is_last in [False] * 50 + [True]:
    if not os.fork():
        os.close(writer)
        if not is_last:
            time.sleep(300)
        os.read(reader, 1)
        open("published", "w")
        os._exit(0)
{SLEEPER}
"""
# The trap prints to both streams, and takes longer than a finished command's background processes are given.
TRAP = f"""
clean_up() {{
  echo cleaning
  echo cleaning >&2
  {PYTHON} -c 'import time; time.sleep(0.7)' || exit
  echo done
  : > cleaned
  exit 0
}}
trap clean_up TERM
{PYTHON} sleeper.py < /dev/null &
wait
"""
# Exits with 0 on SIGTERM, and otherwise finishes its work once it is told to.
GRACEFUL = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
sys.stdin.read()
open(f"{os.getpid()}.pid", "w")
while not os.path.exists("finish"):
    time.sleep(0.01)
"""
PROGRAMS = {
    "graceful.py": GRACEFUL,
    "sleeper.py": SLEEPER,
    "stubborn.py": STUBBORN,
    "spawner.py": SPAWNER,
    "detacher.py": DETACHER,
    "pipeline.py": PIPELINE,
    "trap.sh": TRAP,
}
# The shell that the worker starts dies at once. The script below it goes on.
RUN_TRAP = "read payload || true; /bin/sh trap.sh; exit"

# Runs `shampoo` with the long wait, and with half of each lease as its margin. The usual margin of half a second could
# pass on a busy machine.
WITH_WIDE_MARGIN = f"""
import shampoo_queue.shell.handler
from shampoo_queue.cli import main
from shampoo_queue.worker.handlers import Handler

initialize = Handler.__post_init__

def widen_margin(handler):
    initialize(handler)
    handler.usable_lease_seconds = handler.lease_seconds / 2

Handler.__post_init__ = widen_margin
shampoo_queue.shell.handler.TERMINATE_SECONDS = {LONG_WAIT_SECONDS}
raise SystemExit(main())
"""

BuildWorker = Callable[[str, float], Worker]


@pytest.fixture(autouse=True)
def _write_programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Work in a folder with the programs above, and kill those that a failed test leaves."""
    monkeypatch.chdir(tmp_path)
    for name, source in PROGRAMS.items():
        Path(name).write_text(source)
    yield
    for pid in list_pids():
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            if Path(process.cwd()) == Path.cwd():
                process.kill()


@pytest.fixture
def build_worker(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> BuildWorker:
    """Return a function that builds a worker for this process, from a command and its wait after SIGTERM."""
    for name, value in Cli(harness.queue).env.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("SHAMPOO_PRINCIPAL", "w")
    monkeypatch.setenv(handler.SETTINGS_VARIABLE, "")  # so that it is removed afterwards
    monkeypatch.setattr("shampoo_queue.worker.state.leases.CHECK_SECONDS", 0.05)

    def build(command: str, wait_seconds: float) -> Worker:
        monkeypatch.setattr(handler, "TERMINATE_SECONDS", wait_seconds)
        return handler.build_worker({"k": handler.Settings(command)}, None, concurrency=1)

    return build


@contextmanager
def spawn(harness: Harness, command: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    arguments = [sys.executable, "-c", WITH_WIDE_MARGIN, "work", "--as", "w", "--kind", "k", "--exec", command]
    with subprocess.Popen([*arguments, *options], env=Cli(harness.queue).environment()) as worker:
        try:
            yield worker
        finally:
            worker.kill()


def list_pids() -> list[int]:
    return [int(path.stem) for path in Path().glob("*.pid")]


def await_start() -> int:
    wait_until(lambda: bool(list_pids()), "the command has started")
    return list_pids()[0]


def await_death() -> None:
    wait_until(lambda: not any(map(is_alive, list_pids())), "the command's processes are dead", DEADLINE_SECONDS)


def test_trap_runs_to_its_end_after_a_cancellation(harness: Harness, build_worker: BuildWorker) -> None:
    job_id, next_id = harness.create_many(2)
    with harness.run(build_worker(f'[ "$SHAMPOO_JOB_ID" = {next_id} ] || {{ {RUN_TRAP}; }}', LONG_WAIT_SECONDS)):
        await_start()
        harness.conductor.cancel(job_id)
        assert harness.wait(next_id).state == "completed"
        assert Path("cleaned").exists()
    assert harness.events(next_id) == ["created", "claimed", "completed"]


@pytest.mark.costly
def test_trap_runs_to_its_end_after_the_grace_period(harness: Harness, build_worker: BuildWorker) -> None:
    job_id = harness.create()
    with harness.run(build_worker(RUN_TRAP, LONG_WAIT_SECONDS), grace_seconds=0.05) as run:
        await_start()
        run.stop()
    assert Path("cleaned").exists()
    assert "cleaning" in harness.log(job_id)
    assert (harness.events(job_id)[-1], harness.job(job_id).attempts) == ("deferred", 0)


@pytest.mark.integration
def test_trap_runs_to_its_end_after_the_worker_is_killed(harness: Harness) -> None:
    harness.create()
    with spawn(harness, RUN_TRAP) as worker:
        await_start()
        worker.kill()
        wait_until(Path("cleaned").exists, "the trap has ended", DEADLINE_SECONDS)


@pytest.mark.integration
def test_trap_runs_to_its_end_before_a_failed_worker_exits(harness: Harness) -> None:
    harness.create_many(2)
    with spawn(harness, RUN_TRAP, "--concurrency", "2") as worker:
        wait_until(lambda: len(list_pids()) == 2, "both commands have started")
        harness.shampoo.registry.disable_principal("w")
        # End one command. Its result is rejected, which is fatal for the worker.
        psutil.Process(await_start()).kill()
        assert worker.wait(TIMEOUT) != 0
    assert Path("cleaned").exists()


@pytest.mark.costly
def test_trap_of_an_orphan_runs_to_its_end(harness: Harness, build_worker: BuildWorker) -> None:
    # The subshell exits before the second program starts, so the script is no descendant of the handler's process.
    command = f"read payload || true; (/bin/sh trap.sh &); exec {PYTHON} sleeper.py"
    harness.create()
    with harness.run(build_worker(command, LONG_WAIT_SECONDS)) as run:
        wait_until(lambda: len(list_pids()) == 2, "both programs have started")
        run.stop(now=True)
    assert Path("cleaned").exists()


def run_program_after_a_command(_job: Job) -> None:
    """Stands for the handler of ``--checkout``, which runs Git once the command has ended."""
    with running_command():
        pass
    subprocess.run([sys.executable, "-IS", "stubborn.py"], stdin=subprocess.DEVNULL, check=True)


@pytest.mark.costly
def test_handler_whose_command_has_ended_is_killed_at_once(harness: Harness) -> None:
    worker = Worker()
    worker.handles("k", runs_in="process", concurrency=1)(run_program_after_a_command)
    worker._handlers["k"].stop_seconds = LONG_WAIT_SECONDS
    harness.create()
    with harness.run(worker):
        await_start()
        worker.stop(now=True)
        await_death()
    assert not Path("terminated").exists()


@pytest.mark.costly
def test_exit_with_0_after_sigterm_does_not_complete_the_job(harness: Harness, build_worker: BuildWorker) -> None:
    # The detached process keeps the wait going, so the handler has time to report a result.
    detach = "import os; os.setsid(); exec(open('stubborn.py').read())"
    command = f"trap 'exit 0' TERM; read payload || true; {PYTHON} -c {shlex.quote(detach)} > /dev/null 2>&1 & wait"
    job_id = harness.create()
    with harness.run(build_worker(command, 1)) as run:
        await_start()
        run.stop(now=True)
    assert harness.events(job_id) == ["created", "claimed", "deferred"]


@pytest.mark.costly
def test_command_that_dies_on_sigterm_is_not_waited_for(harness: Harness, build_worker: BuildWorker) -> None:
    harness.create()
    with harness.run(build_worker(f"{PYTHON} sleeper.py", LONG_WAIT_SECONDS)) as run:
        pid = await_start()
        run.worker.stop(now=True)
        wait_until(run.future.done, "the worker has stopped", DEADLINE_SECONDS)
    assert not is_alive(pid)


@pytest.mark.costly
@pytest.mark.parametrize(
    "wrapper",
    ["", *(pytest.param(wrapper, marks=pytest.mark.integration) for wrapper in ("timeout 300", "setsid -w"))],
)
# Our trap keeps bash alive until its program ends. Without it, the program becomes an orphan, as it does under dash.
@pytest.mark.parametrize("setup", ["", "trap - TERM;"], ids=["shell stays", "shell dies"])
def test_command_that_ignores_sigterm_is_killed_at_the_end_of_the_wait(
    harness: Harness, build_worker: BuildWorker, monkeypatch: pytest.MonkeyPatch, wrapper: str, setup: str
) -> None:
    # The child must do this itself, because the worker cannot find a process whose shell has died.
    monkeypatch.setattr("shampoo_queue.worker.pools.processes.SELF_KILL_SECONDS", LONG_WAIT_SECONDS)
    if wrapper:
        require(wrapper.split()[0])
    job_id = harness.create()
    with harness.run(build_worker(f"{setup} {wrapper} {PYTHON} stubborn.py; exit", 2)):
        await_start()
        harness.conductor.cancel(job_id)
        await_death()
    assert Path("terminated").exists()


@pytest.mark.costly
def test_processes_that_a_command_starts_during_the_wait_are_killed(
    harness: Harness, build_worker: BuildWorker
) -> None:
    job_id = harness.create()
    with harness.run(build_worker(f"{PYTHON} spawner.py; exit", 3)):
        await_start()
        harness.conductor.cancel(job_id)
        wait_until(lambda: len(list_pids()) == 3, "the command has started two more processes")
        await_death()


@pytest.mark.costly
def test_end_of_a_pipeline_gets_sigterm_before_its_input_ends(harness: Harness, build_worker: BuildWorker) -> None:
    harness.create()
    with harness.run(build_worker(f"exec {PYTHON} pipeline.py", LONG_WAIT_SECONDS)) as run:
        await_start()
        run.stop(now=True)
    assert not Path("published").exists()


@pytest.mark.costly
def test_orphan_in_the_group_of_a_detached_process_is_killed(harness: Harness, build_worker: BuildWorker) -> None:
    # No listing finds the orphan: it is neither a descendant of the handler's process, nor in its session.
    harness.create()
    with harness.run(build_worker(f"{PYTHON} detacher.py; exit", LONG_WAIT_SECONDS)) as run:
        wait_until(lambda: len(list_pids()) == 2, "the command has started")
        run.stop(now=True)
        await_death()


@pytest.mark.costly
def test_worker_kills_a_child_that_does_not_stop_its_command(
    harness: Harness, build_worker: BuildWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Make the worker send the null signal instead of SIGCONT, so that it cannot resume the child.
    monkeypatch.setattr(signal, "SIGCONT", 0)
    job_id = harness.create()
    with harness.run(build_worker(f"exec {PYTHON} sleeper.py", 0.1)):
        child = psutil.Process(await_start()).parent()
        child.suspend()
        harness.conductor.cancel(job_id)
        try:
            await_death()
        finally:
            with suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.integration
@pytest.mark.parametrize("fault", ["worker killed", "worker frozen", "handler frozen"])
def test_command_is_dead_before_its_expired_lease_can_be_claimed(harness: Harness, fault: str) -> None:
    job_id = harness.create()
    with spawn(harness, f"exec {PYTHON} stubborn.py", "--lease-seconds", "9") as worker:
        pid = await_start()
        if fault == "handler frozen":
            psutil.Process(pid).parent().suspend()
            # The worker itself is healthy, so pause the profile to end its renewals. Then keep it from claiming again.
            harness.shampoo.ops.pause_profile("test")
            wait_until(Path("terminated").exists, "the command has got SIGTERM", DEADLINE_SECONDS)
            worker.terminate()
            harness.shampoo.ops.resume_profile()
        else:
            worker.send_signal(signal.SIGKILL if fault == "worker killed" else signal.SIGSTOP)
        wait_until(lambda: harness.client.job_claim(kind="k").job_id == job_id, "the job is claimed again")
        assert not is_alive(pid)
    assert Path("terminated").exists()


@pytest.mark.integration
def test_shutdown_renews_the_lease_while_the_command_cleans_up(harness: Harness) -> None:
    # Without renewals, the command would be killed within 6.75 s.
    Path("trap.sh").write_text(TRAP.replace("sleep(0.7)", "sleep(7)"))
    job_id = harness.create()
    with spawn(harness, RUN_TRAP, "--lease-seconds", "9", "--grace-seconds", "0") as worker:
        await_start()
        worker.terminate()
        assert worker.wait(TIMEOUT) == 0
    assert Path("cleaned").exists()
    assert (harness.events(job_id)[-1], harness.job(job_id).attempts) == ("deferred", 0)


@pytest.mark.integration
@pytest.mark.parametrize("command", [f"exec {PYTHON} graceful.py", f"{PYTHON} graceful.py | {PYTHON} -c 'input()'"])
@pytest.mark.parametrize(("max_attempts", "event", "attempts"), [(2, "deferred", 0), (1, "failed", 1)])
def test_signal_to_every_process_interrupts_the_job(
    harness: Harness, command: str, max_attempts: int, event: str, attempts: int
) -> None:
    job_id = harness.conductor.enqueue(kind="k", project="p", max_attempts=max_attempts).job_id
    with spawn(harness, command) as worker:
        await_start()
        descendants = psutil.Process(worker.pid).children(recursive=True)
        worker.terminate()
        send_signal(descendants, signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 0
    assert (harness.events(job_id)[-1], harness.job(job_id).attempts) == (event, attempts)


def test_signal_that_comes_just_after_the_commands_exit_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    waits: list[float] = []
    monkeypatch.setattr(child, "time", SimpleNamespace(sleep=waits.append))
    monkeypatch.setattr(child, "was_signalled", lambda _since: bool(waits))
    monkeypatch.setattr(child, "_command_is_stopping", threading.Event())
    pipe, parent = multiprocessing.Pipe()
    with pipe, parent:
        parent.send(True)
        job = Job(job_id="j", kind="k", _lease_handle=child._ChildLeaseHandle(pipe))
        child.stop_if_cut_short(job, now() - 60)
        assert (waits, job.lost) == ([0.25], True)


@pytest.mark.integration
def test_signal_to_the_worker_alone_lets_the_command_finish(harness: Harness) -> None:
    job_id = harness.create()
    with spawn(harness, f"exec {PYTHON} graceful.py") as worker:
        await_start()
        worker.terminate()
        Path("finish").touch()
        assert worker.wait(TIMEOUT) == 0
    assert harness.job(job_id).state == "completed"


@pytest.mark.integration
def test_command_that_signals_its_own_group_completes(harness: Harness) -> None:
    job_id = harness.create()
    with spawn(harness, "read payload || true; trap '' TERM; kill 0"):
        assert harness.wait(job_id).state == "completed"
