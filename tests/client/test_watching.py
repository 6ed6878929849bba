"""`Client.wait` and `Client.result` are notified when a job ends."""

import asyncio
import pickle
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, AttemptError, Client, JobFailed, JobOutcome, admin
from shampoo_queue.contract.errors import Unavailable
from tests.contract.helpers import MISSING, rejected
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


def watch(client: Client, job_id: str, listener: str = "a") -> Any:
    """Register a listener, and return the milliseconds until its next poll."""
    return client.execute(client.caller.run_script("job_watch", job_id, listener))[1]


def was_notified(queue: Queue, listener: str = "a") -> bool:
    return bool(queue.command("LPOP", queue.key("wake", listener)))


async def await_watcher(queue: Queue, job_id: str) -> None:
    await asyncio.to_thread(wait_until, lambda: queue.command("HGET", queue.key("job", job_id), "watchers"), "watched")


@pytest.mark.parametrize("method", ["complete", "fail", "release", "cancel"])
def test_every_end_notifies_each_watcher_once(queue: Queue, client: Client, method: str) -> None:
    job_id = client.enqueue(kind="k", project="p", max_attempts=1).job_id
    claim = client.job_claim()
    assert all(watch(client, job_id, listener) for listener in "aba")
    getattr(client, method)(job_id if method == "cancel" else claim)
    assert [was_notified(queue, listener) for listener in "aba"] == [True, True, False]
    assert watch(client, job_id) == 0
    assert admin.doctor(queue.shampoo) == []


def test_watcher_polls_when_the_last_lease_expires(queue: Queue, clock: Clock, client: Client) -> None:
    job_id = client.enqueue(kind="k", project="p", max_attempts=2).job_id
    watch(client, job_id)
    client.release(client.job_claim(), error=AttemptError("E", "m", "the traceback"))
    assert not was_notified(queue)
    client.job_claim(lease_seconds=2)
    assert was_notified(queue)
    assert watch(client, job_id) == 2_000
    clock.advance(2)
    with pytest.raises(JobFailed) as raised:
        client.result(job_id)
    copy = pickle.loads(pickle.dumps(raised.value))
    assert str(copy) == f"job {job_id} exhausted: no attempts left\n\nAttempt 1: the traceback"


def test_hidden_job_cannot_be_watched(queue: Queue, client: Client) -> None:
    stranger = queue.principal("s", "other")
    for job_id in (*queue.create(client, project="p"), MISSING):
        rejected(queue, "job_not_found", watch, stranger, job_id)


def test_watchers_over_the_limit_poll(queue: Queue, client: Client) -> None:
    (job_id,) = queue.create(client, project="p")
    assert [watch(client, job_id, str(n)) for n in range(101)] == [8_000] * 100 + [500]


@pytest.mark.costly
@pytest.mark.parametrize("engine, count", [("embedded", 500), ("memory", 2)], indirect=["engine"])
def test_async_waiters_share_one_listener(queue: Queue, client: Client, count: int) -> None:
    job_ids, padding = queue.create(client, count, project="p"), "é" * (20_000 // count)

    async def main() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            cancelled, *tasks = (asyncio.create_task(shampoo.client("c").result(job_id)) for job_id in job_ids * 2)
            for job_id in job_ids:
                await await_watcher(queue, job_id)
            cancelled.cancel()
            assert len({queue.command("HGET", queue.key("job", job_id), "watchers") for job_id in job_ids}) == 1
            claims = client.claim_many(count)
            client.finish_many(
                JobOutcome(claim, "completed", result_json=f'"{claim.job_id}{padding}"') for claim in claims
            )
            assert await asyncio.gather(*tasks) == [job_id + padding for job_id in job_ids * 2][1:]

    asyncio.run(main())


@pytest.mark.costly
def test_async_wait_ends_on_timeout_and_on_close(queue: Queue, client: Client) -> None:
    first, second = queue.create(client, 2, project="p")

    async def main() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            with pytest.raises(TimeoutError):
                await shampoo.client("c").wait(first, timeout=0.05)
            task = asyncio.create_task(shampoo.client("c").wait(second))
            await await_watcher(queue, second)
        with pytest.raises(Unavailable):
            await task

    asyncio.run(main())


def test_wait_notices_a_dependency_that_expired_without_a_worker(clock: Clock, client: Client) -> None:
    parent = client.enqueue(kind="k", project="p", max_attempts=1).job_id
    child = client.enqueue(kind="k", project="p", after=[parent]).job_id
    client.job_claim(lease_seconds=1)
    clock.advance(1)
    with pytest.raises(JobFailed, match=parent):
        client.result(child, timeout=30)
