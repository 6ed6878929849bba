"""The worker that `shampoo demo` runs in subprocesses, with the arguments PROFILE CLIENT [--crash]."""

import hashlib
import os
import signal
import sys
import threading

from shampoo_queue import Shampoo, ShampooError
from shampoo_queue.worker import Fail, Job, Worker

KIND = "hash"
CRASH_OPTION = "--crash"


def hash_file(job: Job) -> str:
    """Return the digest of the file named in the payload."""
    try:
        with open(job.json()["path"], "rb") as file:
            return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
    except OSError as error:
        raise Fail(f"unreadable: {error.strerror}") from None


def crash(_job: Job) -> None:
    """Die by SIGKILL while holding a job. Sent by another process, the signal could arrive between jobs or too late."""
    os.kill(os.getpid(), signal.SIGKILL)


def main(profile: str, client_id: str, *options: str) -> None:
    """Run until stdin closes, which also happens if the demo is killed."""
    worker = Worker()
    handler = crash if CRASH_OPTION in options else hash_file
    worker.handles(KIND, runs_in="thread", lease_seconds=2, concurrency=8)(handler)
    threading.Thread(target=_stop_at_eof, args=(worker,), daemon=True).start()
    try:
        with Shampoo.connect(profile=profile, durability="memory") as queue:
            worker.run(queue, client_id)
    except ShampooError as error:
        sys.exit(f"{client_id}: error: {error}")


def _stop_at_eof(worker: Worker) -> None:
    os.read(sys.stdin.fileno(), 1)
    worker.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
