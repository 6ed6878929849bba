"""shampoo_queue as the README uses it: the producer of a typed job, and the app for ``shampoo work``."""

import os

from common import URL, handle, handle_async, produce
from with_shampoo import limit_retention

from shampoo_queue import App

app = App(URL, profile="bench", principal="bench", project="bench")

if os.environ.get("BENCH_ASYNC"):

    @app.job(concurrency=200, lease_seconds=60)  # 200 is also BullMQ's concurrency
    async def noop(text: str) -> None:
        await handle_async(text)

else:

    @app.job(lease_seconds=60)
    def noop(text: str) -> None:
        handle(text)


if __name__ == "__main__":
    app.queue.registry.add_principal("bench", conductor=True, grants=["bench"])
    limit_retention(app.queue)
    produce(noop.enqueue, lambda payloads: noop.enqueue_many([(text,) for text in payloads]))
