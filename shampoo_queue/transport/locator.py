"""Keep track of the server that has a client's profile, through failovers and changes to SHAMPOO_URL_FILE."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from redis.exceptions import RedisError

from shampoo_queue.contract.errors import ConfigurationError, EngineError, Unavailable
from shampoo_queue.storage.protocol import Command
from shampoo_queue.transport.base import sleep
from shampoo_queue.transport.retry import Call
from shampoo_queue.transport.route import Route, warn_once
from shampoo_queue.transport.scripting import Scripting
from shampoo_queue.transport.secret_files import reread
from shampoo_queue.transport.topology import Endpoint, resolve_route
from shampoo_queue.transport.urls import redacted, split_scheme
from shampoo_queue.util.clock import now
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

POLL_SECONDS = 0.005  # how often to check whether a search for the primary has ended
SEARCH_WAIT_SECONDS = 0.25  # the longest wait for the end of a search that may have started after our own
URL_FILE_SECONDS = 1.0  # the least time between routine checks whether SHAMPOO_URL_FILE names another server


class Locator:
    """Holds the current `route`, and the `scripting` that suits its server."""

    def __init__(self, target: Any, profile: str, *, asynchronous: bool) -> None:
        self._profile = profile
        self._asynchronous = asynchronous
        self._use(resolve_route(target, profile, asynchronous))
        self._check_url_at = now() + URL_FILE_SECONDS

    def find_endpoint(self, calls: list[Call]) -> Endpoint:
        """Return the server that these calls must go to, as far as it is known now."""
        route = self.route
        if is_outside(calls):
            return Endpoint(route, route.global_node)
        return Endpoint(route, route.node)

    async def locate(self, is_expired: Callable[[], bool]) -> None:
        """Find the server before a connection is opened. Raises `RedisError` if there is none."""
        self.reload_url()
        self.route.before_connecting()
        timeout_at = now() + (self.route.socket_timeout or math.inf)
        while not self.route.located and self.route.is_searching():
            if now() > timeout_at or is_expired():
                break
            # Some sentinels or cluster nodes have not replied yet. Ask the others again, because they may know the
            # primary by now.
            self.route.search()
            await sleep(POLL_SECONDS, asynchronous=self._asynchronous)
        if not self.route.located:
            raise self.route.search_error()
        await self._finish_search()

    async def recover(self, error: Exception) -> None:
        """Try to locate or restart the server after a failed attempt."""
        self.reload_url()
        try:
            # Use a thread only if needed, because DNS lookups that hang can occupy all the threads of an event loop.
            if self.route.recovery_blocks:
                await self.call(self.route.recover, error)
            else:
                self.route.recover(error)
        except (RedisError, OSError, EngineError, Unavailable) as failure:
            log.debug("%s is still unreachable: %s", self.route.name, failure)
        await self._finish_search()

    async def call[T](self, method: Callable[..., T], *arguments: Any) -> T:
        """Call a method of the route that may block, without blocking an event loop."""
        if self._asynchronous:
            return await asyncio.to_thread(method, *arguments)
        return method(*arguments)

    def follow_move(self) -> None:
        """Switch servers if SHAMPOO_URL_FILE now names another one.

        This cannot wait for an error, because the old server may still answer reads, with outdated data. If only the
        password has changed, it is picked up at the next connection, because the open ones still work.
        """
        if now() < self._check_url_at:
            return
        self._check_url_at = now() + URL_FILE_SECONDS
        if redacted(reread(self.route.url)) != redacted(self.route.url):
            self.reload_url()

    def reload_url(self) -> None:
        """Switch to the URL that is now in SHAMPOO_URL_FILE. If that URL is unusable, keep the previous one."""
        url = reread(self.route.url)
        if url == self.route.url:
            return
        route = None
        # The error is not logged: in a half-written URL, the password can look like a host or port.
        with suppress(ConfigurationError):
            if split_scheme(url)[0] not in ("embedded", "memory"):
                route = resolve_route(url, self._profile, self._asynchronous)
        if route:
            self._use(route)
            log.info("SHAMPOO_URL_FILE has changed; connecting to %s", self.route.name)
        else:
            warn_once(f"SHAMPOO_URL_FILE has an invalid URL, or one that takes a restart; keeping {self.route.name}")

    def _use(self, route: Route) -> None:
        self.scripting = Scripting(route, self._profile)
        self.route = route

    async def _finish_search(self) -> None:
        # Limit the wait, because other calls may keep starting new searches for the primary.
        timeout_at = now() + SEARCH_WAIT_SECONDS
        while self.route.is_searching() and now() < timeout_at:
            await sleep(POLL_SECONDS, asynchronous=self._asynchronous)


def is_outside(calls: list[Call]) -> bool:
    """Return whether these calls concern the keys outside all profiles."""
    request = calls[0].request
    return isinstance(request, Command) and request.outside
