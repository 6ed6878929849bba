"""A server filled to its limit drains to nothing and pruning makes room; retention bounds all that grows."""

from __future__ import annotations

import time
from typing import Any

import pytest

from shampoo_queue import admin
from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.contract.errors import JobNotFound, Unavailable
from tests.support.queue import Queue
from tests.support.retention import JobFactory, Pruner, prune_jobs, set_retention, trim_history
from tests.support.servers import Server, wait_until
from tests.system.faults.bulk import Bulk
from tests.system.faults.conftest import Open, Start, address

MIB = 2**20


@pytest.fixture
def server(start: Start) -> Server:
    return start("--maxmemory-policy", "noeviction", "--lazyfree-lazy-user-del", "no")


def used(server: Server) -> int:
    return int(server.call("INFO", "memory")["used_memory"])


def fill(ended: JobFactory, payload: str) -> list[str]:
    """Create jobs until the server takes no more; give the ids of those that were taken."""
    created: list[str] = []
    refused: list[Unavailable] = []
    while len(refused) < 3:  # at the brink another one may fit yet
        try:
            created += ended.create(payload=payload)
            refused = []
        except Unavailable as error:
            refused.append(error)
    for one in refused:
        assert "out of memory" in one.message
        assert (one.retryable, one.outcome_unknown) == (True, False)
    return created


