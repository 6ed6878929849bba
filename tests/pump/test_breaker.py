"""Per-host concurrency limits, circuit breaking and eviction."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from typing import Any

import pytest

from shampoo_queue.pump.breaker import MAX_TRACKED_HOSTS, Evicted, HostPolicy, HostScheduler
from shampoo_queue.pump.payload import Origin

HOST, OTHER = Origin("http", "a.example", 80), Origin("http", "a.example", 81)
POLICY = HostPolicy(
    per_host=2,
    failure_threshold=3,
    first_pause_seconds=0.2,
    max_pause_seconds=0.4,
    unresponsive_seconds=30.0,
    max_waiting=4,
    max_wait_seconds=30.0,
    sweep_seconds=0.02,
)


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop that advances its clock instead of sleeping."""

    def __init__(self) -> None:
        self.now = 1_000.0
        super().__init__(_SkippingSelector(self))

    def time(self) -> float:
        return self.now


class _SkippingSelector(selectors.DefaultSelector):
    def __init__(self, loop: VirtualTimeLoop) -> None:
        super().__init__()
        self._loop = loop

    def select(self, timeout: float | None = None) -> list[Any]:
        events = super().select(0)
        if not events:
            self._loop.now += timeout or 0.0
        return events


def virtual_time(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    """Run an async test on a `VirtualTimeLoop`."""

    @wraps(test)
    def run() -> None:
        async def bounded() -> None:
            async with asyncio.timeout(10):
                await test()

        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(bounded())

    return run


class Delivery:
    """A delivery that holds its slot until the test ends it."""

    def __init__(self, hosts: HostScheduler, origin: Origin = HOST, attempts_left: int = 4) -> None:
        self.started = asyncio.Event()
        self.response: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
        self.task = asyncio.create_task(self._run(hosts, origin, attempts_left))
        # Avoids "exception was never retrieved" for evictions that a test ignores.
        self.task.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def _run(self, hosts: HostScheduler, origin: Origin, attempts_left: int) -> None:
        async with hosts.acquire(origin, attempts_left) as permit:
            self.started.set()
            permit.responded = await self.response

    async def end(self, responded: bool | None) -> None:
        await self.started.wait()
        self.response.set_result(responded)
        await self.task

    async def evicted(self) -> Evicted:
        with pytest.raises(Evicted) as raised:
            await self.task
        return raised.value


async def settle() -> None:
    """Run all ready callbacks without advancing the clock."""
    for _ in range(10):
        await asyncio.sleep(0)


async def open_circuit(hosts: HostScheduler, origin: Origin = HOST) -> None:
    for _ in range(POLICY.failure_threshold):
        await Delivery(hosts, origin).end(False)


@virtual_time
async def test_per_host_limit_admits_one_waiter_per_freed_slot() -> None:
    hosts = HostScheduler(POLICY)
    first, second, third, fourth = (Delivery(hosts) for _ in range(4))
    await settle()
    assert [delivery.started.is_set() for delivery in (first, second, third, fourth)] == [True, True, False, False]
    assert hosts.waiting == 2
    await second.end(True)
    await third.started.wait()
    assert not fourth.started.is_set()
    for delivery in (first, third, fourth):
        await delivery.end(True)
    assert hosts.waiting == 0


@virtual_time
async def test_limits_are_per_origin() -> None:
    hosts = HostScheduler(POLICY)
    full = [Delivery(hosts) for _ in range(4)]
    for origin in (OTHER, replace(HOST, scheme="https"), replace(HOST, host="b.example")):
        await Delivery(hosts, origin).end(True)
    assert [delivery.started.is_set() for delivery in full] == [True, True, False, False]
    for delivery in full:
        await delivery.end(True)


@virtual_time
async def test_consecutive_failures_open_the_circuit_until_a_probe_succeeds() -> None:
    hosts = HostScheduler(POLICY)
    await open_circuit(hosts)
    waiting = [Delivery(hosts) for _ in range(3)]
    await settle()
    assert not any(delivery.started.is_set() for delivery in waiting)
    await waiting[0].started.wait()
    await settle()
    assert [delivery.started.is_set() for delivery in waiting] == [True, False, False]
    await waiting[0].end(True)
    await settle()
    assert all(delivery.started.is_set() for delivery in waiting)
    for delivery in waiting[1:]:
        await delivery.end(True)


@virtual_time
async def test_response_resets_the_failure_count() -> None:
    hosts = HostScheduler(POLICY)
    for responded in (False, False, True, False, False, None, True):
        await Delivery(hosts).end(responded)
    last = Delivery(hosts)
    await settle()
    assert last.started.is_set()
    await last.end(True)


@virtual_time
async def test_failed_probes_double_the_pause_up_to_the_maximum() -> None:
    hosts, loop = HostScheduler(POLICY), asyncio.get_running_loop()
    await open_circuit(hosts)
    pauses = []
    for _ in range(3):
        started = loop.time()
        probe = Delivery(hosts)
        await probe.started.wait()
        pauses.append(loop.time() - started)
        await probe.end(False)
    assert 0.199 <= pauses[0] <= 0.251  # with the jitter
    assert all(0.399 <= pause <= 0.501 for pause in pauses[1:])


@virtual_time
async def test_failures_already_in_flight_do_not_extend_the_pause() -> None:
    hosts, loop = HostScheduler(replace(POLICY, per_host=10)), asyncio.get_running_loop()
    in_flight = [Delivery(hosts) for _ in range(10)]
    started = loop.time()
    for delivery in in_flight:
        await delivery.end(False)
    probe = Delivery(hosts)
    await probe.started.wait()
    assert loop.time() - started <= 0.251
    await probe.end(True)


@virtual_time
async def test_inconclusive_or_cancelled_probe_admits_the_next() -> None:
    hosts = HostScheduler(POLICY)
    await open_circuit(hosts)
    first, second, third = (Delivery(hosts) for _ in range(3))
    await first.end(None)
    await second.started.wait()
    second.task.cancel()
    await third.end(True)
    assert second.task.cancelled()


@virtual_time
async def test_cancelled_waiter_leaves_the_queue() -> None:
    hosts = HostScheduler(POLICY)
    running = [Delivery(hosts) for _ in range(2)]
    await settle()
    cancelled, last = Delivery(hosts), Delivery(hosts)
    await settle()
    cancelled.task.cancel()
    await settle()
    assert hosts.waiting == 1
    await running[0].end(True)
    await last.started.wait()
    await running[1].end(True)
    await last.end(True)


@virtual_time
async def test_waiter_cancelled_just_after_admission_frees_its_slot() -> None:
    hosts = HostScheduler(replace(POLICY, per_host=1))
    running, admitted, last = (Delivery(hosts) for _ in range(3))
    await settle()
    running.response.set_result(True)
    await asyncio.sleep(0)  # the first finishes and admits the second, which has not resumed yet
    admitted.task.cancel()
    await last.end(True)
    assert admitted.task.cancelled() and not admitted.started.is_set()
    await Delivery(hosts).end(True)


@virtual_time
async def test_waiter_cancelled_just_before_admission_takes_no_slot() -> None:
    hosts = HostScheduler(POLICY)
    running = [Delivery(hosts) for _ in range(POLICY.per_host)]
    waiting = [Delivery(hosts) for _ in range(4)]
    await settle()
    for delivery in (*running, *waiting[:3]):
        delivery.task.cancel()  # the running tasks free their slots before the waiters remove themselves
    await asyncio.wait([delivery.task for delivery in running + waiting[:3]])
    await waiting[3].end(True)
    fresh = [Delivery(hosts) for _ in range(POLICY.per_host)]
    for delivery in fresh:
        await delivery.end(True)
    assert hosts.waiting == 0


@virtual_time
async def test_eviction_prefers_dead_hosts_and_jobs_with_attempts_to_spare() -> None:
    hosts = HostScheduler(POLICY)
    await open_circuit(hosts)
    busy = [Delivery(hosts, OTHER) for _ in range(3)]
    tried, fresh, last = (Delivery(hosts, attempts_left=left) for left in (1, 4, 0))
    await settle()
    assert hosts.waiting == 4
    newest = Delivery(hosts, attempts_left=2)
    error = await fresh.evicted()
    assert str(error) == "not responding, and too many jobs are waiting"
    assert error.delay_seconds == POLICY.max_pause_seconds
    assert hosts.waiting == 4
    assert not any(delivery.task.done() for delivery in (*busy, tried, last, newest))


@virtual_time
async def test_last_attempt_is_sent_instead_of_evicted() -> None:
    hosts = HostScheduler(replace(POLICY, max_wait_seconds=0.05))
    await open_circuit(hosts)
    last, other = Delivery(hosts, attempts_left=0), Delivery(hosts, attempts_left=1)
    assert str(await other.evicted()) == "not responding"
    await last.end(False)
    hosts.stop()
    await Delivery(hosts, attempts_left=0).end(False)
    with pytest.raises(Evicted):
        await Delivery(hosts, attempts_left=1).task


@virtual_time
async def test_new_hosts_get_one_slot_once_half_are_in_use() -> None:
    hosts = HostScheduler(replace(POLICY, per_host=4, max_waiting=100), concurrency=8)
    hung = [Delivery(hosts, replace(HOST, host=f"{n}.example")) for n in range(4) for _ in range(4)]
    await settle()
    assert sum(delivery.started.is_set() for delivery in hung) == 7  # four of the first host, and one of each other
    healthy = [Delivery(hosts, OTHER) for _ in range(3)]
    for delivery in healthy:
        await delivery.end(True)
    assert all(delivery.task.done() for delivery in healthy)


@virtual_time
async def test_newest_jobs_are_evicted_beyond_the_count_or_byte_limit() -> None:
    hosts = HostScheduler(POLICY)
    jobs = [Delivery(hosts) for _ in range(8)]
    await settle()
    evictions = [await delivery.evicted() for delivery in jobs[6:]]
    assert {str(delivery) for delivery in evictions} == {"busy, and too many jobs are waiting"}
    assert all(0 < delivery.delay_seconds < 10 for delivery in evictions)
    small = HostScheduler(replace(POLICY, max_waiting_bytes=100))
    big = [asyncio.create_task(hold_slot(small, 60)) for _ in range(5)]
    await settle()
    assert [task.done() for task in big] == [False, False, False, True, True]


async def hold_slot(hosts: HostScheduler, size: int) -> None:
    with suppress(Evicted):
        async with hosts.acquire(HOST, 1, size):
            await asyncio.sleep(60)


@virtual_time
async def test_max_wait_does_not_apply_to_a_responsive_host() -> None:
    hosts = HostScheduler(replace(POLICY, unresponsive_seconds=0.2, max_wait_seconds=0.05, max_waiting=8))
    jobs = [Delivery(hosts) for _ in range(10)]
    for delivery in jobs:
        await asyncio.sleep(0.05)
        await delivery.end(True)


@virtual_time
async def test_hung_host_counts_as_dead_before_its_first_failure() -> None:
    hosts = HostScheduler(replace(POLICY, unresponsive_seconds=0.1, max_waiting=7))
    jobs = [Delivery(hosts) for _ in range(9)]
    await settle()
    assert hosts.waiting == 7
    await asyncio.sleep(0.15)
    late = Delivery(hosts, OTHER), Delivery(hosts, OTHER), Delivery(hosts, OTHER)
    assert str(await jobs[-1].evicted()) == "not responding, and too many jobs are waiting"
    await settle()
    assert hosts.waiting == 7
    assert not any(delivery.task.done() for delivery in late)


@virtual_time
async def test_job_is_evicted_after_max_wait() -> None:
    hosts = HostScheduler(replace(POLICY, max_wait_seconds=0.05))
    await open_circuit(hosts)
    error = await Delivery(hosts).evicted()
    assert str(error) == "not responding"
    assert error.delay_seconds == POLICY.max_pause_seconds
    assert hosts.waiting == 0


@virtual_time
async def test_failures_during_a_process_stall_do_not_open_the_circuit() -> None:
    hosts = HostScheduler(replace(POLICY, per_host=4, unresponsive_seconds=0.5, max_waiting=8))
    in_flight, waiting = [Delivery(hosts) for _ in range(4)], [Delivery(hosts) for _ in range(5)]
    await settle()
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualTimeLoop)
    loop.now += 0.7  # simulates a suspended process
    for delivery in in_flight:
        await delivery.end(False)
    await settle()
    assert all(delivery.started.is_set() for delivery in waiting[:4])
    assert not any(delivery.task.done() for delivery in waiting)


@virtual_time
async def test_stop_evicts_current_and_future_waiters() -> None:
    hosts = HostScheduler(POLICY)
    running = Delivery(hosts), Delivery(hosts)
    waiting = Delivery(hosts)
    await settle()
    hosts.stop()
    assert str(await waiting.evicted()) == str(await Delivery(hosts).evicted()) == "the pump is stopping"
    for delivery in running:
        await delivery.end(True)
    assert hosts.waiting == 0


@virtual_time
async def test_host_state_is_bounded() -> None:
    hosts, healthy = HostScheduler(POLICY), HostScheduler(POLICY)
    for n in range(MAX_TRACKED_HOSTS * 3):
        async with hosts.acquire(replace(HOST, host=f"{n}.example"), 1) as permit:
            permit.responded = n % 2 == 0
        async with healthy.acquire(replace(HOST, host=f"{n}.example"), 1) as permit:
            permit.responded = True
    assert 0 < len(hosts._hosts) <= MAX_TRACKED_HOSTS
    assert not healthy._hosts
