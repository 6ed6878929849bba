"""The worker, the producers and the ledger that they write. Run as a module, this is a "sync" or "async" producer."""

import asyncio
import json
import os
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

from shampoo_queue import AsyncShampoo, Job, Shampoo, Unavailable, Worker

MAX_CREATES = 5_000
PAUSE_SECONDS = 0.1
SLOW_JOB_SECONDS = 4.0
IDLE_CONNECTIONS = 4

worker = Worker()


class Entry(NamedTuple):
    """A producer's create, or a worker's run of a job. All hosts share the monotonic clock."""

    process: str  # the host and the role, as in "near-worker"
    payload: str  # unique for each create
    started_at: float
    ended_at: float
    error: str  # the class of a create's error, if it had one

    @property
    def is_run(self) -> bool:
        """Whether a worker wrote this entry."""
        return self.process.endswith("worker")


def read_ledger(folder: Path) -> list[Entry]:
    """Return the entries so far, in the order in which they ended."""
    *lines, _unfinished = (folder / "ledger").read_text().split("\n")
    return [Entry(*json.loads(line)) for line in lines]


def _record(payload: str, started_at: float, error: str = "") -> None:
    entry = Entry(os.environ["PROCESS_NAME"], payload, started_at, time.monotonic(), error)
    # One short write does not interleave with those of other processes.
    with Path(os.environ["LEDGER_FOLDER"], "ledger").open("a") as file:
        file.write(json.dumps(entry) + "\n")


def _is_draining() -> bool:
    return Path(os.environ["LEDGER_FOLDER"], "drain").exists()


@worker.handles("quick", lease_seconds=20)
@worker.handles("slow", lease_seconds=20, concurrency=3)
async def run_job(job: Job) -> None:
    started_at = time.monotonic()
    try:
        if job.kind == "slow" and not _is_draining():
            await asyncio.sleep(SLOW_JOB_SECONDS)
    finally:
        _record(job.payload, started_at)


async def produce(mode: str) -> None:
    """Create one job after another, until the run drains."""
    queue = AsyncShampoo.connect() if mode == "async" else Shampoo.connect()
    client = queue.client()

    def call(method: Any, **arguments: Any) -> Any:
        if mode == "async":
            return method(**arguments)
        return asyncio.to_thread(method, **arguments)

    # Leave some connections idle, as a web process does after a burst of requests.
    await asyncio.gather(*(call(client.claim_wait, kind="none", timeout=2) for _ in range(IDLE_CONNECTIONS)))
    for number in range(MAX_CREATES):
        if _is_draining():
            return
        payload = f"{os.environ['PROCESS_NAME']}-{number}"
        started_at = time.monotonic()
        try:
            await call(client.enqueue, kind="quick", payload=payload)
        except Unavailable as error:
            _record(payload, started_at, type(error).__name__)
        else:
            _record(payload, started_at)
        await asyncio.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    asyncio.run(produce(sys.argv[1]))
