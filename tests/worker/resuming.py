"""Handlers that save, run steps and wait for messages. A handler process imports them from here."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

from shampoo_queue.worker import Job
from tests.support.servers import wait_until


@dataclass
class Quote:
    cents: int
    due: date


def fetch_quote(folder: str) -> Quote:
    """Note the call in a file, and wait while the file ``hold`` exists."""
    with Path(folder, "calls").open("a") as calls:
        calls.write("x")
    wait_until(lambda: not Path(folder, "hold").exists(), "the step may end")
    return Quote(5, date(2027, 1, 1))


def refund(job: Job) -> list[Any]:
    (folder,) = job.json()
    answer = "swallowed"
    with suppress(Exception):
        assert job.step("quote", fetch_quote, folder) == Quote(5, date(2027, 1, 1))
        job.save("runs", job.load("runs", 0) + 1)
        answer = job.receive("approval", timeout=3_600)
    return [answer, job.load("runs")]


async def arefund(job: Job) -> list[Any]:
    async def fetch() -> Quote:
        return await asyncio.to_thread(fetch_quote, *job.json())

    answer = "swallowed"
    with suppress(Exception):
        assert await job.astep("quote", fetch) == Quote(5, date(2027, 1, 1))
        await job.asave("runs", await job.aload("runs", 0) + 1)
        answer = await job.areceive("approval", timeout=3_600)
    return [answer, await job.aload("runs")]
