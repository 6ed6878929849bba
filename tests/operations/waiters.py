"""Simulate waiting workers without blocking a thread. This is the only test helper that knows the waiter keys."""

from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.calls.caller import Caller, CallHeader
from shampoo_queue.operations.jobs.claim_spec import ANY_KIND, ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from tests.support.queue import Queue

POLL_MS = 8_000
TTL_MS = 10_000


class Waiters:
    """Registers, polls and unregisters waiters on behalf of any principal."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self.claims: dict[str, JobClaimResult] = {}  # the result of each waiter's last poll

    def wait(self, client_id: str, waiter: str, *kinds: str, holder: str = "h") -> str:
        """Claim one job of these kinds, or of any, and return "now". Or register, and return the ms until a poll."""
        kinds = kinds or (ANY_KIND,)
        spec = ClaimSpec(1, kinds, (300,) * len(kinds))
        claim = self._queue.shampoo.execute(claim_or_register(Caller(client_id, holder), spec, waiter))
        self.claims[waiter] = claim
        return "now" if claim else str(round(claim.meta.poll_seconds * 1000))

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
        holder, woken = self._queue.command("HMGET", self._queue.key("waiter", waiter), "holder", "woken")
        return holder is not None and woken is None

    def expire(self, waiter: str) -> None:
        """Expire a registration. Key TTLs do not follow the fake clock."""
        self._queue.command("DEL", self._queue.key("waiter", waiter))

    def keep_alive(self) -> None:
        """Extend the TTLs of the temporary keys, so that they outlast a slow test."""
        for key, (_, _, ttl) in self._queue.snapshot().items():
            if ttl > 0:
                self._queue.command("EXPIRE", key, 600, "GT")

    def consume(self, waiter: str) -> None:
        """Discard a waiter's notifications, as its BLPOP would."""
        self._queue.command("DEL", self._queue.key("wake", waiter))

    def expiries(self) -> dict[str, float]:
        """Return when each registration expires."""
        prefix = self._queue.key("waiting", "", "").rstrip(":")
        lists = [members for key, (_, members) in self._queue.contents().items() if key.startswith(prefix)]
        return {member.split()[0]: expiry for members in lists for member, expiry in members}
