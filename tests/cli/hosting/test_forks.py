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
