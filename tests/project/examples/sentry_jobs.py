"""Jobs that end in every way, for a worker with the Sentry example's setup."""

import asyncio
import logging
import os
from typing import NoReturn

import sentry_sdk
from sentry_sdk.integrations.logging import EventHandler

from examples.sentry_app import app
from shampoo_queue import Defer, Fail, Job
from shampoo_queue.worker import JobResult

# The SDK turns logged errors into events only on request.
logging.getLogger("shampoo_queue").addHandler(EventHandler(logging.ERROR))
all_started = asyncio.Barrier(2)


class CardDeclined(Exception):
    pass


def charge() -> NoReturn:
    raise CardDeclined


@app.job(backoff=[0])
def in_thread() -> None:
    charge()


@app.job
async def in_task() -> None:
    await all_started.wait()  # both jobs have set their tags before either fails
    charge()


@app.job(runs_in="process", concurrency=1)
def in_process(crash: bool = False) -> None:
    if crash:
        os._exit(3)
    charge()


@app.job
def gives_up(card: str = "") -> None:
    sentry_sdk.add_breadcrumb(message=card)
    try:
        charge()
    except CardDeclined as error:
        raise Fail("a retry would not help") from error


@app.job(time_limit=0.01)
async def hangs() -> None:
    await asyncio.Event().wait()


@app.job
def defers() -> None:
    raise Defer(delay_seconds=3600)


@app.job
def succeeds() -> None:
    pass


@app.job
def logs(card: str) -> None:
    """Send a message with the stack, and then make the hook below fail, which the worker logs outside the job."""
    logging.getLogger("shampoo_queue.test").error("slow", stack_info=True)


@app.worker.on_done
def fail_with_the_payload_in_a_variable(job: Job, result: JobResult) -> None:
    if job.kind == "logs":
        payload = job.payload
        raise CardDeclined(len(payload))
