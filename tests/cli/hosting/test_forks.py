"""A job's forked child works as that of a script does."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.hosting.helpers import COMMAND, SCRIPT, run_jobs
from tests.worker.helpers import Harness

pytestmark = pytest.mark.direct_only

each_host = pytest.mark.parametrize(
    ("kind", "command"),
    [
        pytest.param("thread", COMMAND, id="command"),
        pytest.param("thread", SCRIPT, id="script", marks=pytest.mark.integration),
        pytest.param("process", COMMAND, id="process", marks=pytest.mark.integration),
    ],
)

FORK_DURING_WRITES = """
import logging.handlers, os, signal, sys, threading, warnings

warnings.simplefilter("ignore", DeprecationWarning)  # printing the one about forks would wait for the lock
closed = logging.FileHandler("closed.log")
closed.stream.close()
plain = logging.FileHandler("plain.log")
readable = logging.FileHandler("readable.log", "a+")
target = logging.FileHandler("target.log")
for handler in closed, plain, readable, logging.handlers.MemoryHandler(1, target=target):
    logging.getLogger("library.part").addHandler(handler)
streams = [sys.stdout, sys.stderr, plain.stream, readable.stream, target.stream]

def hold_lock(stream, until):
    raw, is_writing = stream.buffer.raw, threading.Event()

    def write(data):
        del raw.write
        is_writing.set()
        until.wait()
        return raw.write(data)

    raw.write = write
    writer = threading.Thread(target=lambda: print("from the parent", file=stream, flush=True))
    writer.start()
    is_writing.wait()
    return writer

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def fork(job):
    forked = threading.Event()
    writers = [hold_lock(stream, forked) for stream in streams]
    child = os.fork()
    if not child:
        signal.alarm(20)
        for stream in streams:
            print("from the child", file=stream, flush=True)
        os._exit(0 if closed.stream.closed and streams[:2] == [sys.stdout, sys.stderr] else 1)
    forked.set()
    for writer in writers:
        writer.join()
    return str(os.waitpid(child, 0)[1])
"""


@each_host
def test_child_can_write_to_streams_that_were_locked_at_the_fork(
    harness: Harness, tmp_path: Path, kind: str, command: tuple[str, ...]
) -> None:
    job_id = harness.create(kind=kind)
    done = run_jobs(harness, tmp_path, FORK_DURING_WRITES, command)
    assert harness.job(job_id).result_ref == "0", done.stderr
    files = [(tmp_path / f"{name}.log").read_text() for name in ("plain", "readable", "target")]
    for text in (done.stdout, done.stderr, *files):
        assert (text.count("from the parent"), text.count("from the child")) == (1, 1)


SIGNALS_IN_FORKS = """
import os, signal, subprocess, sys

STOP_SIGNALS = signal.SIGTERM, signal.SIGINT, signal.SIGHUP
early = []
# This hook is older than the worker's, so it runs first. It reports whether a signal would wait for that one.
os.register_at_fork(after_in_child=lambda: early.append(get_mask() >= {*STOP_SIGNALS}))

def get_mask():
    return signal.pthread_sigmask(signal.SIG_BLOCK, ())

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def fork(job):
    assert signal.getsignal(signal.SIGTERM) not in {signal.SIG_DFL, signal.SIG_IGN}
    signal.pthread_sigmask(signal.SIG_SETMASK, {signal.SIGHUP})
    child = os.fork()
    if not child:
        print("blocked at first:", *early)
        print("default action:", all(signal.getsignal(signum) == signal.SIG_DFL for signum in STOP_SIGNALS[:2]))
        print("mask:", *get_mask(), flush=True)
        os._exit(0)
    os.waitpid(child, 0)
    print("parent's mask:", *get_mask(), flush=True)
    program = "import signal; print('mask of a program:', *signal.pthread_sigmask(signal.SIG_BLOCK, ()))"
    subprocess.run([sys.executable, "-c", program], preexec_fn=os.getpid)
"""


@each_host
def test_child_has_the_default_action_for_stop_signals_from_its_start(
    harness: Harness, tmp_path: Path, kind: str, command: tuple[str, ...]
) -> None:
    harness.create(kind=kind)
    done = run_jobs(harness, tmp_path, SIGNALS_IN_FORKS, command)
    blocked, *rest = done.stdout.splitlines()
    assert rest == ["default action: True", "mask: 1", "parent's mask: 1", "mask of a program: 1"]
    if kind != "process":  # which imports the application only after it has added its own hook
        assert blocked == "blocked at first: True"


CHAINED_HANDLER = """
import functools, os, signal

@worker.on_startup
def chain():
    previous = signal.getsignal(signal.SIGTERM)

    @functools.wraps(previous)
    def handle(signum, frame):
        print("cleaned up", flush=True)
        previous(signum, frame)

    signal.signal(signal.SIGTERM, handle)

@worker.handles("k", attempts=1)
def fork(job):
    child = os.fork()
    if not child:
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.integration
def test_child_keeps_the_applications_handler_which_may_call_ours(harness: Harness, tmp_path: Path) -> None:
    harness.create()
    assert run_jobs(harness, tmp_path, CHAINED_HANDLER).stdout == "cleaned up\n-15\n"
