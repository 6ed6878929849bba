"""The claim that lies at the server behind its caller's sleep: made with the sign, once, and never without one."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from hiredis import pack_command

from shampoo_queue import AsyncShampoo, Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.waiting import claiming_waiter, new_waiter
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.transport import scripts
from tests.client.flavours import REAL, REDIS7, THREE, ClientMode
from tests.contract.idle import Idle
from tests.support.proxy import Kind, Proxy, read_frame
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until
from tests.system.faults.conftest import address

LEASE = "60000"


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def conductor(queue: Queue) -> Client:
    queue.principal("w", "p")
    return queue.principal("c", "p", conductor=True)


def asleep(queue: Queue) -> list[dict[str, str]]:
    """What the server tells of the connections that sleep in the profile's name."""
    lines = queue.command("CLIENT", "LIST").decode().splitlines()
    facts = [dict(fact.split("=", 1) for fact in line.split(" ")) for line in lines]
    return [one for one in facts if "b" in one["flags"]]


def until_asleep(queue: Queue, count: int = 1) -> list[dict[str, str]]:
    wait_until(lambda: len(asleep(queue)) >= count, f"{count} sleep")
    return asleep(queue)


def calls(queue: Queue) -> dict[str, int]:
    """How often the server has run each command since its statistics were reset."""
    lines = queue.command("INFO", "commandstats").decode().splitlines()
    found = (line.removeprefix("cmdstat_").split(":calls=") for line in lines if line.startswith("cmdstat_"))
    return {name: int(rest.split(",")[0]) for name, rest in found}


@REAL
@pytest.mark.parametrize("kinds", [None, "k", ["l", "k"]], ids=str)
def test_the_claim_lies_at_the_server_and_is_all_that_runs_after_the_sign(
    queue: Queue, conductor: Client, mode: ClientMode, threads: ThreadPoolExecutor, kinds: Any
) -> None:
    queue.create(conductor, project="p")  # so that the server knows the scripts
    conductor.complete(conductor.job_claim())
    client = mode.open(queue).client("w")
    found = threads.submit(client.claim_wait, kinds, timeout=20)
    until_asleep(queue)
    queue.command("CONFIG", "RESETSTAT")
    (job_id,) = queue.create(conductor, project="p")
    # The creation is not answered before the claim that its sign has set off is made.
    assert queue.command("HGET", queue.key("job", job_id), "state") == b"claimed"
    claim = found.result(20)
    ran = calls(queue)
    assert (claim.job_id, claim.kind, claim.attempts, claim.replayed) == (job_id, "k", 1, False)
    assert (ran["evalsha"], ran.get("blpop", 1)) == (2, 1)  # the creation, and this claim


