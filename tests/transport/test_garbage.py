"""Finished calls and searches must not wait for the cycle collector, which the pump runs rarely."""

import asyncio
import gc
import threading
import tracemalloc
from collections.abc import Callable

import pytest

from shampoo_queue import AsyncShampoo
from shampoo_queue.transport import discovery, topology
from shampoo_queue.transport.retry import Call
from tests.support.queue import Queue
from tests.support.servers import HOST, free_port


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


@pytest.mark.parametrize("template", ["redis+sentinel://{}/service", "redis+cluster://{}"])
def test_searches_for_the_primary_leave_no_read_buffers_behind(template: str, monkeypatch: pytest.MonkeyPatch) -> None:
    searches = 50
    read_buffer_bytes = 32_768  # redis-py's default
    monkeypatch.setattr(discovery, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(discovery, "start_thread", run_to_end)
    route = topology.resolve_route(template.format(f"{HOST}:{free_port()}"), "default")
    route.search()
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(searches):
            route.search()
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert held_bytes < searches * read_buffer_bytes / 2


def run_to_end(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments)
    thread.start()
    thread.join()
    return thread