@pytest.mark.parametrize("payload", [16_384, 200])
def test_a_queue_that_fills_its_server_drains_to_nothing_and_takes_work_again(
    server: Server, opened: Open, payload: int
) -> None:
    """Field report 17: creations are refused by name; every other move goes on until the backlog is zero."""
    queue = opened(server.url)
    ended = JobFactory(queue)
    ended.finish()  # every script is loaded
    server.call("CONFIG", "SET", "maxmemory", used(server) + (8 * MIB if payload > 1_000 else MIB // 2))
    created = fill(ended, "x" * payload)
    assert len(created) > 300
    released = [ended.worker.job_claim().job_id or "" for _ in range(20)]
    for job_id in released:
        ended.worker.job_release(job_id=job_id)
    queue.shampoo.ops.cancel(created[-1], "never mind")
    done = {created[-1]}
    while True:
        claim = ended.worker.job_claim()
        if not claim.claimed:
            break
        ended.worker.renew(claim)
        ended.worker.job_complete(job_id=claim.job_id or "", outcome="completed", result_ref="r")
        done.add(claim.job_id or "")
        if len(done) % 100 == 0:
            with pytest.raises(Unavailable):
                ended.create(payload="x" * payload)
    assert done == set(created)
    assert queue.shampoo.ops.expire().reindexed == 0
    assert not queue.problems()
    full = used(server)
    set_retention(queue, keep_jobs=0, keep_history=100)
    assert prune_jobs(queue) == len(created) + 1
    trim_history(queue)
    wait_until(lambda: used(server) < full - len(created) * payload * 3 // 4, "the memory is free")
    assert len(ended.create(10, payload="x" * payload)) == 10
    with pytest.raises(JobNotFound):
        ended.worker.job_complete(job_id=created[0], outcome="completed")


def test_the_maintenance_makes_room_on_a_full_server(server: Server, opened: Open) -> None:
    queue = opened(server.url)
    ended = JobFactory(queue)
    set_retention(queue, keep_jobs=5)
    server.call("CONFIG", "SET", "maxmemory", used(server) + 4 * MIB)
    for _ in fill(ended, "x" * 16_384):
        ended.worker.job_complete(job_id=ended.worker.job_claim().job_id or "", outcome="completed")
    with pytest.raises(Unavailable):
        ended.create(payload="x" * 16_384)
    queue.shampoo.execute(Maintenance(queue.profile).once())
    assert len(ended.create(10, payload="x" * 16_384)) == 10
    assert queue.events()[-11:-10] == ["profile.pruned"]


# What never stops growing -----------------------------------------------------------------------------------------


def longest_script(server: Server) -> float:
    """The milliseconds of the longest script since the slow log was begun."""
    entries: Any = server.call("SLOWLOG", "GET", "-1")
    return max((int(took) for _, _, took, command, *_ in entries if command[0] == "EVALSHA"), default=0) / 1000


def purge_among(server: Server, queue: Queue, size: int) -> None:
    """Finish many jobs, then prune them all while others are claimed, and print what that took.

    What the machine's other programs do counts into a time, so none is held to a bound; the aim is 10 ms a script.
    """
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
    bulk = Bulk(queue, address(queue))
    for first in range(0, size, 10_000):
        count = min(10_000, size - first)
        bulk.run("job_cancel", "operator", ((job_id, "") for job_id in bulk.create(count, "k", "p", first)))
    server.call("CONFIG", "SET", "slowlog-log-slower-than", 200)
    server.call("CONFIG", "SET", "slowlog-max-len", 100_000)
    server.call("SLOWLOG", "RESET")
    set_retention(queue, keep_jobs=0, keep_history=500)
    begun, claims, more = time.monotonic(), list[float](), True
    bulk.create(50, "k", "p", size)
    while more:
        page = Pruner(queue.shampoo).jobs_to_prune()
        gone = Pruner(queue.shampoo).prune_jobs(page)
        assert gone
        more = page.more
        if len(claims) < 50:
            at = time.monotonic()
            bulk.claim(1, "w", "k")
            claims.append(time.monotonic() - at)
    events = trim_history(queue)
    seconds = time.monotonic() - begun
    longest = longest_script(server)
    print(
        f"\n{size:,} jobs and {events:,} events pruned in {seconds:.1f} s; the longest script took {longest:.1f} ms, "
        f"the slowest claim meanwhile {max(claims) * 1000:.1f} ms"
    )
    assert not bulk.problems()
    bulk.close()


@pytest.mark.parametrize("binary", ["valkey"], indirect=True)
def test_ten_thousand_finished_jobs_are_purged_in_short_runs(start: Start, opened: Open) -> None:
    """Field report 16: no script blocks the server, however much is deleted."""
    server = start()
    purge_among(server, opened(server.url), 10_000)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_three_hundred_thousand_finished_jobs_are_purged_in_short_runs(start: Start, opened: Open) -> None:
    """Field report 16, at its size."""
    server = start()
    purge_among(server, opened(server.url), 300_000)


def retain(server: Server, queue: Queue, size: int) -> None:
    """Put many jobs through, half with large payloads, and hold keys and bytes before and after retention."""
    ended = JobFactory(queue)
    ended.finish(5)
    before, keys = used(server), int(server.call("DBSIZE"))
    alive = set(ended.create(3, payload="x" * 65_536, kind="other"))
    alive.add(ended.worker.job_claim(kind="other").job_id or "")
    for _ in range(size // 2):
        ended.finish(payload="x" * 65_536)
        ended.finish()
    grown, more_keys = used(server) - before, int(server.call("DBSIZE")) - keys
    assert grown > size * 32_768
    assert more_keys > size
    set_retention(queue, keep_jobs=100, keep_jobs_bytes=MIB, keep_history=200)
    prune_jobs(queue)
    trim_history(queue)
    wait_until(lambda: used(server) - before < 4 * MIB, "the memory is free")
    left = int(server.call("DBSIZE"))
    print(
        f"\n{size:,} jobs: {grown:,} bytes in {more_keys:,} keys; retention leaves {used(server) - before:,} in {left}"
    )
    stored = {row["job_id"] for page in admin.export_pages(queue.shampoo, "jobs:0") for row in page.lines}
    assert alive <= stored
    assert len(stored) <= 100 + len(alive)


def test_retention_bounds_keys_and_bytes(start: Start, opened: Open) -> None:
    """Field report 32: what finished, its payload and its events do not grow without bound; what lives stays."""
    server = start()
    retain(server, opened(server.url), 300)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_retention_bounds_keys_and_bytes_of_thousands(start: Start, opened: Open) -> None:
    """Field report 32, with as much payload as a test machine holds."""
    server = start()
    retain(server, opened(server.url), 6_000)
