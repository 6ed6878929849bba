"""Jobs that run steps and then wait for a message, in a project of their own, and the checks of both.

The model knows nothing of values, so these calls and events are not recorded. The handlers write a file instead.
"""

import threading
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from time import sleep

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import CallError
from shampoo_queue.contract.results import JobInfo
from shampoo_queue.worker import Job, Worker
from tests.soak.journal import RecordingQueue
from tests.soak.recorder import RESUME_PROJECT
from tests.soak.workers import run_until_stopped
from tests.soak.workload import LEASE_SECONDS, Session

KIND = "resuming"
MESSAGE = "approval"
STEPS = 4
ERROR_SHARE = 0.1  # of the calls of a step
LOG_NAME = "steps.log"  # `<ran or got> <job ID> <step> <fence> <the fence that the step returned> <attempt>`


def run_resuming_worker(session: Session) -> None:
    """Run the jobs, and in a thread create them and send their messages."""
    worker = Worker(grace_seconds=1)
    log = Path(session.config.directory, LOG_NAME)

    def note(*words: object) -> None:
        with log.open("a") as file:
            file.write(" ".join(map(str, words)) + "\n")

    @worker.handles(KIND, concurrency=4, lease_seconds=LEASE_SECONDS, backoff=(0.1,))
    def handle(job: Job) -> None:
        def work(step: int) -> int | None:
            note("ran", job.job_id, step, job.fence, job.fence, job.attempts)
            sleep(session.rng.uniform(0, 0.04))
            if session.rng.random() < ERROR_SHARE:
                raise ConnectionError("planned")
            return job.fence

        for step in range(STEPS):
            note("got", job.job_id, step, job.fence, job.step(str(step), work, step), job.attempts)
        job.receive(MESSAGE)  # it has no timeout, so a job that misses its message waits until the round ends

    assert isinstance(session.queue, RecordingQueue)
    session.queue.stop_recording()
    sender = threading.Thread(target=_create_and_send, args=(session,))
    sender.start()
    run_until_stopped(session, worker, lambda: worker.run(session.queue, session.principal, signals=False))
    sender.join()


def _create_and_send(session: Session) -> None:
    """Send each message before its job starts, while it runs or while it waits."""
    unsent: deque[str] = deque()
    while not session.stopped.wait(session.rng.uniform(0, 0.2)):
        with session.ignore_errors():
            unsent.append(session.client.enqueue(kind=KIND, project=RESUME_PROJECT).job_id)
            while len(unsent) > session.rng.randrange(4):
                session.client.send(unsent.popleft(), MESSAGE, True)


def finish_round(queue: Shampoo, directory: Path, counts: Counter[str]) -> list[str]:
    """Once the workers have stopped, return the problems of a round, and cancel its unfinished jobs."""
    log = directory / LOG_NAME
    problems = list(check_steps(log.read_text().splitlines() if log.exists() else [], counts))
    for job in _list_jobs(queue):
        if job.waiting_for:
            counts["left_waiting"] += 1
            if queue.client("resumer").call("job_load", {"job_id": job.job_id})["messages"]:
                problems.append(f"job {job.job_id} has its message, but keeps waiting")
        with suppress(CallError):  # it has finished
            queue.ops.cancel(job.job_id, "the round is over")
    return problems


def check_steps(lines: list[str], counts: Counter[str]) -> Iterator[str]:
    """Yield a message for each step that a claim ran, or got another result of, after it was stored.

    A step returns the fence of the claim that ran it. A claim with a lower fence may still run it, but is late.
    A claim that stores a step has got further than all before it, so it must then be the first attempt.
    """
    ran = set()
    stored_by: dict[tuple[str, str], int] = {}
    for line in lines:
        action, job_id, step, fence, result, attempt = line.split()
        if action == "ran":
            ran.add((job_id, step, int(fence)))
            continue
        counts["stored_steps" if fence == result else "skipped_steps"] += 1
        if fence == result and attempt != "1":
            yield f"job {job_id} is on attempt {attempt} after storing step {step}"
        if stored_by.setdefault((job_id, step), int(result)) != int(result):
            yield f"step {step} of job {job_id} has two results"
    for job_id, step, later_fence in sorted(ran):
        if later_fence > stored_by.get((job_id, step), later_fence):
            yield f"step {step} of job {job_id} ran again after it was stored"


def _list_jobs(queue: Shampoo) -> Iterator[JobInfo]:
    cursor: str | None = None
    while cursor != "":
        page = queue.ops.jobs(project=RESUME_PROJECT, cursor=cursor, brief=True)
        yield from page.entries
        cursor = page.cursor
