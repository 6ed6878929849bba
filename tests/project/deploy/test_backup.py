"""A backup of a queue under load is a sound queue, of the instant at which it was taken."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import JobNotClaimed, LeaseExpired
from tests.support.load import Load, add_principals, full_history, open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server, valkey, wait_until


@pytest.fixture(params=["redis", "valkey"])
def binary(request: pytest.FixtureRequest) -> str:
    return require("redis-server") if request.param == "redis" else valkey()


def snapshot(server: Server, target: Server) -> None:
    """Copy an RDB file, as it is written while the server goes on."""
    server.call("BGSAVE")
    wait_until(lambda: saved(server), "the snapshot is written")
    shutil.copy(server.folder / "dump.rdb", target.folder)


def saved(server: Server) -> bool:
    found = server.call("INFO", "persistence")
    assert found["rdb_last_bgsave_status"] == "ok"
    return not found["rdb_bgsave_in_progress"]


def log(server: Server, target: Server) -> None:
    """Copy the append-only file while the server goes on; it is not rewritten meanwhile."""
    server.call("CONFIG", "SET", "auto-aof-rewrite-percentage", "0")
    shutil.copytree(server.folder / "appendonlydir", target.folder / "appendonlydir")
    server.call("CONFIG", "SET", "auto-aof-rewrite-percentage", "100")


WAYS = {"snapshot": ((), snapshot), "log": (("--appendonly", "yes"), log)}


def holding(queue: Queue) -> tuple[str, int]:
    """Let somebody claim a job for longer than the test takes."""
    queue.create(queue.shampoo.client("c"), kind="long", project="p")
    claim = queue.shampoo.client("w", holder="h").job_claim(kind="long", lease_seconds=600)
    assert claim.fence
    return claim.job_id, claim.fence


@pytest.mark.parametrize("rounds", [30, pytest.param(300, marks=pytest.mark.slow)])
@pytest.mark.parametrize("way", WAYS)
def test_a_backup_taken_under_load_is_a_sound_queue_of_that_instant(
    binary: str, tmp_path: Path, way: str, rounds: int
) -> None:
    options, take = WAYS[way]
    with Server(binary, tmp_path, *options) as server, Server(binary, tmp_path / "copy", *options) as target:
        target.stop()
        queue = open_queue(server.url)
        add_principals(queue)
        held = holding(queue)
        waiting = queue.create(queue.shampoo.client("c"), kind="later", project="p")
        with Load(server.url, queue.profile) as load:
            load.wait_for_progress(rounds, 90)
            shutil.rmtree(target.folder / "appendonlydir", ignore_errors=True)
            take(server, target)
            number = int(queue.command("HGET", queue.key("profile"), "seq"))
            late = queue.shampoo.client("w", holder="h").job_claim(kind="later", lease_seconds=600)
            load.wait_for_progress(rounds, 90)
        load.check(queue)
        told = full_history(queue)
        server.kill()

        target.start()
        copy = open_queue(target.url, queue.profile)
        restored = full_history(copy)
        assert restored == told[: len(restored)]
        assert 0 < len(restored) <= number < len(told)
        assert copy.problems() == []
        worker = copy.shampoo.client("w", holder="h")

        # A lease that was live then is live still, under its fence.
        assert worker.job_complete(job_id=held[0], outcome="completed", fence=held[1]).state == "completed"

        # What was claimed later was never claimed: the late claim's fence opens nothing, and the next one is higher.
        assert late.job_id == waiting[0] and late.fence
        with pytest.raises((JobNotClaimed, LeaseExpired)):
            worker.job_complete(job_id=late.job_id, outcome="completed", fence=late.fence)
        claim = worker.job_claim(kind="later")
        assert claim.job_id == late.job_id and claim.fence and claim.fence > late.fence

        # What ended later runs again, under a higher fence, and only that.
        ended = {event["entity_id"] for event in restored if event["event"] == "job.completed"}
        fences = dict(load.claims)
        again = run_all(copy)
        assert not again.keys() & ended
        assert all(fence > fences.get(job_id, 0) for job_id, fence in again.items())
        with Load(target.url, copy.profile) as after:
            after.wait_for_progress()
        after.check(copy)
        copy.shampoo.close()
        queue.shampoo.close()


def run_all(queue: Queue) -> dict[str, int]:
    """Claim and complete whatever can be claimed; leases of the load that were live at the backup run out by hand."""
    worker, done = queue.shampoo.client("w", holder="h"), {}
    for job_id in [job["job_id"] for job in queue.shampoo.ops.held_by("principal", "w").claims]:
        queue.shampoo.ops.hand_back(job_id, int(queue.command("HGET", queue.key("job", job_id), "fence")))
    while (claim := worker.job_claim(kind="load")).claimed and claim.fence:
        done[claim.job_id] = claim.fence
        worker.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence)
    return done
