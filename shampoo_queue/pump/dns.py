"""Look up host names in threads, so that a slow lookup delays no other delivery."""

import asyncio
import ipaddress
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress

from shampoo_queue.pump.pacing import NoTurn, Turns
from shampoo_queue.util.open_files import share_of_open_files

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Resolver = Callable[[str, int], Awaitable[list[Address]]]
MAX_PENDING_LOOKUPS = 1_024  # DNS lookups at a time; more than a pump's default concurrency of 1,000
# The most concurrent DNS lookups of webhook hosts when the pump sends through a proxy. It is below MAX_PENDING_LOOKUPS
# to leave threads for resolving the proxy's own name. A lookup keeps its thread even after we stop waiting for it.
MAX_PENDING_PROXY_CHECKS = 256


class ResolutionError(OSError):
    """The host name could not be resolved. A later attempt may succeed."""


def _find_lookup_limit() -> int:
    """Return how many DNS lookups may run at a time.

    Each holds a socket, so they get at most a quarter of the file descriptors: 256 of the usual 1,024.
    """
    return share_of_open_files(MAX_PENDING_LOOKUPS, 4)


class SystemResolver:
    """Runs each ``getaddrinfo`` in its own daemon thread, so that a slow lookup blocks neither others nor exit.

    Concurrent requests for the same name share one lookup. Beyond a limit, names wait for their turn.
    """

    def __init__(self, turns: Turns | None = None) -> None:
        self.turns = turns or Turns(_find_lookup_limit())
        self._pending: dict[tuple[str, int], asyncio.Future[list[Address]]] = {}

    @classmethod
    def for_proxy_checks(cls) -> SystemResolver:
        """Return a resolver for the names of receivers behind a proxy."""
        return cls(Turns(min(MAX_PENDING_PROXY_CHECKS, _find_lookup_limit())))

    async def __call__(self, host: str, port: int) -> list[Address]:
        """Return the host's addresses in the system's order of preference, or raise `ResolutionError` or `NoTurn`."""
        lookup = self._pending.get((host, port))
        if lookup is None:
            lookup = await self._start_in_turn(host, port)
        # Cancelling one caller must not cancel the shared lookup.
        addresses = await asyncio.shield(lookup)
        if not addresses:
            raise ResolutionError("the name does not resolve")
        return addresses

    async def resolve_unshared(self, host: str, port: int) -> list[Address]:
        """Resolve a name with a lookup of its own, without joining one that is running.

        This is for the proxy's name. Every delivery needs it, so a shared lookup that got stuck would fail them all.
        """
        return await SystemResolver(self.turns)(host, port)

    async def _start_in_turn(self, host: str, port: int) -> asyncio.Future[list[Address]]:
        await self.turns.take_in_time("its DNS lookup")
        if (host, port) in self._pending:  # another caller has started it meanwhile
            self.turns.release()
            return self._pending[host, port]
        try:
            lookup = self._start(host, port)
        except RuntimeError:
            self.turns.release()
            raise NoTurn("the system refused a thread for its DNS lookup") from None
        self._pending[host, port] = lookup
        lookup.add_done_callback(lambda _: self._pending.pop((host, port)))
        # `turns` is a semaphore that limits the number of DNS threads. Release it only when the lookup ends, because
        # the thread keeps running even if all callers have given up.
        lookup.add_done_callback(lambda _: self.turns.release())
        return lookup

    def _start(self, host: str, port: int) -> asyncio.Future[list[Address]]:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[list[Address]] = loop.create_future()

        def look_up() -> None:
            addresses = []
            with suppress(OSError, ValueError):
                records = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
                addresses = [ipaddress.ip_address(sockaddr[0]) for *_, sockaddr in records]
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(future.set_result, addresses)

        threading.Thread(target=look_up, name="shampoo-dns", daemon=True).start()
        return future
