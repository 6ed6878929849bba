"""A job whose ``except Exception`` catches its own decision, for each way of running a job."""

import asyncio
from contextlib import suppress

from shampoo_queue import Defer, Fail, Job, Release

# By action: the job's status after one run, and the attempts that it has used.
OUTCOMES = {"fail": ("failed", 1), "release": ("retrying", 1), "defer": ("delayed", 0), "by name": ("completed", 1)}


def ship(action: str) -> None:
    with suppress(Exception):
        if action == "by name":
            with suppress(Release):
                raise Release("the cache is busy")
        elif action == "fail":
            raise Fail("not paid")
        else:
            raise (Release if action == "release" else Defer)("not paid", delay_seconds=600)


def handle(job: Job) -> None:
    ship(*job.json())


async def handle_async(job: Job) -> None:
    await asyncio.sleep(0)
    handle(job)
