"""Rate limits, and each principal's share of the server's concurrency and of its memory for request bodies."""

from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass

from cachetools import LRUCache

from shampoo_queue.contract.errors import RateLimited, Unavailable
from shampoo_queue.util.clock import now

Principal = tuple[str, str]  # profile and client ID

SMALL_BODY_BYTES = 64 * 1024
MAX_BUFFERED_BYTES = 32 * 1024 * 1024  # for one principal's open request bodies; small bodies get extra room
_MAX_LIMITER_KEYS = 10_000


class RateLimiter:
    """A token bucket per key. Only the most recently used keys are kept, so callers cannot make it grow."""

    def __init__(self, per_second: float, burst: float) -> None:
        self._per_second = per_second
        self._burst = max(1.0, burst)
        self._buckets: LRUCache[Hashable, tuple[float, float]] = LRUCache(_MAX_LIMITER_KEYS)

    def allow(self, key: Hashable = None, cost: int = 1) -> bool:
        """Count ``cost`` uses and return True, or return False if the key has too few left."""
        timestamp = now()
        left, used_at = self._buckets.get(key, (self._burst, timestamp))
        left = min(self._burst, left + (timestamp - used_at) * self._per_second)
        if left < cost:
            return False
        self._buckets[key] = (left - cost, timestamp)
        return True


@dataclass(slots=True)
class _Usage:
    requests: int = 0
    active: int = 0  # the requests that are neither waiting for their body nor in a long poll
    body_bytes: int = 0


class Capacity:
    """What the open requests of each principal use. Requests without a valid credential use none of it."""

    def __init__(self, concurrency: int) -> None:
        self.concurrency = concurrency
        self.active = 0
        self.usages: dict[Principal, _Usage] = {}

    @property
    def full(self) -> bool:
        """Whether the concurrency limit is reached. Principals that have used up their share are then rejected."""
        return self.active >= self.concurrency


class Ticket:
    """One request's use of the `Capacity`. ``principal`` is None until `admit`, which calls ``on_admit``."""

    def __init__(self, capacity: Capacity, on_admit: Callable[[Principal], None]) -> None:
        self.principal: Principal | None = None
        self._capacity = capacity
        self._on_admit = on_admit
        self._usage: _Usage | None = None
        self._body_bytes = 0

    def admit(self, principal: Principal) -> None:
        """Count the request. Raises `Unavailable` if the server is full and the principal has its equal share."""
        capacity = self._capacity
        usage = capacity.usages.get(principal)
        if usage is None:
            usage = _Usage()
            capacity.usages[principal] = usage
        elif capacity.full and usage.active * len(capacity.usages) >= capacity.concurrency:
            raise Unavailable("too many concurrent requests")
        self.principal = principal
        self._usage = usage
        usage.requests += 1
        self._add_active(1)
        self._on_admit(principal)

    def reserve(self, body_bytes: int) -> None:
        """Make room for a body of this total size until the request ends. Raises `RateLimited` if there is none."""
        extra = body_bytes - self._body_bytes
        if self._usage is None or extra <= 0:
            return
        allowed = MAX_BUFFERED_BYTES
        # Give small bodies extra room, so that a principal's large uploads cannot block its lease renewals.
        if body_bytes <= SMALL_BODY_BYTES:
            allowed *= 2
        if self._usage.body_bytes + extra > allowed:
            raise RateLimited("too many bytes in this principal's open requests")
        self._usage.body_bytes += extra
        self._body_bytes = body_bytes

    async def wait[T](self, receive: Callable[[], Awaitable[T]]) -> T:
        """Await the client's next message. Meanwhile the request does not count against the concurrency limit."""
        self._add_active(-1)
        try:
            return await receive()
        finally:
            self._add_active(1)

    def release(self) -> None:
        """Release the request's concurrency slot and its reserved body bytes, when it ends."""
        if self._usage is None or self.principal is None:
            return
        self._add_active(-1)
        self._usage.body_bytes -= self._body_bytes
        self._usage.requests -= 1
        if not self._usage.requests:
            del self._capacity.usages[self.principal]

    def _add_active(self, count: int) -> None:
        if self._usage:
            self._usage.active += count
            self._capacity.active += count
