"""The worker that `shampoo demo` runs in subprocesses, with the arguments PROFILE and CLIENT."""

import hashlib
import os
import sys
import threading

from shampoo_queue import Shampoo, ShampooError
from shampoo_queue.worker import Fail, Job, Worker

KIND = "hash"

worker = Worker()


@worker.handles(KIND, runs_in="thread", lease_seconds=2, concurrency=8)
def hash_file(job: Job) -> str:
    """Return the digest of the file named in the payload."""
    try:
        with open(job.json()["path"], "rb") as file:
            return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
    except OSError as error:
        raise Fail(f"unreadable: {error.strerror}") from None


def main(profile: str, client_id: str) -> None:
    """Run until stdin closes, which also happens if the demo is killed."""
    threading.Thread(target=_stop_at_eof, daemon=True).start()
    try:
        with Shampoo.connect(profile=profile, durability="memory") as queue:
            worker.run(queue, client_id)
    except ShampooError as error:
        sys.exit(f"{client_id}: error: {error}")


def _stop_at_eof() -> None:
    os.read(sys.stdin.fileno(), 1)
    worker.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
