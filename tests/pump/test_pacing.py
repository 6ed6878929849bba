"""A burst waits for the pump's threads and CPU, which costs it no attempt."""

import asyncio
import resource
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue.pump import Pump, Sender
from shampoo_queue.pump.deliver import DeliveryResult
from shampoo_queue.pump.dns import Address, SystemResolver
from shampoo_queue.pump.pacing import Barrier, NoTurn, Pacer
from tests.pump.helpers import (
    LOOPBACK,
    LoopClock,
    Producer,
    arun_pump,
    enqueue,
    in_event_loop,
    resolve_to_loopback,
    run_pump,
    send_with,
    settle,
    until,
)
from tests.pump.sink import Sink, closed_port, hang, status
from tests.support.queue import Queue
from tests.support.servers import wait_until

CONNECTS = "shampoo_queue.pump.pacing.CONNECTS_PER_ITERATION"


class Dns:
    """Resolves every name to loopback. A name that starts with ``slow`` waits for `proceed`."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.proceed = threading.Event()
        self._getaddrinfo = socket.getaddrinfo

    def __call__(self, host: str, *args: Any, **options: Any) -> Any:
        if host.endswith(".example"):
            self.asked.append(host)
        if host.startswith("slow"):
            self.proceed.wait(60)
        return self._getaddrinfo("127.0.0.1", *args, **options)


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[Dns]:
    """The system's resolver, for a pump that looks up one name at a time."""
    dns = Dns()
    monkeypatch.setattr(socket, "getaddrinfo", dns)
    monkeypatch.setattr("shampoo_queue.pump.dns.MAX_PENDING_LOOKUPS", 1)
    yield dns
    dns.proceed.set()


async def start(sender: Sender, sink: Sink, *names: str) -> list[asyncio.Task[DeliveryResult]]:
    tasks = [asyncio.create_task(send_with(sender, f"http://{name}.example:{sink.port}/")) for name in names]
    await settle()
    return tasks


# Lookups


@in_event_loop
async def test_wait_for_a_lookup_is_not_taken_from_the_request(
    dns: Dns, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = LoopClock(monkeypatch)
    async with Sender(allowed=LOOPBACK, timeout_seconds=20) as sender:
        slow, waiting = await start(sender, sink, "slow", "healthy")
        await clock.advance(11)
        assert (await slow).text == "timeout: no connection within 10 s"
        await clock.advance(18)
        assert "healthy.example" not in dns.asked  # the thread is still taken
        dns.proceed.set()
        result = await waiting
    assert (result.text, result.duration_ms) == ("http:200", 0)


@pytest.mark.costly
@pytest.mark.parametrize(
    "has_proxy, open_files, threads",
    [(False, 65_536, 1_024), (False, resource.RLIM_INFINITY, 1_024), (False, 1_024, 256), (True, 65_536, 256)],
)
@in_event_loop
async def test_threads_for_lookups_are_bounded(
    sink: Sink, monkeypatch: pytest.MonkeyPatch, has_proxy: bool, open_files: int, threads: int
) -> None:
    LoopClock(monkeypatch)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (open_files, resource.RLIM_INFINITY))
    async with Sender(proxy=sink.uri() if has_proxy else None) as sender:
        with patch.object(threading.Thread, "start") as start_thread:
            tasks = await start(sender, sink, *(f"host-{number}" for number in range(1_100)))
        assert start_thread.call_count == threads
        assert not any(task.done() for task in tasks)


@pytest.mark.parametrize("reason", ["no turn for its DNS lookup within 30 s", "the system refused a thread"])
@in_event_loop
async def test_delivery_without_a_turn_keeps_its_attempt_and_its_place(
    queue: Queue,
    producer: Producer,
    sink: Sink,
    dns: Dns,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    reason: str,
) -> None:
    server_clock = queue.stop_clock()
    clock = LoopClock(monkeypatch)
    sender = Sender(allowed=LOOPBACK)
    async with arun_pump(queue, sender=sender) as pump:
        with ExitStack() as stack:
            send = stack.enter_context(patch.object(sender, "send", wraps=sender.send))
            if "thread" in reason:
                stack.enter_context(patch.object(threading.Thread, "start", side_effect=RuntimeError))
            enqueue(producer, f"http://slow.example:{sink.port}/", group="slow", max_attempts=1)
            jobs = enqueue(producer, f"http://healthy.example:{sink.port}/", 2, group="ordered", max_attempts=1)
            await until(lambda: send.call_count == 2)
            await clock.advance(30)
            await until(lambda: producer.client.job(jobs[0]).state != "claimed")
        explanation = queue.shampoo.ops.explain(jobs[0])
        assert (explanation.reason, explanation.attempts) == ("group_delayed", 0)
        assert reason in explanation.message
        assert caplog.text.count(reason) == 1
    dns.proceed.set()
    server_clock.advance(5)
    await pump.arun(queue.shampoo, "w", burst=True)
    assert [request.job_id for request in sink.requests if request.job_id in jobs] == jobs


