"""shampoo_queue's raw API: a producer, or a worker when the argument is ``threads`` or ``async``."""

import sys

from common import KEEP_FINISHED, URL, handle, handle_async, produce

from shampoo_queue import Shampoo
from shampoo_queue.worker import Job, Worker

KIND, PROJECT = "noop", "project"


def limit_retention(queue: Shampoo) -> None:
    """Lower the limits until the warm-up reaches them. Each measured job then costs a deletion, as after long use."""
    if not KEEP_FINISHED:
        queue.ops.change_setting("keep_jobs", 1_000)
        queue.ops.change_setting("keep_history", 1_000)


def run_producer(queue: Shampoo) -> None:
    limit_retention(queue)
    queue.registry.add_principal("producer", conductor=True, grants=[PROJECT])
    queue.registry.add_principal("worker", grants=[PROJECT])
    client = queue.client("producer")

    def create_many(payloads: list[str]) -> None:
        client.create_many({"kind": KIND, "project": PROJECT, "payload": text} for text in payloads)

    produce(lambda payload: client.job_create(kind=KIND, project=PROJECT, payload=payload), create_many)


def handle_in_thread(job: Job) -> None:
    handle(job.payload)


async def handle_on_loop(job: Job) -> None:
    await handle_async(job.payload)


WORKERS = {"threads": (handle_in_thread, 8), "async": (handle_on_loop, 200)}  # 200 is also BullMQ's concurrency


def run_worker(queue: Shampoo, mode: str) -> None:
    handler, concurrency = WORKERS[mode]
    worker = Worker()
    worker.handles(KIND, lease_seconds=60, concurrency=concurrency)(handler)
    worker.run(queue, "worker")


if __name__ == "__main__":
    with Shampoo.connect(URL, profile="bench") as queue:
        if sys.argv[1] in WORKERS:
            run_worker(queue, sys.argv[1])
        else:
            run_producer(queue)
