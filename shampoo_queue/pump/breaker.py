"""Per-host concurrency limits and circuit breakers, so that a slow or dead host delays only its own jobs.

Claiming a job uses one of its attempts. A job whose host is busy or down therefore waits here, under its lease. It is
evicted (released unsent, losing that attempt) only if too many jobs are waiting or its host stays unresponsive. A job
on its last attempt is sent instead of evicted.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from math import inf

from shampoo_queue.pump.payload import Origin

MAX_TRACKED_HOSTS = 1_024
STALL_SECONDS = 0.5  # a sweep this late means that the whole process was suspended

log = logging.getLogger("shampoo_queue.pump")


@dataclass(frozen=True, slots=True)
class HostPolicy:
    """Per-host limits and circuit breaker settings.

    Attributes:
        per_host: Concurrent deliveries to one host.
        failure_threshold: Consecutive network failures that open the circuit.
        first_pause_seconds: Delay before the first probe. It doubles after each failed probe.
        max_pause_seconds: Upper bound of that delay.
        unresponsive_seconds: Time without a response to pending requests after which a host counts as down.
        max_waiting: Jobs that may wait in this process, across all hosts.
        max_waiting_bytes: Total payload size of those jobs.
        max_backlog_seconds: Longest delay for a job evicted from a busy host.
        max_wait_seconds: How long a job may wait for a host that is down.
        sweep_seconds: Interval between checks of these time limits.
    """

    per_host: int = 4
    failure_threshold: int = 5
    first_pause_seconds: float = 5.0
    max_pause_seconds: float = 600.0
    unresponsive_seconds: float = 20.0
    max_waiting: int = 1_000
    max_waiting_bytes: int = 64 * 2**20
    max_backlog_seconds: float = 3_600.0
    max_wait_seconds: float = 600.0
    sweep_seconds: float = 0.25


class Evicted(Exception):
    """The job cannot keep waiting for its host. Release it for at least ``delay_seconds``."""

    def __init__(self, reason: str, delay_seconds: float) -> None:
        super().__init__(reason)
        self.delay_seconds = delay_seconds


class Stopping(Evicted):
    """The job was evicted because the pump is shutting down."""


@dataclass(slots=True)
class Permit:
    """Permission to send one request. Set ``responded`` afterwards; leave it None if the host was not contacted."""

    responded: bool | None = None


@dataclass(slots=True)
class _Host:
    active_at: float
    has_responded: bool = False
    running: int = 0
    average_seconds: float = 1.0
    failures: int = 0
    pause_seconds: float = 0.0
    next_probe_at: float = 0.0
    timer: asyncio.TimerHandle | None = None
    waiting: list[_Waiter] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _Waiter:
    attempts_left: int
    size: int
    sequence: int
    started_at: float
    admitted: asyncio.Future[None]

    @property
    def last_attempt(self) -> bool:
        return self.attempts_left <= 0


class HostScheduler:
    """Decides when each delivery may start. Use it from one event loop only."""

    def __init__(self, policy: HostPolicy, concurrency: float = inf) -> None:
        self._policy, self._concurrency = policy, concurrency
        self._hosts: dict[Origin, _Host] = {}
        self._running = self._waiting = self._bytes = 0
        self._sweep_scheduled = self._stopped = False
        self._swept_at = self._stalled_at = -inf
        self._sequence = itertools.count()

    @property
    def waiting(self) -> int:
        """The number of jobs waiting for a permit."""
        return self._waiting

    @asynccontextmanager
    async def acquire(self, origin: Origin, attempts_left: int, size: int = 0) -> AsyncIterator[Permit]:
        """Wait for a delivery slot and hold it for the duration of the block.

        Args:
            origin: The destination host.
            attempts_left: Attempts the job has after this one. Jobs that have more are evicted first.
            size: The payload size, counted against ``max_waiting_bytes``.

        Raises:
            Evicted: The job cannot wait any longer.
        """
        host = self._hosts.setdefault(origin, _Host(active_at=asyncio.get_running_loop().time()))
        if host.waiting or not self._has_capacity(host):
            await self._wait(origin, host, attempts_left, size)
        else:
            self._take_slot(host)
        self._schedule_sweep()
        permit, started_at = Permit(), asyncio.get_running_loop().time()
        try:
            yield permit
        finally:
            self._free_slot(host)
            # A timeout caused by our own suspension is not the host's fault.
            stalled = permit.responded is False and started_at < self._stalled_at
            self._record_result(origin, host, None if stalled else permit.responded)
            if permit.responded:
                host.average_seconds += 0.2 * (asyncio.get_running_loop().time() - started_at - host.average_seconds)
            self._admit_all()
            self._prune(origin, host)

    def stop(self) -> None:
        """Evict current and future waiters. Deliveries in flight continue."""
        self._stopped = True
        for host in self._hosts.values():
            for waiter in list(host.waiting):
                self._evict(host, waiter, Stopping("the pump is stopping", self._pause_left(host)))

    def _take_slot(self, host: _Host) -> None:
        if not host.running:
            host.active_at = asyncio.get_running_loop().time()  # idle time does not count as unresponsive
        host.running += 1
        self._running += 1

    def _free_slot(self, host: _Host) -> None:
        host.running -= 1
        self._running -= 1

    def _has_capacity(self, host: _Host) -> bool:
        """Return whether another delivery to the host may start now.

        An open circuit allows a single probe. Once half of all slots are in use, new and failing hosts get a single
        slot too, so that hung hosts cannot starve healthy ones.
        """
        if self._running >= self._concurrency or asyncio.get_running_loop().time() < host.next_probe_at:
            return False
        suspect = host.failures > 0 or not host.has_responded
        probing = host.failures >= self._policy.failure_threshold or (
            suspect and self._running >= self._concurrency / 2
        )
        return host.running < (1 if probing else self._policy.per_host)

    async def _wait(self, origin: Origin, host: _Host, attempts_left: int, size: int) -> None:
        """Wait to be admitted. On return the caller holds a slot."""
        loop = asyncio.get_running_loop()
        waiter = _Waiter(attempts_left, size, next(self._sequence), loop.time(), loop.create_future())
        if self._stopped and not waiter.last_attempt:
            raise Stopping("the pump is stopping", self._pause_left(host))
        if self._stopped:
            return self._take_slot(host)
        host.waiting.append(waiter)
        self._waiting += 1
        self._bytes += size
        self._schedule_sweep()
        self._admit_waiters(host)
        self._enforce_limits()
        try:
            await waiter.admitted
        except asyncio.CancelledError:
            if waiter in host.waiting:
                self._remove(host, waiter)
            elif not waiter.admitted.cancelled() and waiter.admitted.exception() is None:
                # Cancelled right after being admitted: pass the slot on.
                self._free_slot(host)
                self._admit_all()
            raise
        finally:
            self._prune(origin, host)

    def _admit_waiters(self, host: _Host) -> None:
        """Admit as many waiters as fit, and schedule the next probe if the circuit is open."""
        while host.waiting and self._has_capacity(host):
            waiter = host.waiting[0]
            self._remove(host, waiter)
            self._admit(host, waiter)
        loop = asyncio.get_running_loop()
        if host.waiting and host.timer is None and host.next_probe_at > loop.time():
            host.timer = loop.call_at(host.next_probe_at, self._end_pause, host)

    def _admit_all(self) -> None:
        """Fill free slots, starting with the hosts that have the fewest deliveries in flight."""
        for host in sorted((entry for entry in self._hosts.values() if entry.waiting), key=lambda entry: entry.running):
            self._admit_waiters(host)

    def _admit(self, host: _Host, waiter: _Waiter) -> None:
        if not waiter.admitted.done():  # a cancelled waiter may not have removed itself yet
            self._take_slot(host)
            waiter.admitted.set_result(None)

    def _end_pause(self, host: _Host) -> None:
        host.timer = None
        self._admit_waiters(host)

    def _schedule_sweep(self) -> None:
        """Keep the periodic sweep running while any host is in use."""
        if not self._sweep_scheduled and any(host.running or host.waiting for host in self._hosts.values()):
            self._sweep_scheduled = True
            loop = asyncio.get_running_loop()
            self._swept_at = loop.time()
            loop.call_later(self._policy.sweep_seconds, self._sweep)

    def _sweep(self) -> None:
        """Detect a suspension of this process, and evict jobs that have waited too long."""
        self._sweep_scheduled = False
        now = asyncio.get_running_loop().time()
        if now - self._swept_at > self._policy.sweep_seconds + STALL_SECONDS:
            self._stalled_at = now
            for host in self._hosts.values():
                host.active_at = now
        for host in self._unresponsive_hosts():
            for waiter in [entry for entry in host.waiting if entry.started_at <= now - self._policy.max_wait_seconds]:
                self._evict(host, waiter, self._long_eviction(host, "not responding"))
        self._enforce_limits()
        self._schedule_sweep()

    def _enforce_limits(self) -> None:
        """Evict the newest jobs from the longest backlog, preferring unresponsive hosts, until the limits hold."""
        policy = self._policy
        while self._waiting > policy.max_waiting or self._bytes > policy.max_waiting_bytes:
            unresponsive = self._unresponsive_hosts()
            host = max(unresponsive or self._hosts.values(), key=lambda host: len(host.waiting))
            waiter = max(host.waiting, key=lambda waiter: (waiter.attempts_left, waiter.sequence))
            if unresponsive:
                eviction = self._long_eviction(host, "not responding, and too many jobs are waiting")
            else:
                backlog_seconds = len(host.waiting) * host.average_seconds / policy.per_host
                delay = min(max(backlog_seconds, self._pause_left(host)), policy.max_backlog_seconds)
                eviction = Evicted("busy, and too many jobs are waiting", delay)
            self._evict(host, waiter, eviction)

    def _unresponsive_hosts(self) -> list[_Host]:
        """Return the hosts with waiters whose circuit is open or whose requests hang."""
        cutoff = asyncio.get_running_loop().time() - self._policy.unresponsive_seconds
        return [
            host
            for host in self._hosts.values()
            if host.waiting
            and (host.failures >= self._policy.failure_threshold or (host.running and host.active_at <= cutoff))
        ]

    def _long_eviction(self, host: _Host, reason: str) -> Evicted:
        """Build an eviction with the maximum delay, because every further claim costs the job an attempt."""
        return Evicted(reason, max(self._pause_left(host), self._policy.max_pause_seconds))

    def _pause_left(self, host: _Host) -> float:
        return max(0.0, host.next_probe_at - asyncio.get_running_loop().time())

    def _evict(self, host: _Host, waiter: _Waiter, eviction: Evicted) -> None:
        """Evict a waiter, or admit it if it could never be claimed again."""
        self._remove(host, waiter)
        if waiter.last_attempt:
            self._admit(host, waiter)
        elif not waiter.admitted.done():
            waiter.admitted.set_exception(eviction)

    def _remove(self, host: _Host, waiter: _Waiter) -> None:
        host.waiting.remove(waiter)
        self._waiting -= 1
        self._bytes -= waiter.size

    def _record_result(self, origin: Origin, host: _Host, responded: bool | None) -> None:
        """Update the circuit: a response closes it, and each failed probe doubles the pause."""
        policy = self._policy
        if responded:
            if host.failures >= policy.failure_threshold:
                log.info("%s is responding again", origin)
            host.failures, host.pause_seconds, host.next_probe_at, host.has_responded = 0, 0.0, 0.0, True
            host.active_at = asyncio.get_running_loop().time()
        elif responded is False:
            host.failures += 1
            now = asyncio.get_running_loop().time()
            if host.failures >= policy.failure_threshold and now >= host.next_probe_at:
                if not host.pause_seconds:
                    log.warning("%s failed %d times in a row; pausing deliveries", origin, host.failures)
                host.pause_seconds = min(
                    max(host.pause_seconds * 2, policy.first_pause_seconds), policy.max_pause_seconds
                )
                # Jitter keeps several pumps from probing together.
                host.next_probe_at = now + host.pause_seconds * random.uniform(1.0, 1.25)

    def _prune(self, origin: Origin, host: _Host) -> None:
        """Drop the state of idle hosts to keep memory bounded."""
        if not host.failures and not host.running and not host.waiting:
            self._hosts.pop(origin, None)
        elif len(self._hosts) > MAX_TRACKED_HOSTS:
            idle = [
                (entry.next_probe_at, key)
                for key, entry in self._hosts.items()
                if not entry.running and not entry.waiting
            ]
            for _, key in sorted(idle, key=lambda pair: pair[0])[: len(idle) // 2]:
                del self._hosts[key]
