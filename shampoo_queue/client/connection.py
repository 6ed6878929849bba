"""Connection options and lifecycle, the part of the client that differs between blocking and asyncio code."""

from __future__ import annotations

import getpass
from typing import Any, Self

from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import Operation, T
from shampoo_queue.transport.async_io import AsyncTransport
from shampoo_queue.transport.durability import DurabilityLevel, defer_not_durable
from shampoo_queue.transport.rollback import Rollback
from shampoo_queue.transport.sync_io import SyncTransport
from shampoo_queue.transport.topology import resolve_route

DEFAULT_URL = "embedded://"
DURABILITY_SECONDS = 3.0
# The server keeps generated request IDs for 60 seconds. A retry after that could apply a write twice.
MAX_RETRY_SECONDS = 45


class Connection:
    """A connection to one profile of a queue.

    Attributes:
        profile: The name of the profile.
        operator: The identity recorded in the history for `registry` and `ops` calls.
        retry_seconds: How long a call is retried while the server is unreachable.
    """

    _transport: SyncTransport | AsyncTransport

    def __init__(
        self,
        target: Any,
        profile: str,
        operator: str | None,
        retry_seconds: float,
        durability: str = "memory",
        durability_seconds: float = DURABILITY_SECONDS,
    ) -> None:
        if not isinstance(profile, str) or not keys.PROFILE.fullmatch(profile):
            raise ConfigurationError(f"profile {safe_name(profile)} must match {keys.PROFILE.pattern}")
        if not 0 <= retry_seconds <= MAX_RETRY_SECONDS:
            raise ConfigurationError(f"retry_seconds must be from 0 to {MAX_RETRY_SECONDS}")
        self.profile = profile
        self.operator = Operator(operator or _login_name())
        self.retry_seconds = retry_seconds
        level = DurabilityLevel.parse(durability, durability_seconds)
        self._route = resolve_route(target, profile)
        self._open(level)

    def _open(self, level: DurabilityLevel) -> None:
        """Create the transport."""
        raise NotImplementedError

    @classmethod
    def connect(
        cls,
        target: Any = DEFAULT_URL,
        *,
        profile: str = "default",
        operator: str | None = None,
        retry_seconds: float = 10.0,
        durability: str = "memory",
        durability_seconds: float = DURABILITY_SECONDS,
    ) -> Self:
        """Open one profile of a queue.

        `Shampoo` connects and checks the server immediately. `AsyncShampoo` does so on `async with` or at the first
        call, so this method is never awaited.

        Args:
            target: A URL, or an existing redis-py client (from `redis.asyncio` for `AsyncShampoo`).
            profile: The namespace to use. Profiles on the same server share no jobs or principals.
            operator: The name recorded in the history for `registry` and `ops` calls. Defaults to the login name.
            retry_seconds: How long to retry while the server is unreachable, from 0 to 45. Retries reuse the request
                ID, so a write is applied at most once.
            durability: When a write is acknowledged: once it is in the server's `memory`, `fsynced` to its disk, or
                `replicated:N` to N replicas.
            durability_seconds: How long to wait for that level. After this time the call raises `NotDurable`, but
                the write is not undone.

        Raises:
            ConfigurationError: The URL or an option is invalid.
            EngineError: The server is unreachable, rejects the credentials or is not supported.
        """
        return cls(target, profile, operator, retry_seconds, durability, durability_seconds)

    @property
    def url(self) -> str:
        """The server's URL, without secrets."""
        return self._route.name

    @property
    def in_memory(self) -> bool:
        """Whether the queue runs on fakeredis, inside this process."""
        return self._route.in_memory

    @property
    def warnings(self) -> list[str]:
        """Unsafe server settings detected while connecting."""
        return list(self._transport.warnings)

    @property
    def rollbacks(self) -> list[Rollback]:
        """Losses of acknowledged writes detected after a reconnect, typically caused by a failover."""
        return list(self._transport.rollbacks)


class SyncConnection(Connection):
    """A blocking connection. Threads may share it, and a forked child opens its own sockets."""

    _transport: SyncTransport

    def _open(self, level: DurabilityLevel) -> None:
        self._transport = SyncTransport(self._route, self.profile, self.retry_seconds, level=level)
        try:
            self._transport.start()
        except BaseException:
            self._transport.close()
            raise

    @property
    def transport(self) -> SyncTransport:
        """The low-level transport."""
        return self._transport

    def execute(self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        return self._transport.run(operation)

    def _execute_fully(self, operation: Operation[T]) -> T:
        """Run every step of an operation before reporting a durability timeout."""
        return self.execute(defer_not_durable(operation))

    def close(self) -> None:
        """Close the sockets. An embedded server started by this process stops with its last connection here."""
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


class AsyncConnection(Connection):
    """An asyncio connection. It connects lazily, once per event loop."""

    _transport: AsyncTransport

    def _open(self, level: DurabilityLevel) -> None:
        self._transport = AsyncTransport(self._route, self.profile, self.retry_seconds, level=level)

    @property
    def transport(self) -> AsyncTransport:
        """The low-level transport."""
        return self._transport

    async def execute(self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        return await self._transport.run(operation)

    async def _execute_fully(self, operation: Operation[T]) -> T:
        """Run every step of an operation before reporting a durability timeout."""
        return await self.execute(defer_not_durable(operation))

    async def close(self) -> None:
        """Close the sockets. An embedded server started by this process stops with its last connection here."""
        await self._transport.close()

    async def __aenter__(self) -> Self:
        try:
            await self._transport.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()


def _login_name() -> str:
    try:
        return getpass.getuser()[: limit("project")] or "operator"
    except (KeyError, OSError, ImportError):  # Containers often run under a UID without a passwd entry.
        return "operator"
