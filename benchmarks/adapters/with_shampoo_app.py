"""shampoo_queue as the README uses it: the producer of a typed job, and the app for ``shampoo work``."""

import os

from common import KEEP_FINISHED, URL, handle, handle_async, produce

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
    if not KEEP_FINISHED:  # the warm-up reaches these limits, so each measured job costs a deletion, as after long use
        app.queue.ops.change_setting("keep_jobs", 1_000)
        app.queue.ops.change_setting("keep_history", 1_000)
    produce(noop.enqueue, lambda payloads: noop.enqueue_many([(text,) for text in payloads]))
