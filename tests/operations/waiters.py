"""Simulate waiting workers without blocking a thread. This is the only test helper that knows the waiter keys."""

from __future__ import annotations

from shampoo_queue.operations.caller import CallHeader
from tests.support.queue import Queue

POLL_MS = 8_000
TTL_MS = 10_000


class Waiters:
    """Registers, polls and unregisters waiters on behalf of any principal."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue

    def wait(self, client_id: str, waiter: str, *kinds: str) -> str:
        """Poll and register for these kinds, or for any. Return "now", or the milliseconds until the next poll."""
        _, delay_ms = self._queue.run_script("waiter_poll", *CallHeader(client_id, "h"), waiter, *(kinds or ("",)))
        return "now" if delay_ms < 0 else str(delay_ms)

    def waits(self, client_id: str, waiter: str, *kinds: str) -> bool:
        """Register, and return whether the caller has to wait."""
        return self.wait(client_id, waiter, *kinds) != "now" and self.is_registered(waiter)

    def leave(self, client_id: str, waiter: str, notify: bool = True) -> None:
        """Unregister, and by default wake the blocked caller."""
        self._queue.run_script("waiter_leave", *CallHeader(client_id, "h"), waiter, "interrupt" if notify else "")

    def notifications(self, waiter: str, message: bytes = b"work") -> int:
        """Return the number of pending notifications of one type."""
        return int(self._queue.command("LRANGE", self._queue.key("wake", waiter), 0, -1).count(message))

    def is_registered(self, waiter: str) -> bool:
        kinds, woken = self._queue.command("HMGET", self._queue.key("waiter", waiter), "kinds", "woken")
        return kinds is not None and woken is None

    def expire(self, waiter: str) -> None:
        """Expire a registration. Key TTLs do not follow the fake clock."""
        self._queue.command("DEL", self._queue.key("waiter", waiter))

    def consume(self, waiter: str) -> None:
        """Discard a waiter's notifications, as its BLPOP would."""
        self._queue.command("DEL", self._queue.key("wake", waiter))

    def expiries(self, kind: str) -> dict[str, float]:
        """Return when each registration for a kind expires. The empty kind means any."""
        _, members = self._queue.contents().get(self._queue.key("waiting", kind), ("zset", []))
        return {member.split()[0]: expiry for member, expiry in members}
