"""Finished calls must not wait for the cycle collector, which the pump runs rarely."""

import asyncio
import gc

import pytest

from shampoo_queue import AsyncShampoo
from shampoo_queue.transport.retry import Call
from tests.support.queue import Queue


@pytest.mark.parametrize("mode", ["blocking", "async"])
def test_a_call_frees_its_payload_without_the_collector(queue: Queue, mode: str) -> None:
    payloads = (f"unneeded {mode}", "second", "third")

    async def create_jobs() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            for payload in payloads:
                await shampoo.client("c").job_create(kind="k", project="p", payload=payload)

    client = queue.principal("c", "p", conductor=True)
    gc.disable()
    try:
        if mode == "async":
            asyncio.run(create_jobs())
        else:
            for payload in payloads:
                client.job_create(kind="k", project="p", payload=payload)
        calls = [item for item in gc.get_objects() if type(item) is Call]
    finally:
        gc.enable()
    assert not any(payloads[0].encode() in call.data for call in calls)
