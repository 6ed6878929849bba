"""Concurrent asyncio calls share pipelines, and each still gets its own reply."""

import asyncio
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo
from shampoo_queue.contract.errors import JobNotFound, Unavailable
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until
from tests.transport.helpers import (
    count_connections,
    drop_connections,
    spin,
)


@pytest.fixture
def shampoo(private_queue: Queue) -> AsyncShampoo:
    return AsyncShampoo.connect(private_queue.engine.url, profile=private_queue.profile)


@pytest.mark.parametrize(("count", "size"), [(200, 3), (3, 1_000_000)])
def test_concurrent_calls_share_a_few_connections(shampoo: AsyncShampoo, server: Server, count: int, size: int) -> None:
    payloads = [str(number).zfill(size) for number in range(count)]

    async def main() -> None:
        before = count_connections(server)
        async with shampoo:
            client = shampoo.client("c")
            jobs = await asyncio.gather(*(client.job_create(kind="k", payload=payload) for payload in payloads))
            claims = await asyncio.gather(*(client.job_claim() for _ in jobs))
            stored = {claim.job_id: claim.payload for claim in claims}
            assert [stored[job.job_id] for job in jobs] == payloads
            assert count_connections(server) - before <= 8

    asyncio.run(main())


@pytest.mark.costly
def test_error_affects_only_its_own_call(shampoo: AsyncShampoo) -> None:
    async def main() -> Any:
        async with shampoo:
            client = shampoo.client("c")
            calls = [client.job_create(kind="k"), client.job_release(job_id="none"), client.job_create(kind="k")]
            return await asyncio.gather(*calls, return_exceptions=True)

    first, error, last = asyncio.run(main())
    assert isinstance(error, JobNotFound)
    assert first.job_id != last.job_id


@pytest.mark.costly
@pytest.mark.parametrize("fault", ["drop connections", "flush scripts", "cancel pipelines"])
def test_disrupted_pipeline_runs_each_call_once(
    shampoo: AsyncShampoo, private_queue: Queue, server: Server, fault: str
) -> None:
    async def main() -> None:
        async with shampoo:
            for iterations in range(10):
                calls = [asyncio.ensure_future(shampoo.client("c").job_create(kind="k")) for _ in range(10)]
                await spin(iterations)
                if fault == "drop connections":
                    drop_connections(server)
                elif fault == "flush scripts":
                    server.call("FUNCTION", "FLUSH")
                    server.call("SCRIPT", "FLUSH")
                else:
                    for task in asyncio.all_tasks() - {asyncio.current_task(), *calls}:
                        task.cancel()
                assert len({job.job_id for job in await asyncio.gather(*calls)}) == 10

    asyncio.run(main())
    assert private_queue.events().count("job.created") == 100
    assert shampoo.rollbacks == []


@pytest.mark.costly
def test_close_fails_running_calls(shampoo: AsyncShampoo, server: Server) -> None:
    async def main() -> None:
        async with shampoo:
            claim = asyncio.ensure_future(shampoo.client("c").claim_wait())
            await asyncio.to_thread(wait_until, lambda: server.call("INFO")["blocked_clients"] == 1, "the call blocks")
        with pytest.raises(Unavailable, match="closed"):
            await claim

    asyncio.run(main())
