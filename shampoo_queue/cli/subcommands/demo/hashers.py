"""The workers of `shampoo demo`, and their processes."""

import hashlib
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from shampoo_queue.cli.hosting.supervisor import Child
from shampoo_queue.worker.decisions.exceptions import Fail
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.worker import Worker

KIND = "hash"
LEASE_SECONDS = 2

worker = Worker()
crashing_worker = Worker()


@worker.handles(KIND, runs_in="thread", lease_seconds=LEASE_SECONDS, concurrency=8)
def hash_file(job: Job) -> str:
    """Return the digest of the file named in the payload."""
    try:
        with open(job.json()["path"], "rb") as file:
            return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
    except OSError as error:
        raise Fail(f"unreadable: {error.strerror}") from None


@crashing_worker.handles(KIND, runs_in="thread", lease_seconds=LEASE_SECONDS, concurrency=8)
def crash(_job: Job) -> None:
    """Kill this process with SIGKILL while it holds a job.

    The worker kills itself, because a signal from another process could arrive between jobs or after the last one.
    """
    os.kill(os.getpid(), signal.SIGKILL)


@contextmanager
def run_worker(url: str, profile: str, principal: str, attribute: str = "worker") -> Iterator[Child]:
    """Run one of this module's workers with `shampoo work`. The URL stays out of the process list."""
    options = [f"--profile={profile}", f"--as={principal}", "--durability=memory", "--log-level=error"]
    child = Child(["work", f"{__name__}:{attribute}", *options], SHAMPOO_URL=url, SHAMPOO_URL_FILE="")
    with child.process as process:
        try:
            yield child
        finally:
            # The worker needs no graceful shutdown: either its jobs are finished, or the demo is being abandoned.
            process.kill()
