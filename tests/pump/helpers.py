"""Send single deliveries, and run pumps against the profile under test."""

from __future__ import annotations

import asyncio
import ipaddress
import json
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from shampoo_queue.contract import JobInfo
from shampoo_queue.pump import HostPolicy, Limits, Pump, Signer, parse_networks
from shampoo_queue.pump.deliver import DeliveryResult, deliver
from shampoo_queue.pump.network import Address, Connector, Network, Resolver
from shampoo_queue.pump.payload import parse
from tests.support.queue import Queue

LOOPBACK = parse_networks(["127.0.0.0/8"])
GENEROUS_LIMITS = Limits(total_seconds=200, connect_seconds=200, idle_seconds=200, drain_seconds=0.1)
SHORT_CONNECT = replace(GENEROUS_LIMITS, connect_seconds=0.2)


async def resolve_to_loopback(host: str, port: int) -> list[Address]:
    return [ipaddress.ip_address("127.0.0.1")]


def send(
    uri: str,
    *,
    limits: Limits = GENEROUS_LIMITS,
    allowed: tuple[Network, ...] = LOOPBACK,
    resolve: Resolver | None = None,
    tls: ssl.SSLContext | None = None,
    may_send: Callable[[], bool] = lambda: True,
    **fields: Any,
) -> DeliveryResult:
    """Send one delivery without a queue. ``fields`` go into its payload."""
    delivery = parse(json.dumps({"uri": uri, **fields}))
    tls = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    return asyncio.run(deliver(delivery, [("Webhook-Id", "an-id")], Connector(allowed, resolve), tls, limits, may_send))


@contextmanager
def run_pump(queue: Queue, signer: Signer | None = None, **options: Any) -> Iterator[Pump]:
    """Run a pump in a thread, as principal ``w``. By default it may reach loopback and retries without delay."""
    defaults: dict[str, Any] = {
        "allowed": LOOPBACK,
        "limits": GENEROUS_LIMITS,
        "lease_seconds": 300,
        "host_policy": HostPolicy(first_pause_seconds=0.05, max_pause_seconds=0.1),
        "backoff_seconds": [0],
    }
    pump = Pump(signer, **defaults | options)
    with queue.connect() as shampoo, ThreadPoolExecutor(1) as executor:
        future = executor.submit(pump.run, shampoo, "w")
        try:
            yield pump
        finally:
            pump.worker.stop(now=True)
            future.result()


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
        """Return the fence of each claim, oldest first."""
        return [int(event["fence"]) for event in self.events(job_id) if event["event"] == "job.claimed"]

    def reasons(self, job_id: str) -> list[str]:
        """Return the reason of each release or failure, oldest first."""
        return [
            event.get("reason", "") for event in self.events(job_id) if event["event"] in ("job.released", "job.failed")
        ]

    def events(self, job_id: str) -> list[Any]:
        return self.queue.shampoo.history(job_id, limit=1000)
