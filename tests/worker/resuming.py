"""Handlers that save, run steps and wait for messages. A handler process imports them from here."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

from shampoo_queue import App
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


def chat(job: Job) -> list[int]:
    job.load("anything")
    total = timeouts = 0
    for turn in range(100):
        try:
            total += job.receive(f"reply {turn}", timeout=0)
        except TimeoutError:
            timeouts += 1
    job.receive("end")
    return [total, timeouts]


async def achat(job: Job) -> list[int]:
    await job.aload("anything")
    replies = await asyncio.gather(*(job.areceive(f"reply {turn}", 0) for turn in range(100)), return_exceptions=True)
    await job.areceive("end")
    numbers = [reply for reply in replies if isinstance(reply, int)]
    return [sum(numbers), len(replies) - len(numbers)]


def enqueue_mail() -> None:
    app = App("memory://")
    app.client.enqueue(kind="mail")
    app.close()


def approve(job: Job) -> None:
    """Wait in the wrong way that the payload names."""
    (mistake,) = job.json()
    if mistake == "step":
        job.step("ask", job.receive, "approval")
    if mistake == "enqueue":
        enqueue_mail()
    turn = job.load("turn", 0)
    job.receive("approval")
    job.save("turn", turn + 1)
    job.receive("reply")


async def aapprove(job: Job) -> None:
    (mistake,) = job.json()
    if mistake == "step":
        await job.astep("ask", job.areceive, "approval")
    if mistake == "enqueue":
        await asyncio.to_thread(enqueue_mail)
    turn = await job.aload("turn", 0)
    await job.areceive("approval")
    await job.asave("turn", turn + 1)
    await job.areceive("reply")
