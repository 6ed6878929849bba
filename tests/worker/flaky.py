"""Handlers whose steps fail. Each notes its `Job.attempts` in a file, so that a handler process can too."""

from pathlib import Path
from uuid import uuid4

from shampoo_queue.worker import Job

STEPS = 4


def call_model(job: Job, number: int) -> None:
    """Fail at the first call for each number."""
    (folder,) = job.json()
    marker = Path(folder, str(number))
    if not marker.exists():
        marker.touch()
        with Path(folder, "failed").open("a") as file:
            file.write(str(job.attempts))
        raise ConnectionError("overloaded")


def run_agent(job: Job) -> None:
    for number in range(STEPS):
        job.step(f"turn {number}", call_model, job, number)


async def arun_agent(job: Job) -> None:
    for number in range(STEPS):
        await job.astep(f"turn {number}", call_model, job, number)


def take_turn(job: Job) -> int:
    """Store a step that no other run has, and return the attempt that this run then counts as."""
    job.step(uuid4().hex, str)
    return job.attempts


async def atake_turn(job: Job) -> int:
    await job.astep(uuid4().hex, str)
    return job.attempts
