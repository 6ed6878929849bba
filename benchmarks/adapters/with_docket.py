"""Docket producer, or a worker when the argument is ``work``."""

import sys
from datetime import timedelta

import uvloop
from common import KEEP_FINISHED, URL, handle_async, produce_async
from docket import Docket, Worker

OPTIONS = {} if KEEP_FINISHED else {"execution_ttl": timedelta(0)}


async def noop(payload: str) -> None:
    await handle_async(payload)


async def main() -> None:
    # Every running task takes a connection, which can exhaust the default pool.
    async with Docket(name="bench", url=f"{URL}?max_connections=1000", **OPTIONS) as docket:
        docket.register(noop)
        if sys.argv[1] == "work":
            async with Worker(docket, concurrency=50) as worker:
                await worker.run_forever()
        else:
            # Each `add` or `call` picks one task key, so reusing its result would deduplicate the jobs.
            await produce_async(
                lambda payload: docket.add(noop)(payload),
                lambda payloads: docket.add_many(docket.call(noop)(payload) for payload in payloads),
            )


if __name__ == "__main__":
    uvloop.run(main())
