"""Be a process of this project's queue under measurement: ``produce``, ``work FORM [AT_A_TIME]`` or ``wait COUNT``."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from typing import Any

from side import URL, Puts, produce, stamp

from benchmarks.contestants import KIND, PRODUCER, PROFILE, PROJECT, WORKER
from shampoo_queue import AsyncShampoo, Shampoo, ToolError
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.batches import JobOutcome
from shampoo_queue.operations.claims import new_waiter

IDLE = 0.01  # seconds between two looks of a loop that finds nothing


async def opening() -> Puts:
    client = Shampoo.connect(URL, profile=PROFILE).client(PRODUCER)

    def put_many(payloads: list[str]) -> None:
        raise_any(client.create_many({"kind": KIND, "project": PROJECT, "payload": payload} for payload in payloads))

    return Puts(lambda payload: client.job_create(kind=KIND, project=PROJECT, payload=payload), put_many)


def raise_any(results: list[Any]) -> None:
    for result in results:
        if isinstance(result, ToolError):
            raise result


def work_sync() -> None:
    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        while True:
            claim = client.claim_wait(KIND, lease_seconds=60)
            stamp(claim.payload)
            client.complete(claim)


async def work_async() -> None:
    async with AsyncShampoo.connect(URL, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        while True:
            claim = await client.claim_wait(KIND, lease_seconds=60)
            stamp(claim.payload)
            await client.complete(claim)


def work_loop() -> None:
    """Claim and complete by the contract's tools, one call each, typed."""
    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        while True:
            claim = client.job_claim(kind=KIND, lease_seconds=60)
            if claim:
                stamp(claim.payload)
                client.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence)
            else:
                time.sleep(IDLE)


def work_batch(count: int) -> None:
    """Claim ``count`` jobs, do them, and end them in one call with the next claims."""
    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        claims: list[JobClaimResult] = []
        while True:
            for claim in claims:
                stamp(claim.payload)
            endings = [JobOutcome(claim, "completed") for claim in claims]
            ended, claims = client.turn(endings, count, kind=KIND, lease_seconds=60)
            raise_any(ended)
            if not claims:
                time.sleep(IDLE)


def work_runtime(runs_in: str, at_a_time: int = 8) -> None:
    from shampoo_queue.worker import Job, Worker

    worker = Worker()

    def in_thread(job: Job) -> None:
        stamp(job.payload)

    async def on_loop(job: Job) -> None:
        stamp(job.payload)

    worker.handles(KIND, lease_seconds=60, concurrency=at_a_time)(on_loop if runs_in == "async" else in_thread)
    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        worker.run(shampoo, WORKER)


async def wait(count: int) -> None:
    """Be many idle callers. At each line on standard input, say how often they were woken and what they won."""
    told = {"woken": 0, "won": 0}
    async with AsyncShampoo.connect(URL, profile=PROFILE) as shampoo:
        client = shampoo.client(WORKER)
        waiters = [asyncio.create_task(_be_idle(client, told)) for _ in range(count)]
        print("ready", flush=True)
        while await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(told), flush=True)
        for waiter in waiters:
            waiter.cancel()
        await asyncio.gather(*waiters, return_exceptions=True)


async def _be_idle(client: Any, told: dict[str, int]) -> None:
    waiter = new_waiter()
    while True:
        if await client.wait_for_work(waiter, [KIND], 600.0):
            told["woken"] += 1
            claim = await client.job_claim(kind=KIND, lease_seconds=60)
            if claim:
                told["won"] += 1
                await client.complete(claim)


def main() -> None:
    match sys.argv[1:]:
        case ["produce"]:
            produce(opening)
        case ["work", "sync"]:
            work_sync()
        case ["work", "async"]:
            asyncio.run(work_async())
        case ["work", "loop", *_]:
            work_loop()
        case ["work", "batch", count]:
            work_batch(int(count))
        case ["work", "worker-async" | "worker-thread" as form, *count]:
            work_runtime(form.removeprefix("worker-"), *map(int, count))
        case ["wait", count]:
            asyncio.run(wait(int(count)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
