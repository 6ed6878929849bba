"""BlitzQ producer, or a worker when the argument is ``work``."""

import sys

import uvloop
from blitzq import Queue, Worker
from common import KEEP_FINISHED, URL, handle_async, produce_async

# The reliable mode redelivers the jobs of a crashed worker, as shampoo_queue does. The fast mode loses them.
queue = Queue("bench", redis_url=URL, mode="reliable", store_results=KEEP_FINISHED)


@queue.task(name="noop")
async def noop(payload: str) -> None:
    await handle_async(payload)


async def main() -> None:
    if sys.argv[1] == "work":
        await Worker(queue, concurrency=200).run()
    else:
        await produce_async(noop.enqueue, lambda payloads: noop.enqueue_many([(text,) for text in payloads]))


if __name__ == "__main__":
    uvloop.run(main())
