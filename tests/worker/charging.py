"""Handlers whose step charges a card, and then passes safe points. A handler process imports them from here."""

import asyncio
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from shampoo_queue.worker import Job, Suspended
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


def _charge_slowly(job: Job, has_begun: threading.Event, is_given_back: threading.Event) -> None:
    has_begun.set()
    is_given_back.wait()
    time.sleep(0.1)  # a run that did not wait for this step would end meanwhile
    _record(job)


def charge_in_a_thread(job: Job) -> None:
    """Nothing joins the thread, as with a pool that all jobs share."""
    has_begun, is_given_back = threading.Event(), threading.Event()

    def charge() -> None:
        with suppress(Suspended):
            job.step("charge", _charge_slowly, job, has_begun, is_given_back)

    threading.Thread(target=contextvars.copy_context().run, args=[charge]).start()
    has_begun.wait()
    try:
        job.step("quote", note, job, "quote")
    except Suspended:
        job.step("too late", str)
    finally:
        is_given_back.set()


async def acharge_in_a_thread(job: Job) -> None:
    has_begun, is_given_back = threading.Event(), threading.Event()

    def charge() -> None:
        job.step("charge", _charge_slowly, job, has_begun, is_given_back)

    async def quote() -> None:
        await asyncio.to_thread(has_begun.wait)
        await job.astep("quote", asyncio.to_thread, note, job, "quote")

    try:
        await asyncio.gather(asyncio.to_thread(charge), quote())
    finally:
        is_given_back.set()
