"""Sharing a client between threads, event loops and processes."""

import asyncio
import gc
import multiprocessing
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from shampoo_queue import AsyncClient, AsyncShampoo, Client, JobOutcome, Shampoo, ToolError
from tests.client.helpers import JOB, TIMEOUT, each_topology
from tests.support.queue import Queue

# Connections of a finished event loop are left to the garbage collector, and Python warns of forks with threads.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:.*fork:DeprecationWarning")

JOBS_PER_CALLER = 6


def process_jobs(client: Client, kind: str) -> None:
    """Run jobs of a kind that no other caller uses, checking that each reply belongs to this caller."""
    for _ in range(JOBS_PER_CALLER):
        job_id = client.job_create(kind=kind, project="p").job_id
        claim = client.job_claim(kind=kind)
        assert (claim.job_id, claim.kind) == (job_id, kind)
        client.complete(claim)


async def process_jobs_async(client: AsyncClient, kind: str) -> None:
    for _ in range(JOBS_PER_CALLER):
        job_id = (await client.job_create(kind=kind, project="p")).job_id
        claim = await client.job_claim(kind=kind)
        assert (claim.job_id, claim.kind) == (job_id, kind)
        await client.complete(claim)


def process_jobs_in_new_loop(client: AsyncClient, kind: str) -> None:
    asyncio.run(process_jobs_async(client, kind))
    gc.collect()  # Finalizing inherited connections must not disturb their owner.


def connect_and_process_jobs(url: str, profile: str, kind: str) -> None:
    with Shampoo.connect(url, profile=profile) as shampoo:
        process_jobs(shampoo.client("c"), kind)


@contextmanager
def child_processes(target: Callable[[str], None], count: int, start_method: str = "fork") -> Iterator[None]:
    """Run `target` with a different kind in each child during the block, and check that all of them succeed."""
    context: Any = multiprocessing.get_context(start_method)
    children = [context.Process(target=target, args=(f"child-{n}",)) for n in range(count)]
    for child in children:
        child.start()
    try:
        yield
    finally:
        for child in children:
            child.join(TIMEOUT)
            child.kill()
    assert [child.exitcode for child in children] == [0] * count


def assert_separate_identities(queue: Queue, processes: int) -> None:
    """Check that each process had its own holder and series of request IDs, and that no ID was used twice."""
    events = [event for event in queue.shampoo.history(limit=1000) if event.event.startswith("job.")]
    holders = {event["holder"] for event in events}
    assert len(holders) == len({event["request_id"].split(".")[0] for event in events}) == processes
    assert max(map(len, holders)) <= 128
    assert len({event["request_id"] for event in events}) == len(events)


def race(threads: ThreadPoolExecutor, calls: list[Callable[[], object]]) -> Counter[str]:
    """Start the calls together, and count their error codes, or "ok"."""
    barrier = threading.Barrier(len(calls))

    def run(call: Callable[[], object]) -> str:
        barrier.wait(TIMEOUT)
        try:
            call()
        except ToolError as error:
            return error.code
        return "ok"

    return Counter(threads.map(run, calls))


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_threads_share_a_client(queue: Queue, client: Client, threads: ThreadPoolExecutor) -> None:
    assert race(threads, [partial(process_jobs, client, f"k{n}") for n in range(8)]) == {"ok": 8}
    assert_separate_identities(queue, processes=1)


@pytest.mark.costly
def test_concurrent_batches_claim_each_job_once(queue: Queue, client: Client, threads: ThreadPoolExecutor) -> None:
    client.create_many([JOB] * 200)

    def drain() -> None:
        while claims := client.claim_many(7):
            client.finish_many(JobOutcome(claim, "completed") for claim in claims)

    assert race(threads, [drain] * 8) == {"ok": 8}
    assert Counter(queue.events()[2:]) == {"job.created": 200, "job.claimed": 200, "job.completed": 200}


def test_one_of_many_concurrent_lane_changes_wins(queue: Queue, client: Client, threads: ThreadPoolExecutor) -> None:
    lane_id = client.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    for tool, arguments, code in (
        ("lane_set_state", {"state": "in_progress"}, "illegal_lane_transition"),
        ("lane_review", {"decision": "submit"}, "review_closed"),
        ("lane_review", {"decision": "approve"}, "nothing_under_review"),
        ("lane_set_state", {"state": "done"}, "illegal_lane_transition"),
        ("lane_merge", {"outcome": "merged", "result_commit": "abc"}, "lane_not_mergeable"),
    ):
        call = partial(client.call, tool, {"lane_id": lane_id, **arguments})
        assert race(threads, [call] * 20) == {"ok": 1, code: 19}
    assert len(queue.events(lane_id)) == 6


@pytest.mark.costly
@pytest.mark.parametrize("holder", [None, "h" * 128], ids=["default-holder", "longest-holder"])
def test_client_can_be_forked_while_in_use(queue: Queue, threads: ThreadPoolExecutor, holder: str | None) -> None:
    client = queue.principal("c", "p", conductor=True, holder=holder)
    process_jobs(client, "before")
    parent_connection = queue.command("CLIENT", "ID")
    stop = threading.Event()

    def keep_calling() -> None:
        while not stop.wait(0.001):
            assert client.lane_list().count == 0

    def run_child(kind: str) -> None:
        assert queue.command("CLIENT", "ID") != parent_connection
        process_jobs(client, kind)

    background = threads.submit(keep_calling)
    try:
        with child_processes(run_child, 4):
            process_jobs(client, "during")
    finally:
        stop.set()
    background.result(TIMEOUT)
    process_jobs(client, "after")
    assert_separate_identities(queue, processes=5)


@pytest.mark.costly
@pytest.mark.usefixtures("client")
def test_async_client_can_be_forked(queue: Queue) -> None:
    shampoo = AsyncShampoo.connect(queue.engine.url, profile=queue.profile, retry_seconds=0)
    client = shampoo.client("c")
    with asyncio.Runner() as runner:
        runner.run(process_jobs_async(client, "before"))
        with child_processes(partial(process_jobs_in_new_loop, client), 2):
            runner.run(process_jobs_async(client, "during"))
        runner.run(process_jobs_async(client, "after"))
        runner.run(shampoo.close())
    assert_separate_identities(queue, processes=3)


@each_topology
@pytest.mark.usefixtures("client")
def test_async_client_works_in_successive_and_concurrent_loops(queue: Queue, threads: ThreadPoolExecutor) -> None:
    shampoo = AsyncShampoo.connect(queue.engine.url, profile=queue.profile)
    run = partial(process_jobs_in_new_loop, shampoo.client("c"))
    run("first")
    assert race(threads, [partial(run, "left"), partial(run, "right")]) == {"ok": 2}
    asyncio.run(shampoo.close())
    gc.collect()


@pytest.mark.slow
@pytest.mark.parametrize("start_method", ["fork", "forkserver", "spawn"])
def test_child_processes_can_open_their_own_connections(queue: Queue, client: Client, start_method: str) -> None:
    with child_processes(partial(connect_and_process_jobs, queue.engine.url, queue.profile), 2, start_method):
        process_jobs(client, "parent")
    assert_separate_identities(queue, processes=3)
