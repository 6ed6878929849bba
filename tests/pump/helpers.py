"""Send single deliveries, and run pumps against the profile under test."""

import asyncio
import functools
import ipaddress
import json
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

import pytest

from shampoo_queue.contract import JobInfo
from shampoo_queue.pump import Pump, Sender, Signer, parse_networks
from shampoo_queue.pump.deliver import DeliveryResult
from shampoo_queue.pump.dns import Address, Resolver
from shampoo_queue.pump.network import Network
from shampoo_queue.pump.payload import parse
from tests.pump.sink import Behavior, Request, status
from tests.support.queue import Queue

LOOPBACK = parse_networks(["127.0.0.0/8"])


def in_event_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Let pytest run an async test."""
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


class LoopClock:
    """Stops the running loop's clock, except that opening a connection takes ``cpu_seconds``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, cpu_seconds: float = 0.0) -> None:
        loop = asyncio.get_running_loop()
        self.now = 0.0
        sock_connect = loop.sock_connect

        async def connect(sock: socket.socket, address: Any) -> None:
            self.now += cpu_seconds
            await sock_connect(sock, address)

        monkeypatch.setattr(loop, "time", lambda: self.now)
        monkeypatch.setattr(loop, "sock_connect", connect)

    async def advance(self, seconds: float) -> None:
        self.now += seconds
        await settle()


async def settle() -> None:
    """Let every task run until it waits for something outside the loop."""
    for _ in range(50):
        await asyncio.sleep(0)


async def until(condition: Callable[[], object]) -> None:
    """Run the loop until a condition holds. This needs neither the loop's clock nor a new thread."""
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.002)
        await asyncio.sleep(0)
    await settle()


async def resolve_to_loopback(host: str, port: int) -> list[Address]:
    return [ipaddress.ip_address("127.0.0.1")]


def respond_when(event: threading.Event) -> Behavior:
    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await asyncio.to_thread(event.wait, 60)
        await status(200)(request, writer)

    return respond


def send(
    uri: str,
    *,
    timeout_seconds: float = 200,
    allowed: tuple[Network, ...] = LOOPBACK,
    resolve: Resolver | None = None,
    ca_file: str | None = None,
    proxy: str | None = None,
    **fields: Any,
) -> DeliveryResult:
    """Send one delivery with a new sender. The result's duration is zeroed, so that results can be compared."""
    sender = Sender(allowed=allowed, timeout_seconds=timeout_seconds, ca_file=ca_file, proxy=proxy, resolve=resolve)

    async def main() -> DeliveryResult:
        async with sender:
            return await send_with(sender, uri, **fields)

    return replace(asyncio.run(main()), duration_ms=0)


async def send_with(
    sender: Sender, uri: str, may_send: Callable[[], bool] = lambda: True, **fields: Any
) -> DeliveryResult:
    """Send one delivery without a queue. ``fields`` go into its payload."""
    return await sender.send(parse(json.dumps({"uri": uri, **fields})), [("Webhook-Id", "an-id")], may_send)


@contextmanager
def run_pump(queue: Queue, signer: Signer | None = None, **options: Any) -> Iterator[Pump]:
    """Run a pump in a thread, as principal ``w``. By default it may reach loopback and retries without delay."""
    defaults: dict[str, Any] = {
        "sender": Sender(allowed=LOOPBACK, timeout_seconds=200),
        "lease_seconds": 300,
        "retry_schedule": [0] * 4,
    }
    pump = Pump(signer, **defaults | options)
    with queue.connect() as shampoo, ThreadPoolExecutor(1) as executor:
        future = executor.submit(pump.run, shampoo, "w")
        try:
            yield pump
        finally:
            pump.worker.stop(now=True)
            future.result()


@asynccontextmanager
async def arun_pump(queue: Queue, signer: Signer | None = None, **options: Any) -> AsyncIterator[Pump]:
    """Run a pump on the test's own loop, whose clock a `LoopClock` can stop. It retries on the default schedule."""
    defaults: dict[str, Any] = {"sender": Sender(allowed=LOOPBACK), "lease_seconds": 300}
    pump = Pump(signer, **defaults | options)
    Producer(queue).create_raw("invalid")  # once this has failed, the worker has started all of its threads
    run = asyncio.create_task(pump.arun(queue.shampoo, "w"))
    try:
        await until(lambda: pump.worker.stats().failed or run.done())
        yield pump
    finally:
        pump.worker.stop(now=True)
        await run


class Producer:
    """Creates delivery jobs in project ``p`` and inspects them."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        queue.principal("w", "p", "q")
        self.client = queue.principal("c", "p", "q", conductor=True)

    def create(self, uri: str, **fields: Any) -> str:
        return self.create_raw(json.dumps({"uri": uri, **fields}))

    def create_raw(self, payload: str, project: str = "p") -> str:
        return self.client.job_create(kind="delivery", project=project, payload=payload).job_id

    def wait(self, job_id: str) -> JobInfo:
        return self.client.wait(job_id, timeout=60)

    def fences(self, job_id: str) -> list[int]:
        """Return the fence of each claim after the one that assigned the job's group, oldest first."""
        return [int(event["fence"]) for event in self.events(job_id) if event["event"] == "job.claimed"][1:]

    def reasons(self, job_id: str) -> list[str]:
        """Return the reason of each release or failure, oldest first."""
        return [
            event.get("reason", "") for event in self.events(job_id) if event["event"] in ("job.released", "job.failed")
        ]

    def events(self, job_id: str) -> list[Any]:
        return self.queue.shampoo.history(job_id, limit=1000)


def enqueue(producer: Producer, uri: str, count: int = 1, **options: Any) -> list[str]:
    job: dict[str, Any] = {"kind": "delivery", "project": "p", "payload": json.dumps({"uri": uri})} | options
    return [producer.client.enqueue(**job).job_id for _ in range(count)]