@in_event_loop
async def test_no_turn_is_leaked(dns: Dns, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.pump.dns.MAX_PENDING_LOOKUPS", 2)
    resolve = SystemResolver()
    with patch.object(threading.Thread, "start", side_effect=RuntimeError), pytest.raises(NoTurn):
        await resolve("a.example", 80)
    tasks = [asyncio.create_task(resolve(f"slow-{name}.example", 80)) for name in "abcdddd"]
    await settle()
    tasks[0].cancel()  # during its lookup
    tasks[2].cancel()  # while it waits
    dns.proceed.set()
    assert all(await asyncio.gather(tasks[1], *tasks[3:]))
    assert "slow-c.example" not in dns.asked

    dns.proceed.clear()
    slow = asyncio.create_task(resolve("slow.example", 80))
    await settle()
    assert await resolve("a.example", 80)  # needs the second turn
    assert not slow.done()


@pytest.mark.parametrize("seconds, text", [(1, "blocked: "), (3, "http:200")])
@in_event_loop
async def test_check_for_a_proxy_waits_within_its_own_limit(
    dns: Dns, sink: Sink, monkeypatch: pytest.MonkeyPatch, seconds: int, text: str
) -> None:
    clock = LoopClock(monkeypatch)
    async with Sender(proxy=sink.uri()) as sender:
        tasks = await start(sender, sink, "slow", "private")
        await clock.advance(seconds)
        dns.proceed.set()
        _, private = await asyncio.gather(*tasks)
    assert private.text.startswith(text)


@in_event_loop
async def test_each_connection_looks_up_the_proxy_by_itself(
    dns: Dns, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.pump.dns.MAX_PENDING_LOOKUPS", 40)  # more than asyncio's pool has threads
    LoopClock(monkeypatch)
    proxy = f"http://slow.example:{sink.port}"
    async with Sender(allowed=LOOPBACK, resolve=resolve_to_loopback, proxy=proxy) as sender:
        tasks = await start(sender, sink, *["shop"] * 45)
        wait_until(lambda: len(dns.asked) == 40, "every turn is taken")
        dns.proceed.set()
        assert {result.status for result in await asyncio.gather(*tasks)} == {200}


# CPU


@pytest.mark.costly
@in_event_loop
async def test_burst_with_little_cpu_loses_no_attempt(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    enqueue(producer, sink.on("/", status(200, ["Connection: close"])), 100, group="all", group_limit=100)
    LoopClock(monkeypatch, cpu_seconds=0.2)
    stats = await Pump(sender=Sender(allowed=LOOPBACK), per_host=100).arun(queue.shampoo, "w", burst=True)
    assert (stats.completed, stats.released) == (100, 0)


@pytest.mark.parametrize("has_proxy", [False, True])
@in_event_loop
async def test_lookups_that_end_together_cause_no_timeout(monkeypatch: pytest.MonkeyPatch, has_proxy: bool) -> None:
    barrier = asyncio.Barrier(200)

    async def resolve(host: str, port: int) -> list[Address]:
        await barrier.wait()
        return await resolve_to_loopback(host, port)

    clock = LoopClock(monkeypatch, cpu_seconds=0.2)
    # A refusal arrives at once, whereas a receiver's thread would race against this clock.
    with closed_port() as uri:
        async with Sender(allowed=LOOPBACK, resolve=resolve, proxy=uri if has_proxy else None) as sender:
            named = uri.replace("127.0.0.1", "shop.example")
            results = await asyncio.gather(*(send_with(sender, named) for _ in range(barrier.parties)))
    assert clock.now > 30
    assert {result.text.partition(": ")[2] for result in results} == {"connection failed"}
    assert max(result.duration_ms for result in results) < 10_000


@pytest.mark.costly
def test_delivery_with_an_open_connection_passes_those_without(queue: Queue, producer: Producer) -> None:
    sender = Sender(allowed=LOOPBACK, resolve=resolve_to_loopback)
    with (
        Sink(keep_alive=True) as sink,
        patch.object(sender, "send", wraps=sender.send) as send,
        run_pump(queue, sender=sender),
    ):
        producer.wait(producer.create(f"http://known.example:{sink.port}/"))
        hosts = [*(f"new-{number}.example" for number in range(40)), "known.example"]
        job: dict[str, Any] = {"kind": "delivery", "project": "p"}
        producer.client.create_many(
            [job | {"group": host, "payload": {"uri": f"http://{host}:{sink.port}/"}} for host in hosts]
        )
        sink.wait_for(42)
    assert send.call_args.args[0].origin.host != "known.example"  # it was queued last, but not sent last


@contextmanager
def run_pump_without_turns(queue: Queue) -> Iterator[tuple[Pump, Pacer]]:
    """Run a pump in which a delivery to a name waits to connect for ever.

    A delivery waits to start, also for ever, only while the test sets `CONNECTS` to 0.
    """
    sender = Sender(allowed=LOOPBACK, resolve=resolve_to_loopback, timeout_seconds=200)
    with ExitStack() as stack:
        with patch(CONNECTS, 0):
            pump = stack.enter_context(run_pump(queue, sender=sender))
            wait_until(lambda: pump.worker.stats().state == "working", "the pump has started")
        yield pump, sender.pacer


@pytest.mark.parametrize("waiting, connections", [(0, 2), (1, 1)])
def test_one_more_connection_stays_idle_for_each_waiting_delivery(
    queue: Queue, producer: Producer, monkeypatch: pytest.MonkeyPatch, waiting: int, connections: int
) -> None:
    monkeypatch.setattr("shampoo_queue.pump.pool_limits.MAX_IDLE_CONNECTIONS", 0)
    with Sink(keep_alive=True) as sink, run_pump_without_turns(queue) as (_, pacer):
        with patch(CONNECTS, 0):
            enqueue(producer, f"http://new.example:{sink.port}/", waiting)
            wait_until(lambda: pacer.waiting == waiting, "the delivery waits to start")
        for _delivery in range(2):
            assert producer.wait(producer.create(sink.uri())).state == "completed"
        assert sink.connections == connections


@pytest.mark.costly
@pytest.mark.parametrize("scheme", ["https", "http"], ids=["in TLS", "before the reply"])
def test_hanging_receivers_take_slots_but_no_turns(queue: Queue, producer: Producer, sink: Sink, scheme: str) -> None:
    sink.on("/hang", hang)  # it speaks plain HTTP, so it never replies to a ClientHello
    enqueue(producer, f"{scheme}://hung.example:{sink.port}/hang", 50, group="hung", group_limit=50)
    sender = Sender(allowed=LOOPBACK, resolve=resolve_to_loopback, timeout_seconds=200)
    with (
        patch("shampoo_queue.pump.deliver.CONNECT_SECONDS", 200),
        run_pump(queue, sender=sender, per_host=50, concurrency=51),
    ):
        wait_until(lambda: sink.open_connections == 50, "all have connected")
        assert producer.wait(producer.create(sink.uri())).state == "completed"


# Shutdown


@pytest.mark.costly
def test_stop_returns_waiting_deliveries_without_using_an_attempt(
    queue: Queue, producer: Producer, sink: Sink, dns: Dns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.pump.deliver.CONNECT_SECONDS", 200)
    jobs = enqueue(producer, f"http://slow.example:{sink.port}/", group="slow")
    jobs += enqueue(producer, f"http://healthy.example:{sink.port}/", 3, group="healthy", group_limit=3)
    with run_pump(queue) as pump:
        wait_until(lambda: len(pump.worker.stats().running) == 4, "all are claimed")
        pump.worker.stop()
        wait_until(lambda: producer.client.job(jobs[-1]).state == "queued", "the last has returned")
        assert producer.client.job(jobs[0]).state == "claimed"  # so the grace period is not over
    assert {(job.state, job.attempts) for job in map(producer.client.job, jobs)} == {("queued", 0)}
    assert not sink.requests


@pytest.mark.costly
@pytest.mark.parametrize("connects", [0, 8], ids=["start", "connect"])
def test_stop_returns_deliveries_that_wait_for_the_pacer(
    queue: Queue, producer: Producer, sink: Sink, connects: int
) -> None:
    with run_pump_without_turns(queue) as (pump, _), patch(CONNECTS, connects):
        jobs = enqueue(producer, f"http://shop.example:{sink.port}/", 2, group="g", group_limit=2, max_attempts=1)
        wait_until(lambda: len(pump.worker.stats().running) == 2, "both are claimed")
        pump.worker.stop()
        wait_until(lambda: pump.worker.stats().state == "stopped", "the pump has stopped", 60)
    assert {(job.state, job.attempts) for job in map(producer.client.job, jobs)} == {("queued", 0)}


@pytest.mark.parametrize(("arrivals", "batches"), [(1, [1]), (3, [3]), (8, [4, 4])])
def test_completions_wait_for_each_other_only_while_more_arrive(arrivals: int, batches: list[int]) -> None:
    async def count_by_iteration() -> list[int]:
        barrier = Barrier(4)
        waiters: list[Any] = []
        opened = [0]
        for iteration in range(arrivals + 3):
            if iteration < arrivals:
                waiters.append(barrier.wait())
            await asyncio.sleep(0)
            opened.append(sum(waiter.done() for waiter in waiters))
        return [after - before for before, after in pairwise(opened) if after > before]

    assert asyncio.run(count_by_iteration()) == batches


@in_event_loop
async def test_cancelled_completion_holds_up_no_other() -> None:
    barrier = Barrier(4)
    cancelled, other = asyncio.ensure_future(barrier.wait()), asyncio.ensure_future(barrier.wait())
    cancelled.cancel()
    await settle()
    assert other.done()
