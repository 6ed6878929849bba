"""Simulate waiting workers without blocking a thread. This is the only test helper that knows the waiter keys."""

from __future__ import annotations

from shampoo_queue.operations.caller import CallHeader
from tests.support.queue import Queue

POLL_MS = 8_000
TTL_MS = 60_000


class Waiters:
    """Registers, polls and unregisters waiters on behalf of any principal."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue

    def _run(self, client_id: str, waiter: str, ttl_ms: str, *kinds: str) -> str:
        header = CallHeader(client_id, "h")
        (reply,) = self._queue.run_script("job_wait", *header, waiter, ttl_ms, *kinds)
        return str(reply.decode())

    def wait(self, client_id: str, waiter: str, *kinds: str, ttl_ms: int = TTL_MS) -> str:
        """Register for these kinds, or for any. Return "now", or the milliseconds until the next poll."""
        return self._run(client_id, waiter, str(ttl_ms), *(kinds or ("",)))

    def waits(self, client_id: str, waiter: str, *kinds: str) -> bool:
        """Register, and return whether the caller has to wait."""
        return self.wait(client_id, waiter, *kinds) != "now" and self.is_registered(waiter)

    def poll(self, client_id: str, waiter: str, *kinds: str) -> str:
        """Poll without renewing the registration."""
        return self._run(client_id, waiter, "", *(kinds or ("",)))

    def leave(self, client_id: str, waiter: str, notify: bool = True) -> None:
        """Unregister, and by default wake the blocked caller."""
        assert self._run(client_id, waiter, "-1" if notify else "0") == "now"

    def notifications(self, waiter: str) -> int:
        """Return the number of pending notifications."""
        return int(self._queue.command("LLEN", self._queue.key("wake", waiter)))

    def is_registered(self, waiter: str) -> bool:
        return bool(self._queue.command("EXISTS", self._queue.key("waiter", waiter)))

    def expire(self, waiter: str) -> None:
        """Expire a registration. Key TTLs do not follow the fake clock."""
        self._queue.command("DEL", self._queue.key("waiter", waiter))

    def consume(self, waiter: str) -> None:
        """Discard a waiter's notifications, as its BLPOP would."""
        self._queue.command("DEL", self._queue.key("wake", waiter))

    def expiries(self, kind: str) -> dict[str, float]:
        """Return when each registration for a kind expires. The empty kind means any."""
        _, members = self._queue.contents().get(self._queue.key("waiting", kind), ("zset", []))
        return dict(members)
