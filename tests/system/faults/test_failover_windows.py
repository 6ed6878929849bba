"""What each durability keeps when a server is lost in the worst moment, and that a queue which went back is noticed."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue.contract.errors import JobNotFound, NotDurable
from tests.support.proxy import Proxy
from tests.support.queue import Engine, Queue
from tests.support.servers import HOST, wait_until
from tests.system.faults.conftest import Open, Start
from tests.system.faults.flavours import Asyncio, Blocking
from tests.system.faults.test_failover import await_replica, follow

Connect = Callable[..., Blocking | Asyncio]

AOF = ("--appendonly", "yes", "--appendfsync")
JOB: dict[str, Any] = {"kind": "k", "project": "p"}


class Pair:
    """A primary behind an address that can move to its replica, which follows it."""

    def __init__(self, start: Start) -> None:
        self.primary, self.replica = start(), start()
        self.proxy = Proxy((HOST, self.primary.port))
        self.queue = Queue(Engine("own", self.proxy.url, lambda: None))
        self.queue.principal("c", "p", conductor=True)
        follow(self.replica, self.primary)

    def seal(self) -> None:
        """Let the replica know all so far, and hear nothing from now on."""
        await_replica(self.replica, self.primary)
        self.replica.call("REPLICAOF", "NO", "ONE")

    def fall_over(self) -> None:
        """Lose the primary, and let the address lead to the replica as it stands."""
        self.replica.call("REPLICAOF", "NO", "ONE")
        self.proxy.target = (HOST, self.replica.port)
        self.primary.kill()
        self.proxy.cut()


@pytest.fixture
def pair(start: Start) -> Iterator[Pair]:
    pair = Pair(start)
    yield pair
    found = pair.queue.problems()
    pair.queue.shampoo.close()
    pair.proxy.close()
    assert not found, "\n".join(found)


def settle(mode: Any) -> None:
    """Let an event loop that stands still between two calls put its connections back."""
    if isinstance(mode, Asyncio):
        mode.run(asyncio.sleep, 0.05)


def one_of_each(mode: Blocking | Asyncio, confirmed: dict[str, list[str]]) -> None:
    """Create, claim, and complete or release a job; note what each job is known to have come to."""
    created = mode.tool("c", "job_create", **JOB)
    confirmed[created["job_id"]] = ["job.created"]
    claim = mode.tool("c", "job_claim", kind="k")
    confirmed[claim["job_id"]] = [*confirmed[claim["job_id"]], "job.claimed"]
    given = {"job_id": claim["job_id"], "fence": claim.meta.fence}
    if random.random() < 0.5:
        mode.tool("c", "job_complete", outcome="completed", **given)
        confirmed[claim["job_id"]].append("job.completed")
    else:
        mode.tool("c", "job_release", **given)
        confirmed[claim["job_id"]].append("job.released")


# Replicated -----------------------------------------------------------------------------------------------------


def test_what_was_replicated_survives_a_failover_and_nothing_else_was_promised(pair: Pair, connect: Connect) -> None:
    """Field report 23: replication stops in the middle; then each write says that it is not safe."""
    mode: Any = connect(pair.queue, pair.proxy.url, durability="replicated:1", durability_seconds=30)
    hasty: Any = connect(pair.queue, pair.proxy.url, durability="replicated:1", durability_seconds=0.3)
    confirmed: dict[str, list[str]] = {}
    for _ in range(8):
        one_of_each(mode, confirmed)
    claims = [mode.tool("c", "job_claim", kind="k") for _ in range(2)]
    held = [claim for claim in claims if claim["claimed"]]
    if not held:
        created = mode.tool("c", "job_create", **JOB)
        confirmed[created["job_id"]] = ["job.created"]
        held = [mode.tool("c", "job_claim", kind="k")]
    for claim in held:
        confirmed[claim["job_id"]].append("job.claimed")
    ended = mode.tool("c", "job_create", **JOB)["job_id"]
    confirmed[ended] = ["job.created"]
    await_replica(pair.replica, pair.primary)
    pair.replica.pause()
    given = {"job_id": held[0]["job_id"], "fence": held[0].meta.fence}
    lost = []
    for name, arguments in (
        ("job_create", JOB),
        ("job_claim", {"kind": "k"}),
        ("job_complete", {"outcome": "completed", **given}),
    ):
        with pytest.raises(NotDurable, match="0 of 1 replicas") as failed:
            hasty.tool("c", name, **arguments)
        lost.append(failed.value.result["job_id"])
    # The link goes before the replica wakes, so that what it was sent meanwhile does not arrive.
    pair.primary.kill()
    pair.replica.resume()
    wait_until(lambda: bool(pair.replica.call("PING")), "the replica answers")
    pair.fall_over()
    for job_id, events in confirmed.items():
        assert pair.queue.events(job_id)[: len(events)] == events
    assert pair.queue.events(held[0]["job_id"])[: len(confirmed[held[0]["job_id"]])] == confirmed[held[0]["job_id"]]


def test_a_failover_that_lost_events_is_noticed_with_their_number(
    pair: Pair, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    """Field report 23: acknowledged, and gone; once, with what was seen, what is there, and both epochs."""
    mode: Any = connect(pair.queue, pair.proxy.url, retry_seconds=20)
    for _ in range(3):
        mode.tool("c", "job_create", **JOB)
    pair.seal()
    kept = len(pair.queue.events())
    lost = [mode.tool("c", "job_create", **JOB)["job_id"] for _ in range(5)]
    pair.proxy.cut()
    lost.append(mode.tool("c", "job_create", **JOB)["job_id"])  # preceded by the check after a reconnect
    assert mode.shampoo.rollbacks == []
    settle(mode)
    pair.fall_over()
    with caplog.at_level(logging.WARNING, "shampoo_queue"):
        mode.tool("c", "job_create", **JOB)
        mode.tool("c", "job_create", **JOB)
    (found,) = mode.shampoo.rollbacks
    assert (found.profile, found.seen, found.found, found.lost) == (pair.queue.profile, kept + 5, kept, 5)
    assert found.epoch_before
    assert found.epoch_after not in ("", found.epoch_before)
    said = [record.getMessage() for record in caplog.records if "rollback detected" in record.getMessage()]
    assert len(said) == 1
    assert f"seen={kept + 5} found={kept} lost=5" in said[0]
    for job_id in lost:
        with pytest.raises(JobNotFound):
            mode.tool("c", "job_release", job_id=job_id)


def test_each_write_that_is_waited_for_brings_the_newest_number(pair: Pair, connect: Connect) -> None:
    """So that with a durability asked for, not one event can be lost unnoticed."""
    mode: Any = connect(pair.queue, pair.proxy.url, durability="replicated:1", durability_seconds=0.2, retry_seconds=20)
    with suppress(NotDurable):
        mode.tool("c", "job_create", **JOB)
    pair.seal()
    kept = len(pair.queue.events())
    with pytest.raises(NotDurable):
        mode.tool("c", "job_create", **JOB)
    pair.fall_over()
    with pytest.raises(NotDurable):  # the new primary has no replica
        mode.tool("c", "job_create", **JOB)
    (found,) = mode.shampoo.rollbacks
    assert (found.seen, found.found, found.lost) == (kept + 1, kept, 1)


# On disk --------------------------------------------------------------------------------------------------------


def test_a_server_killed_while_a_write_is_waited_for_makes_it_once_and_then_it_is_safe(
    start: Start, opened: Open
) -> None:
    """Field report 23: kill -9 inside the fsync window; the call goes on under its request id."""
    server = start(*AOF, "always")
    queue = opened(server.url)
    queue.principal("c", "p", conductor=True)
    shampoo = queue.connect(durability="fsynced", retry_seconds=20)
    client = shampoo.client("c")
    with ThreadPoolExecutor(8) as pool:
        answers = [pool.submit(client.job_create, **JOB) for _ in range(240)]
        for wait_for in (20, 120):
            answers[wait_for].result(60)
            server.kill()
            server.revive()
        created = [answer.result(60) for answer in answers]
    server.kill()
    server.revive()
    assert {answer.meta.durability for answer in created} == {"fsynced"}
    assert len({answer.job_id for answer in created}) == queue.events().count("job.created") == 240
    assert shampoo.rollbacks == []
    shampoo.close()
