"""One process of the mixed fleet: a producer and a worker. Either version runs it, so it uses the stable API.

``member.py setup`` prints a token. ``member.py NAME JOURNAL JOBS KIND...`` creates about JOBS jobs of each KIND and
checks their results, while it runs the jobs of the kinds NAME and ``shared`` until SIGTERM.
"""

import os
import sys
import threading
import traceback
from typing import Any

import shampoo_queue
from shampoo_queue import App, JobFailed, JobFunction, JobHandle, Shampoo, current_job

PRINCIPAL = "fleet"
PROJECT = "upgrade"
BATCH_SIZE = 20


def record(journal: str, *words: object) -> None:
    """Append a line to the journal. A single short write does not interleave with those of other processes."""
    with open(journal, "ab", buffering=0) as file:
        file.write(" ".join(map(str, words)).encode() + b"\n")


def produce(app: App, jobs: list[JobFunction[..., Any, Any]], count: int, journal: str) -> None:
    """Create jobs singly, in batches and with options, and then read every result."""
    handles: list[tuple[int, JobHandle[Any]]] = []
    for start in range(0, count, BATCH_SIZE):
        for job in jobs:
            numbers = range(start, start + BATCH_SIZE)
            handles += zip(numbers, job.enqueue_many([(number,) for number in numbers]), strict=True)
            handles.append((start, job.enqueue(start)))
            handles.append((start, job.options(priority=5, group="g", delay_seconds=0.05).enqueue(start)))
    failing = [job.options(max_attempts=1).enqueue(-1) for job in jobs]

    for number, handle in handles:
        record(journal, "expect", handle.job_id, "job.completed")
        assert handle.result() == 2 * number, f"job {handle.job_id} has a wrong result"
    for handle in failing:
        record(journal, "expect", handle.job_id, "job.failed")
        try:
            handle.result()
        except JobFailed as error:
            outcome = str(error)
        else:
            outcome = "it completed"
        assert "negative" in outcome, f"job {handle.job_id} has lost its error: {outcome}"
    assert app.client.lane_list().count == 0


def run(name: str, journal: str, count: int, kinds: list[str]) -> None:
    app = App(principal=PRINCIPAL, project=PROJECT)

    def double(number: int) -> int:
        record(journal, "ran", current_job().job_id, name)
        if number < 0:
            raise ValueError("negative")
        return 2 * number

    jobs = [app.job(kind=kind)(double) for kind in kinds]

    def produce_or_exit() -> None:
        try:
            produce(app, jobs, count, journal)
        except Exception:
            traceback.print_exc()
            os._exit(1)
        record(journal, "done", name)

    threading.Thread(target=produce_or_exit, daemon=True).start()
    app.run(kinds=[name, "shared"])


def set_up() -> None:
    with Shampoo.connect() as queue:
        queue.registry.add_principal(PRINCIPAL, conductor=True, grants=[PROJECT])
        print(queue.registry.issue_token(PRINCIPAL).token)


if __name__ == "__main__":
    # Otherwise an installed copy would stand in for both versions, and the run would prove nothing.
    assert shampoo_queue.__file__.startswith(os.environ["PYTHONPATH"] + os.sep), shampoo_queue.__file__
    if sys.argv[1] == "setup":
        set_up()
    else:
        run(sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4:])
