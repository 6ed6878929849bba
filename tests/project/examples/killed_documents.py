"""The example's app, in a worker that kills itself at the point which KILL_AT names."""

import os
import signal
from collections import Counter
from collections.abc import Iterator

from examples.documents import app as app
from shampoo_queue import Job, current_job

_passed: Counter[str] = Counter()


def _pass(point: str) -> None:
    _passed[point] += 1
    if f"{point} {_passed[point]}" == os.environ["KILL_AT"]:
        os.kill(os.getpid(), signal.SIGKILL)


@app.on_enqueue
def before_enqueue() -> None:
    _pass(f"enqueue of {current_job().project}")


@app.worker.middleware
def after_job(job: Job) -> Iterator[None]:
    try:
        yield
    finally:  # also when the job is about to wait
        _pass(f"{job.kind} of {job.project}")
