"""Hooks, middleware and handlers that child processes can import. They append to the file ``$TEST_TRACE``."""

import asyncio
import multiprocessing
import os
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path

from shampoo_queue.worker import Fail, Job

tenant = ContextVar("tenant", default="nobody")
jobs: list[Job] = []


def record(event: str) -> None:
    with Path(os.environ["TEST_TRACE"]).open("a") as file:
        file.write(f"{event}\n")


async def start() -> None:
    await asyncio.sleep(0)
    record("start")


def fail_in_child() -> None:
    if multiprocessing.parent_process():
        raise OSError("no database")


def stop() -> None:
    record("stop")


def set_tenant(job: Job) -> Iterator[None]:
    record(f"found {tenant.get()}")
    tenant.set(job.json()[0])
    yield


def translate_errors(_job: Job) -> Iterator[None]:
    record(f"serving {tenant.get()}")
    try:
        yield
    except KeyError as error:
        raise Fail(f"unknown tenant {error}") from error


def handle(_job: Job) -> str:
    return {"ann": "welcome"}[tenant.get()]


async def handle_async(job: Job) -> str:
    return handle(job)


def check_first_job(job: Job) -> None:
    jobs.append(job)
    jobs[0].check()