@THREE
def test_who_waits_for_several_kinds_claims_the_one_it_was_woken_for(
    queue: Queue, conductor: Client, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    client = mode.open(queue).client("w")
    for kind in ("l", "k"):
        found = threads.submit(client.claim_wait, ["k", "l", "m"], lease_seconds=40, timeout=20)
        wait_until(lambda: queue.command("EXISTS", queue.key("waiting", "m")), "it waits")
        (job_id,) = queue.create(conductor, kind=kind, project="p")
        claim = found.result(20)
        assert (claim.job_id, claim.kind, claim.meta.lease_seconds) == (job_id, kind, 40)
        assert client.complete(claim).state == "completed"


@THREE
def test_more_kinds_than_can_be_waited_for_are_claimed_by_asking(
    queue: Queue, conductor: Client, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    client = mode.open(queue).client("w")
    found = threads.submit(client.claim_wait, [f"k{n}" for n in range(17)], timeout=20)
    wait_until(lambda: queue.command("EXISTS", queue.key("waiting", "")), "it waits")
    queue.create(conductor, kind="of another", project="p")
    (job_id,) = queue.create(conductor, kind="k16", project="p")
    assert found.result(20).job_id == job_id


@REAL
def test_a_script_that_the_server_has_forgotten_meanwhile_is_loaded_and_the_sign_still_counts(
    queue: Queue, conductor: Client, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    client = mode.open(queue).client("w")
    found = threads.submit(client.claim_wait, "k", timeout=20)
    until_asleep(queue)
    queue.command("SCRIPT", "FLUSH")
    (job_id,) = queue.create(conductor, project="p")
    claim = found.result(20)
    assert (claim.job_id, claim.attempts) == (job_id, 1)
    assert queue.events(job_id) == ["job.created", "job.claimed"]


@REAL
@pytest.mark.parametrize("kind", [Kind.LOSE_REPLY, Kind.CUT_REPLY, Kind.LOSE_REQUEST])
def test_a_claim_whose_answer_is_lost_is_asked_for_again_and_made_once(
    queue: Queue, conductor: Client, mode: ClientMode, threads: ThreadPoolExecutor, kind: Kind
) -> None:
    with Proxy(address(queue)) as proxy:
        opened = mode.connect(proxy.url, profile=queue.profile)
        found = threads.submit(opened.client("w").claim_wait, "k", timeout=20)
        until_asleep(queue)
        fault = proxy.plan(kind)  # the proxy sends on what lies behind the sleep once that is over
        (job_id,) = queue.create(conductor, project="p")
        claim = found.result(20)
        fault.await_met()
        assert (claim.job_id, claim.attempts) == (job_id, 1)
        assert claim.replayed is (kind is not Kind.LOSE_REQUEST)
        opened.close()
        mode.opened.remove(opened)
    assert queue.events(job_id) == ["job.created", "job.claimed"]


# A line that has died ------------------------------------------------------------------------------------------------


class DeadLine:
    """A waiter that registers, sends its sleep and its claim, and never reads or sends again."""

    def __init__(self, queue: Queue, seconds: str = "0", *kinds: str) -> None:
        self.waiter = claiming_waiter(new_waiter(), kinds)
        assert Idle(queue).waits("w", self.waiter, *kinds)
        script = scripts.script("job_claim", queue.lua_folder)
        queue.command("SCRIPT", "LOAD", script.text)
        beside = ("w", "h", f"~{new_waiter()}.0.1", f"{new_waiter()}.0", "digest", "")
        claim: Any = ("EVALSHA", script.sha, 1, queue.key("profile"), *beside, "", LEASE, self.waiter)
        sleep: Any = ("BLPOP", queue.key("wake", self.waiter), seconds)
        where = address(queue)
        family = socket.AF_UNIX if isinstance(where, str) else socket.AF_INET
        self._line = socket.socket(family, socket.SOCK_STREAM)
        self._line.connect(where)
        self._line.sendall(pack_command(sleep) + pack_command(claim))

    def replies(self) -> list[Any]:
        """Read, after all, what the server has answered."""
        with self._line.makefile("rb") as replies:
            return [read_frame(replies) for _ in range(2)]

    def __enter__(self) -> DeadLine:
        return self

    def __exit__(self, *_: object) -> None:
        self._line.close()


@REAL
def test_a_line_that_has_died_takes_one_job_at_most_which_comes_back_by_its_lease(
    queue: Queue, clock: Clock, conductor: Client
) -> None:
    with DeadLine(queue):
        until_asleep(queue)
        jobs = queue.create(conductor, 3, project="p")
        assert [queue.events(job_id).count("job.claimed") for job_id in jobs] == [1, 0, 0]
        assert not asleep(queue)
        assert [conductor.job_claim().job_id for _ in range(2)] == jobs[1:]
        assert not conductor.job_claim()
        clock.advance(60)
        claim = conductor.job_claim()
        assert (claim.job_id, claim.attempts) == (jobs[0], 2)


@REAL
@pytest.mark.parametrize("ends", ["time", "leave"])
def test_a_sleep_that_ends_without_a_sign_of_work_takes_nothing(
    queue: Queue, clock: Clock, conductor: Client, ends: str
) -> None:
    """Not even with work there, which somebody else was woken for."""
    with DeadLine(queue, "0.3" if ends == "time" else "0", "of another kind") as line:
        (job_id,) = queue.create(conductor, project="p")
        if ends == "leave":
            until_asleep(queue)
            queue.shampoo.client("w").stop_waiting(line.waiter)
        slept, claim = line.replies()
        assert (slept == b"*-1\r\n") is (ends == "time")
        assert claim == b"*9\r\n" + 9 * b"$0\r\n\r\n"
    assert queue.events(job_id) == ["job.created"]


# Cancelled -----------------------------------------------------------------------------------------------------------


@REDIS7
@pytest.mark.parametrize("cuts", [150, pytest.param(1_500, marks=pytest.mark.slow)])
def test_a_wait_cancelled_at_any_moment_around_its_sign_neither_loses_nor_doubles_a_job(
    queue: Queue, conductor: Client, cuts: int
) -> None:
    chance = random.Random(cuts)
    won: list[str] = []

    async def story() -> list[str]:
        async with (
            AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo,
            AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as other,
        ):
            client, creator = shampoo.client("w"), other.client("c")
            jobs = []
            for n in range(cuts):
                wait = asyncio.ensure_future(client.claim_wait(f"k{n}", lease_seconds=1, timeout=20))
                while not await shampoo.execute(_registered(queue, f"k{n}")):
                    await asyncio.sleep(0)
                creating = asyncio.ensure_future(creator.job_create(kind=f"k{n}", project="p"))
                if n % 2:
                    for _ in range(chance.randrange(30)):
                        await asyncio.sleep(0)
                else:
                    await asyncio.sleep(chance.uniform(0, 0.003))
                wait.cancel()
                jobs.append((await creating).job_id)
                (found,) = await asyncio.gather(wait, return_exceptions=True)
                if isinstance(found, JobClaimResult):
                    won.append(found.job_id)
                    await client.complete(found)
            for n, job_id in enumerate(jobs):
                if job_id not in won:  # as it stands, or as soon as the lease of who had gone is over
                    claim = await client.claim_wait(f"k{n}", timeout=20)
                    assert (claim.job_id, claim.attempts in (1, 2)) == (job_id, True)
                    await client.complete(claim)
            return jobs

    jobs = asyncio.run(story())
    assert 0 < len(won) < cuts
    for job_id in jobs:
        assert queue.events(job_id).count("job.completed") == 1


def _registered(queue: Queue, kind: str) -> Operation[int]:
    return int((yield Command(("ZCARD", queue.key("waiting", kind)))))
