"""The client side of waiting for jobs. The contract tests cover which waiter the server notifies."""

import asyncio
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import AsyncClient, AsyncShampoo, Client
from shampoo_queue.contract import JobClaimResult, errors
from shampoo_queue.operations.jobs import waiting
from shampoo_queue.storage.protocol import BlockingPop, Operation, Sleep
from tests.client.helpers import JOB, TIMEOUT, count_commands, each_topology, flush_scripts, server_stat
from tests.operations.waiters import TTL_MS, Waiters
from tests.support.client_modes import ClientMode
from tests.support.queue import Clock, Engine, Queue
from tests.support.servers import Server, valkey, wait_until

MANY_KINDS = [f"k{n}" for n in range(1_000)]


def wait_until_registered(queue: Queue, count: int = 1) -> None:
    wait_until(lambda: queue.command("ZCARD", queue.key("sleepers")) >= count, "the waiters are registered")


def wait_until_blocked(queue: Queue) -> None:
    wait_until(lambda: server_stat(queue, "blocked_clients") > 0, "the waiter is blocked")


class FakeTime:
    """Provides a client that advances the fake clock instead of sleeping or blocking."""

    def __init__(self, client: Client, clock: Clock) -> None:
        self._clock = clock
        self._start_ms = clock.now
        self.scripts: Counter[str] = Counter()
        self.client = Client(client.caller, lambda operation: client.execute(self._intercept(operation)))

    def monotonic(self) -> float:
        return (self._clock.now - self._start_ms) / 1000

    def _intercept[T](self, operation: Operation[T]) -> Operation[T]:
        reply = None
        while True:
            try:
                step = operation.send(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            reply = yield from self._run(step)

    def _run(self, step: Any) -> Operation[Any]:
        if isinstance(step, Sleep | BlockingPop):
            self._clock.advance(max(step.seconds, 0.001))
            return None
        self.scripts[step.script] += 1
        assert self.scripts.total() < 1000, "busy loop"
        return (yield step)


@pytest.fixture
def fake_time(client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> FakeTime:
    fake = FakeTime(client, clock)
    monkeypatch.setattr(waiting, "time", fake)
    return fake


def test_available_job_is_claimed_without_registering(queue: Queue, client: Client, fake_time: FakeTime) -> None:
    for kind in ("k", ["l", "k"], None):
        (job_id,) = queue.create(client, project="p")
        assert fake_time.client.claim_wait(kind).job_id == job_id
    assert set(fake_time.scripts) == {"finish_and_claim"}


@pytest.mark.parametrize("timeout", [-1, 0, 0.3, 100])
def test_timeout_returns_an_empty_claim_and_unregisters(queue: Queue, fake_time: FakeTime, timeout: float) -> None:
    assert not fake_time.client.claim_wait("k", timeout=timeout)
    assert fake_time.monotonic() == pytest.approx(max(timeout, 0), abs=0.002)
    assert not Waiters(queue).expiries()


@pytest.mark.costly
def test_blocking_pop_times_out(queue: Queue, client: Client, mode: ClientMode) -> None:
    shampoo = mode.open(queue)
    for timeout in (0.0001, 0.05):  # Rounding down to 0 would make BLPOP block forever.
        assert shampoo.execute(waiting.wait_for_wakeup(client.caller, "waiter", timeout)) is False


def test_delayed_and_expired_jobs_are_claimed_on_time(client: Client, fake_time: FakeTime) -> None:
    client.job_create(kind="k", project="p", delay_seconds=20)
    for attempt, due in ((1, 20), (2, 23)):
        assert fake_time.client.claim_wait(lease_seconds=3).attempts == attempt
        assert fake_time.monotonic() == pytest.approx(due, abs=0.005)


def test_idle_waiter_costs_under_five_commands_per_second(queue: Queue, fake_time: FakeTime) -> None:
    with count_commands(queue) as commands:
        assert not fake_time.client.claim_wait(timeout=600)
    del commands["set"]  # Advances the fake clock.
    assert commands.total() < 5 * 600
    assert fake_time.scripts.total() < 600 / 6


def test_unrelated_jobs_cause_no_busy_loop(queue: Queue, client: Client, fake_time: FakeTime) -> None:
    queue.create(client, kind="other", project="p")
    assert not fake_time.client.claim_wait(MANY_KINDS, timeout=5)
    assert fake_time.scripts == {"finish_and_claim": 1, "waiter_leave": 1}


@each_topology
def test_waiter_gets_a_job_created_later(
    queue: Queue, client: Client, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    future = threads.submit(mode.open(queue).client("c").claim_wait, ["l", "k"], lease_seconds=400, timeout=TIMEOUT)
    wait_until_registered(queue)
    (job_id,) = queue.create(client, project="p")
    claim = future.result(TIMEOUT)
    assert (claim.job_id, claim.attempts, claim.meta.lease_seconds) == (job_id, 1, 400)
    assert client.complete(claim).state == "completed"
    assert not Waiters(queue).expiries()


def test_waiter_with_many_kinds_claims_only_its_kinds(
    queue: Queue, client: Client, threads: ThreadPoolExecutor
) -> None:
    future = threads.submit(client.claim_wait, MANY_KINDS, timeout=TIMEOUT)
    wait_until_registered(queue)
    client.create_many(JOB | {"kind": kind} for kind in ("other", "k16"))
    assert future.result(TIMEOUT).kind == "k16"


def test_poll_notification_is_invisible(
    queue: Queue, client: Client, clock: Clock, threads: ThreadPoolExecutor
) -> None:
    future = threads.submit(client.claim_wait, timeout=TIMEOUT)
    wait_until_blocked(queue)
    job_id = client.enqueue(kind="k", project="p", delay_seconds=0.01).job_id
    clock.advance(0.001)
    expiry = partial(queue.command, "HGET", queue.key("profile"), "idle_until")
    wait_until(lambda: int(expiry()) == clock.now + TTL_MS, "the waiter has polled again")
    assert not future.done()
    clock.advance(0.009)
    assert future.result(TIMEOUT).job_id == job_id


def test_wait_for_wakeup_does_not_claim(queue: Queue, client: Client) -> None:
    assert Waiters(queue).waits("c", "waiter")
    (job_id,) = queue.create(client, project="p")
    assert client.execute(waiting.wait_for_wakeup(client.caller, "waiter", TIMEOUT)) is True
    assert client.job(job_id).state == "queued"


def test_interrupt_wakes_a_waiter_in_another_thread(queue: Queue, client: Client, threads: ThreadPoolExecutor) -> None:
    waiters = Waiters(queue)
    assert waiters.waits("c", "waiter", "k")
    future = threads.submit(client.execute, waiting.wait_for_wakeup(client.caller, "waiter", TIMEOUT))
    wait_until_blocked(queue)
    client.execute(waiting.unregister_waiter(client.caller, "waiter", interrupt=True))
    assert future.result(TIMEOUT) is True
    assert not waiters.expiries() and not waiters.is_registered("waiter")


def test_principal_disabled_while_waiting_gets_an_error(
    queue: Queue, client: Client, threads: ThreadPoolExecutor
) -> None:
    future = threads.submit(queue.principal("w", "p").claim_wait, timeout=TIMEOUT)
    wait_until_registered(queue)
    queue.shampoo.registry.disable_principal("w")
    (waiter,) = Waiters(queue).expiries()
    Waiters(queue).leave("c", waiter)  # Saves waiting for its next poll.
    with pytest.raises(errors.Unauthenticated):
        future.result(TIMEOUT)


def test_burst_of_jobs_is_spread_over_the_waiters(queue: Queue, client: Client) -> None:
    async def run() -> list[JobClaimResult]:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            claims = asyncio.gather(*(shampoo.client("c").claim_wait(timeout=TIMEOUT) for _ in range(40)))
            await asyncio.to_thread(wait_until_registered, queue, count=40)
            client.create_many([JOB] * 40)
            assert not Waiters(queue).expiries()
            return await claims

    assert len({claim.job_id for claim in asyncio.run(run()) if claim}) == 40


def test_invalid_arguments_claim_nothing(queue: Queue, client: Client) -> None:
    queue.create(client, project="p")
    value: Any
    for value in ("", "x" * 65, ["k", None], ["k", ""], [], 5, [*MANY_KINDS, "one more"]):
        with pytest.raises(errors.InvalidArgument, match="kind"):
            client.claim_wait(value, timeout=0)
    for value in ("5", True, float("nan")):
        with pytest.raises(errors.InvalidArgument, match="timeout"):
            client.claim_wait(timeout=value)
    for value in (None, b"x", "\ud800"):
        with pytest.raises(errors.InvalidArgument, match="waiter"):
            client.execute(waiting.unregister_waiter(client.caller, value))
        with pytest.raises(errors.InvalidArgument, match="waiter"):
            client.execute(waiting.wait_for_wakeup(client.caller, value, 0))
    assert "job.claimed" not in queue.events()


def test_script_flush_while_waiting_loses_no_job(
    queue: Queue, client: Client, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    future = threads.submit(mode.open(queue).client("c").claim_wait, "k", timeout=TIMEOUT)
    wait_until_blocked(queue)
    flush_scripts(queue)
    (job_id,) = queue.create(client, project="p")
    assert future.result(TIMEOUT).job_id == job_id
    assert queue.events(job_id) == ["job.created", "job.claimed"]


@pytest.mark.integration
def test_waiter_survives_a_server_restart(tmp_path: Path, mode: ClientMode, threads: ThreadPoolExecutor) -> None:
    with Server(valkey(), tmp_path, "--appendonly", "yes", "--appendfsync", "always") as server:
        queue = Queue(Engine("restarted", server.url, lambda: None))
        with queue.shampoo:
            client = queue.principal("c", "p", conductor=True)
            future = threads.submit(mode.open(queue, retry_seconds=45).client("c").claim_wait, timeout=TIMEOUT)
            wait_until_blocked(queue)
            server.restart()
            (job_id,) = queue.create(client, project="p")
            assert future.result(TIMEOUT).job_id == job_id
            assert queue.problems() == []


async def run_loop_iterations(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.costly
@pytest.mark.usefixtures("client")
def test_wait_can_be_cancelled_at_any_step(queue: Queue) -> None:
    """A cancellation that was swallowed during a send would leave the wait running."""

    async def cancel_after(iterations: int) -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            client = shampoo.client("c")
            tasks = [asyncio.create_task(client.claim_wait()) for _ in range(3)]
            await run_loop_iterations(iterations)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=TIMEOUT)
            assert all(task.cancelled() for task in tasks)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.0005):
                    await client.claim_wait(timeout=TIMEOUT)
            assert (await client.lane_list()).count == 0

    for iterations in range(12):
        asyncio.run(cancel_after(iterations))


@pytest.mark.costly
@pytest.mark.parametrize("rounds", [30, pytest.param(200, marks=pytest.mark.slow)])
def test_cancelled_waits_neither_lose_nor_duplicate_jobs(
    queue: Queue, client: Client, clock: Clock, rounds: int
) -> None:
    rng = random.Random(rounds)

    async def cancel_around_a_notification(worker: AsyncClient, kind: str) -> None:
        tasks = [asyncio.create_task(worker.claim_wait(kind, lease_seconds=1)) for _ in range(3)]
        await asyncio.sleep(rng.uniform(0, 0.005))
        creation = asyncio.create_task(worker.job_create(kind=kind, project="p"))
        for task in tasks:
            await run_loop_iterations(rng.randrange(20))
            task.cancel()
        job_id = (await creation).job_id
        for task in tasks:
            with suppress(asyncio.CancelledError):
                result = await worker.complete(await task)
                assert (result.job_id, result.idempotent) == (job_id, False)

    async def run() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            for n in range(rounds):
                await cancel_around_a_notification(shampoo.client("c"), f"k{n}")

    asyncio.run(run())
    while claim := client.job_claim():
        assert claim.attempts == 1
        client.complete(claim)
    states = [fields["state"] for key, (_, fields) in queue.contents().items() if ":job:" in key]
    assert states == ["completed"] * rounds


def test_successive_waits_alternate_between_kinds(client: Client) -> None:
    client.create_many([{"kind": kind, "project": "p"} for kind in "aaabbb"])
    assert "".join(client.claim_wait(["a", "empty", "b"]).kind for _ in range(6)) in ("ababab", "bababa")


@pytest.mark.costly
def test_waiting_does_not_draw_from_the_global_generator(queue: Queue) -> None:
    client = queue.principal("w", "")
    state = random.getstate()
    assert not client.claim_wait(timeout=0.2)
    assert random.getstate() == state
