"""Finished calls must not wait for the cycle collector, which the pump runs rarely."""

import asyncio
import gc

from shampoo_queue import AsyncShampoo
from shampoo_queue.transport.retry import Call
from tests.support.queue import Queue


def test_an_async_call_frees_its_payload_without_the_collector(queue: Queue) -> None:
    async def create_jobs() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            for payload in ("no longer needed", "second", "third"):
                await shampoo.client("c").job_create(kind="k", project="p", payload=payload)

    queue.principal("c", "p", conductor=True)
    gc.disable()
    try:
        asyncio.run(create_jobs())
        calls = [item for item in gc.get_objects() if type(item) is Call]
    finally:
        gc.enable()
    assert not any(b"no longer needed" in call.data for call in calls)
