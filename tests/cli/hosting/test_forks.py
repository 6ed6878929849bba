"""A job's forked child works as that of a script does."""

from pathlib import Path

import pytest

from tests.cli.hosting.helpers import COMMAND, SCRIPT, run_jobs
from tests.worker.helpers import Harness

pytestmark = [pytest.mark.direct_only, pytest.mark.costly]

each_host = pytest.mark.parametrize(
    ("kind", "command"),
    [
        pytest.param("thread", COMMAND, id="command"),
        pytest.param("thread", SCRIPT, id="script", marks=pytest.mark.integration),
        pytest.param("process", COMMAND, id="process", marks=pytest.mark.integration),
    ],
)

FORK_DURING_WRITES = """
import codecs, logging.handlers, os, signal, sys, threading, warnings

warnings.simplefilter("ignore", DeprecationWarning)  # printing the one about forks would wait for the lock
closed = logging.FileHandler("closed.log")
closed.stream.close()
plain = logging.FileHandler("plain.log")
encoded = open("encoded.log", "w")
logging.getLogger("old").addHandler(logging.StreamHandler(codecs.getwriter("utf-8")(encoded.buffer)))
readable = logging.FileHandler("readable.log", "a+")
target = logging.FileHandler("target.log")
for handler in closed, plain, readable, logging.handlers.MemoryHandler(1, target=target):
    logging.getLogger("library.part").addHandler(handler)
streams = [sys.stdout, sys.stderr, plain.stream, encoded, readable.stream, target.stream]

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
    files = [(tmp_path / f"{name}.log").read_text() for name in ("plain", "encoded", "readable", "target")]
    for text in (done.stdout, done.stderr, *files):
        assert (text.count("from the parent"), text.count("from the child")) == (1, 1)


WRITER_IN_THE_CHILD = """
import logging, os, threading

handler = logging.FileHandler("app.log")
logging.getLogger("app").addHandler(handler)
raw = handler.stream.buffer.raw
is_writing = threading.Event()

def print_line(text):
    print(text, file=handler.stream, flush=True)

def write(data):
    is_writing.set()
    threading.Event().wait()

def restart_thread():
    raw.write = write
    raw.writable = lambda: os._exit(3)  # resetting the buffer would call this
    threading.Thread(target={write}, args=["restarted"]).start()
    is_writing.wait()

os.register_at_fork(after_in_child=restart_thread)

@worker.handles("k", attempts=1)
def fork(job):
    child = os.fork()
    if not child:
        os._exit(0)
    return str(os.waitpid(child, 0)[1])
"""


@pytest.mark.integration
@pytest.mark.parametrize(("command", "write"), [(SCRIPT, 'logging.getLogger("app").error'), (COMMAND, "print_line")])
def test_buffer_is_not_freed_while_a_thread_of_the_child_writes(
    harness: Harness, tmp_path: Path, command: tuple[str, ...], write: str
) -> None:
    job_id = harness.create()
    run_jobs(harness, tmp_path, WRITER_IN_THE_CHILD.format(write=write), command)
    assert harness.job(job_id).result_ref == "0"


SHARED_LOG_LOCK = """
import logging, multiprocessing, os, threading

handler = logging.FileHandler("app.log")
handler.lock = multiprocessing.get_context("fork").RLock()
logging.getLogger("app").addHandler(handler)
is_held, forked = threading.Event(), threading.Event()

def hold_lock():
    with handler.lock:
        is_held.set()
        forked.wait()

@worker.handles("k", attempts=1)
def fork(job):
    holder = threading.Thread(target=hold_lock)
    holder.start()
    is_held.wait()
    child = os.fork()
    if not child:
        os._exit(0)
    forked.set()
    holder.join()
    os.waitpid(child, 0)
    is_free = handler.lock.acquire(False)
    handler.createLock()  # so that the worker can exit in either case
    return str(is_free)
"""


def test_child_does_not_keep_a_log_lock_that_processes_share(harness: Harness, tmp_path: Path) -> None:
    job_id = harness.create()
    done = run_jobs(harness, tmp_path, SHARED_LOG_LOCK)
    assert harness.job(job_id).result_ref == "True", done.stderr


FORK_DURING_A_WAKE_UP = """
import multiprocessing, sys

FORK = multiprocessing.get_context("fork")

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def fork(job):
    from concurrent.futures.process import ProcessPoolExecutor, _threads_wakeups

    with ProcessPoolExecutor(1, FORK) as pool:
        pool.submit(int).result()
        (wakeup,) = _threads_wakeups.values()
        child = FORK.Process(target=lambda: sys.exit(len(_threads_wakeups)))
        with wakeup._lock:
            child.start()
        child.join(20)
        status = child.exitcode
        child.kill()
        return f"status {status}, executors of the parent: {len(_threads_wakeups)}"
"""


@each_host
def test_child_exits_without_waking_its_parents_executors(
    harness: Harness, tmp_path: Path, kind: str, command: tuple[str, ...]
) -> None:
    """This also fails if a new Python removes the private table `_threads_wakeups`, which the worker clears."""
    job_id = harness.create(kind=kind)
    done = run_jobs(harness, tmp_path, FORK_DURING_A_WAKE_UP, command)
    assert harness.job(job_id).result_ref == "status 0, executors of the parent: 1", done.stderr


SIGNALS_IN_FORKS = """
import os, signal, subprocess, sys

STOP_SIGNALS = signal.SIGTERM, signal.SIGINT, signal.SIGHUP
early = []
# In a script, this hook runs before the worker's, so signals must still be blocked. Otherwise it runs afterwards.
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
    assert blocked == f"blocked at first: {command == SCRIPT}"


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
