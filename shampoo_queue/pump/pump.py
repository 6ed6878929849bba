"""The pump: a `Worker` with a single handler that sends each job as an HTTP request."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import Any, TypeVar

from shampoo_queue.client import Shampoo
from shampoo_queue.client.maintenance import maintenance_thread
from shampoo_queue.clock import now
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.pump.breaker import Evicted, HostPolicy, HostScheduler, Stopping
from shampoo_queue.pump.deliver import DeliveryResult, Sender
from shampoo_queue.pump.payload import BadPayload, Delivery, parse
from shampoo_queue.pump.signing import MissingSecret, Signer
from shampoo_queue.worker import Fail, Job, Release, Stats, Worker

KIND = "delivery"
CONCURRENCY = 64
LEASE_SECONDS = 60
BACKOFF_SECONDS = (5.0, 300.0, 1_800.0, 7_200.0)
LEASE_SHARE = 0.8  # fraction of a fresh lease during which a delivery may send
POLL_SECONDS = 0.2

T = TypeVar("T")

log = logging.getLogger("shampoo_queue.pump")


class Pump:
    """Delivers the jobs of one kind over HTTP. Several pumps may share a queue.

    Args:
        signer: Signs the requests. By default they are unsigned.
        kind: The job kind to claim.
        sender: Makes the requests. By default it reaches only public addresses.
        concurrency: Maximum number of requests in flight.
        lease_seconds: Lease duration.
        host_policy: Per-host limits and circuit breaker settings.
        backoff_seconds: Minimum delay after each failed attempt. The last value repeats.
        maintenance: Also apply the profile's retention policy in the background.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    def __init__(
        self,
        signer: Signer | None = None,
        *,
        kind: str = KIND,
        sender: Sender | None = None,
        concurrency: int = CONCURRENCY,
        lease_seconds: int = LEASE_SECONDS,
        host_policy: HostPolicy | None = None,
        backoff_seconds: Sequence[float] = BACKOFF_SECONDS,
        maintenance: bool = False,
    ) -> None:
        self._signer = signer or Signer.none()
        self._lease_seconds = lease_seconds
        self._backoff = tuple(backoff_seconds) or (0.0,)
        self._sender = sender or Sender()
        self._host_policy = host_policy or HostPolicy()
        self._concurrency, self._maintenance = concurrency, maintenance
        self._hosts = HostScheduler(self._host_policy, self._concurrency)
        self.worker = Worker()
        # Waiting jobs occupy worker slots. The extra slots keep jobs for healthy hosts flowing.
        slots = concurrency + self._host_policy.max_waiting
        self.worker.handles(kind, lease_seconds=lease_seconds, concurrency=slots, backoff=self._backoff)(self._handle)

    def run(self, shampoo: Shampoo, client_id: str, **options: Any) -> Stats:
        """Deliver jobs until stopped and return the final statistics. See `Worker.run` for options and errors."""
        return asyncio.run(self.run_async(shampoo, client_id, **{"signals": True} | options))

    async def run_async(self, shampoo: Shampoo, client_id: str, **options: Any) -> Stats:
        """Like `run`, on the current event loop. See `Worker.run_async` for options and errors."""
        if self._signer.disabled:
            log.warning("no secret is configured: deliveries are unsigned")
        self._hosts = HostScheduler(self._host_policy, self._concurrency)
        watcher = asyncio.create_task(self._evict_on_shutdown())
        try:
            with maintenance_thread(shampoo) if self._maintenance else nullcontext():
                async with self._sender:
                    return await self.worker.run_async(shampoo, client_id, **options)
        finally:
            watcher.cancel()

    async def _evict_on_shutdown(self) -> None:
        """Release waiting jobs as soon as shutdown begins, without using up the grace period."""
        while self.worker.stats().state != "stopping":
            await asyncio.sleep(POLL_SECONDS)
        self._hosts.stop()

    async def _handle(self, job: Job) -> str:
        """Deliver a job and return its ``result_ref``. Raises `Fail`, `Release` or `Lost`."""
        try:
            delivery = parse(job.payload)
        except BadPayload as error:
            raise Fail(f"payload: {error}") from None
        project = await self._fetch_project(job)
        attempts_left = job.max_attempts - job.attempts
        try:
            async with self._hosts.acquire(delivery.origin, attempts_left, len(job.payload)) as permit:
                result = await self._send(job, delivery, project)
                permit.responded = not result.text.startswith(("network:", "timeout:"))
            log.info("delivery of job %s, attempt %d: %s", job.job_id, job.attempts, result.text)
        except Stopping as stopping:
            raise Release(delay=stopping.delay_seconds, reason=f"drained: {stopping}") from None
        except Evicted as eviction:
            raise self._retry_later(job, f"host: {eviction}", eviction.delay_seconds) from None
        except MissingSecret:
            raise Fail("signing: no secret is configured for the project of this job") from None
        if result.outcome == "completed":
            return result.text
        if result.outcome == "failed":
            raise Fail(result.text)
        raise self._retry_later(job, result.text, result.retry_after_seconds)

    async def _fetch_project(self, job: Job) -> str:
        """Look up the job's project, which a claim does not include, if the signer needs it."""
        if not self._signer.needs_project:
            return ""
        return (await _retry_until_available(lambda: asyncio.to_thread(job.client.job, job.job_id))).project

    async def _send(self, job: Job, delivery: Delivery, project: str) -> DeliveryResult:
        """Renew the lease, then make one attempt that finishes within it."""

        async def renew() -> float:
            deadline = now() + self._lease_seconds * LEASE_SHARE
            await job.acheck()
            return deadline

        deadline = await _retry_until_available(renew)
        headers = [
            *self._signer.headers(project, job.job_id, delivery.body),
            ("Shampoo-Fence", str(job.fence)),
            ("Shampoo-Attempt", str(job.attempts)),
        ]

        def may_send() -> bool:
            # Right after the process resumes from a suspension, `job.lost` may not be set yet.
            return not job.lost and now() < deadline

        return await self._sender.send(delivery, headers, may_send)

    def _retry_later(self, job: Job, reason: str, retry_after_seconds: float) -> Release:
        """Build the release for a retry. The worker turns it into a failure after the last attempt."""
        delay = max(self._backoff[min(job.attempts, len(self._backoff)) - 1], retry_after_seconds)
        # Jitter only lengthens the delay, so Retry-After is always honored.
        return Release(delay=delay * random.uniform(1.0, 1.25), reason=reason)


async def _retry_until_available(call: Callable[[], Awaitable[T]]) -> T:
    """Retry a queue call through an outage, so that the outage does not cost the job an attempt.

    The worker cancels the handler if the lease expires first.
    """
    while True:
        try:
            return await call()
        except Unavailable:
            await asyncio.sleep(POLL_SECONDS)
