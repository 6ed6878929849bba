"""Handlers whose step charges a card, and then passes safe points. A handler process imports them from here."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shampoo_queue.worker import Job
from tests.support.servers import wait_until


def note(job: Job, event: str) -> None:
    """Append an event to a file, and wait while a file of its name exists."""
    (folder,) = job.json()
    with Path(folder, "events").open("a") as events:
        print(event, file=events)
    wait_until(lambda: not Path(folder, event).exists(), f"{event} may end")


def _record(job: Job) -> None:
    job.save("cents", 5)
    job.step("receipt", note, job, "receipt")
    job.save("cents", 6)


def _charge(job: Job) -> None:
    note(job, "charge")
    job.step("record", _record, job)


def check_out(job: Job) -> None:
    job.step("charge", _charge, job)
    job.step("ship", note, job, "ship")


def check_out_with_a_pool(job: Job) -> None:
    """The pool's thread lacks the job's context."""

    def charge() -> None:
        note(job, "charge")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(job.step, "record", _record, job).result()

    job.step("charge", charge)
    job.step("ship", note, job, "ship")


async def acheck_out(job: Job) -> None:
    async def record() -> None:
        await job.asave("cents", 5)
        await job.astep("receipt", note, job, "receipt")
        await job.asave("cents", 6)

    async def charge() -> None:
        await asyncio.to_thread(note, job, "charge")
        await job.astep("record", record)

    await job.astep("charge", charge)
    await job.astep("ship", note, job, "ship")
