"""A cancelled call's reply never reaches another call, and its result can be recovered."""

import asyncio
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, Shampoo
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.servers import Server
from tests.transport.helpers import (
    count_connections,
    run_one_job,
    spin,
)

TASKS = 12


async def cancel_at_random(shampoo: AsyncShampoo, calls_per_task: int) -> None:
    """Run single, batch and blocking calls, and cancel most of them. Each call checks that its replies are its own."""
    client = shampoo.client("c")
    rng = random.Random(1)

    async def single(name: str) -> None:
        job = await client.job_create(kind="single", payload=name, request_id=name)
        assert (await shampoo.ops.job(job.job_id, payload=True)).payload == name

    async def batch(name: str) -> None:
        payloads = [f"{name}:{number}" for number in range(3)]
        await client.create_many({"kind": name, "payload": payload} for payload in payloads)
        claims = await client.claim_many(5, kind=name)
        assert [claim.payload for claim in claims] == payloads
        renewals: list[Any] = await client.renew_many(claims)
        assert [renewal.job_id for renewal in renewals] == [claim.job_id for claim in claims]

    async def blocking(name: str) -> None:
        assert not await client.claim_wait(name, timeout=0.004)

    async def run(task_number: int) -> int:
        cancelled = 0
        for number in range(calls_per_task):
            name, action = f"call-{task_number}-{number}", (single, batch, blocking)[number % 3]
            task = asyncio.create_task(action(name))
            await spin(rng.randrange(30))
            if rng.random() < 0.8:
                task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            cancelled += task.cancelled()
            if action is single:
                await single(name)
        return cancelled

    async with shampoo:
        assert sum(await asyncio.gather(*map(run, range(TASKS)))) > calls_per_task
        assert len(await client.claim_many(10_000, kind="single")) == TASKS * calls_per_task // 3


@pytest.mark.parametrize(
    ("engine", "calls_per_task"),
    [("embedded", 15), ("cluster", 15), ("sentinel", 15), pytest.param("redis7", 900, marks=pytest.mark.slow)],
    indirect=["engine"],
)
@pytest.mark.costly
def test_random_cancellations_never_mix_up_replies(queue: Queue, calls_per_task: int) -> None:
    queue.principal("c", "", conductor=True)
    shampoo = AsyncShampoo.connect(queue.engine.url, profile=queue.profile)
    asyncio.run(cancel_at_random(shampoo, calls_per_task))
    assert shampoo.rollbacks == []


@pytest.mark.costly
def test_cancelled_claim_is_recovered_by_request_id_or_lease_expiry(private_queue: Queue, proxy: Proxy) -> None:
    clock = private_queue.stop_clock()

    async def main() -> None:
        async with AsyncShampoo.connect(proxy.url, profile=private_queue.profile) as shampoo:
            client = shampoo.client("c")
            assert not await client.job_claim()  # loads the script
            job = await client.job_create(kind="k")
            fault = proxy.plan(Kind.HOLD_REPLY)
            task = asyncio.ensure_future(client.job_claim(lease_seconds=60, request_id="r"))
            await asyncio.to_thread(fault.wait_triggered)
            task.cancel()
            fault.release()
            assert not await client.job_claim()
            claim = await client.job_claim(lease_seconds=60, request_id="r")
            assert (claim.job_id, claim.attempts, claim.replayed) == (job.job_id, 1, True)
            clock.advance(60)
            assert (await client.job_claim()).attempts == 2

    asyncio.run(main())


@pytest.mark.costly
@pytest.mark.parametrize("blocked", [False, True])
def test_cancelled_claim_wait_defers_its_job(private_queue: Queue, server: Server, proxy: Proxy, blocked: bool) -> None:
    producer = private_queue.shampoo.client("c")

    async def main() -> None:
        async with AsyncShampoo.connect(proxy.url, profile=private_queue.profile) as shampoo:
            client = shampoo.client("c")
            assert not await client.job_claim()  # loads the script
            task = asyncio.ensure_future(client.claim_wait())
            while blocked and "flags=b" not in str(server.call("CLIENT", "LIST")):
                await spin()
            fault = proxy.plan(Kind.HOLD_REPLY)
            producer.job_create(kind="k")
            await asyncio.to_thread(fault.wait_triggered)
            task.cancel()
            await asyncio.wait([task])
            fault.release()
            assert (await client.claim_wait(timeout=10)).attempts == 1

    asyncio.run(main())


@pytest.mark.costly
def test_keyboard_interrupt_unregisters_the_waiter(private_queue: Queue, server: Server, proxy: Proxy) -> None:
    fault = proxy.plan(Kind.SWALLOW, command="BLPOP")

    def interrupt(thread_id: int) -> None:
        fault.wait_triggered()
        signal.pthread_kill(thread_id, signal.SIGINT)

    with Shampoo.connect(proxy.url, profile=private_queue.profile) as shampoo, ThreadPoolExecutor(1) as thread:
        thread.submit(interrupt, threading.get_ident())
        with pytest.raises(KeyboardInterrupt):
            shampoo.client("c").claim_wait()
        assert server.call("KEYS", private_queue.key("waiter", "*")) == []
        run_one_job(shampoo)


def test_cancelled_handshake_is_repeated_by_the_next_call(queue: Queue) -> None:
    queue.principal("c", "")

    async def main() -> None:
        for iterations in range(0, 40, 3):
            shampoo = AsyncShampoo.connect(queue.engine.url, profile=queue.profile)
            task = asyncio.ensure_future(shampoo.client("c").job_claim())
            await spin(iterations)
            task.cancel()
            await asyncio.wait([task])
            assert not await shampoo.client("c").job_claim()
            await shampoo.close()

    asyncio.run(main())


@pytest.mark.costly
def test_calls_cancelled_during_a_stall_do_not_pile_up(private_queue: Queue, server: Server) -> None:
    async def main() -> None:
        before = count_connections(server)
        async with AsyncShampoo.connect(f"{server.url}?socket_timeout=60", profile=private_queue.profile) as shampoo:
            client = shampoo.client("c")
            await client.job_create(kind="first")
            server.pause()
            for _ in range(100):
                task = asyncio.ensure_future(client.job_create(kind="k"))
                await spin()
                task.cancel()
                await asyncio.wait([task])
            server.resume()
            await client.job_create(kind="last")
            assert count_connections(server) - before <= 8

    asyncio.run(main())
    # Only one cancelled call had an open connection to be sent on.
    assert private_queue.events().count("job.created") <= 3
