"""Open a queue: `Shampoo` for blocking code, `AsyncShampoo` for asyncio, the same in all else."""

from __future__ import annotations

import getpass
from types import TracebackType
from typing import Any, Self

from shampoo_queue.client.facade import AsyncClient, AsyncOps, AsyncRegistry, Client, Ops, Registry
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations.history import Event, HistoryOperations
from shampoo_queue.operations.registry import Operator, RegistryOperations
from shampoo_queue.operations.tools import Caller
from shampoo_queue.ops import OpsOperations
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import Operation, T
from shampoo_queue.transport.async_io import AsyncTransport
from shampoo_queue.transport.durability import DurabilityLevel, defer_not_durable
from shampoo_queue.transport.rollback import Rollback
from shampoo_queue.transport.sync_io import SyncTransport
from shampoo_queue.transport.topology import Route, route

DEFAULT_URL = "embedded://"
DURABILITY_SECONDS = 3.0


class _Opened:
    """What both flavours hold: the operations of one profile."""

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
        if not 0 <= retry_seconds <= 45:
            # Requests of the library are remembered for 60 seconds; a later repeat could act twice.
            raise ConfigurationError("retry_seconds must be from 0 to 45")
        self.profile = profile
        self._level = DurabilityLevel.read(durability, durability_seconds)
        self._target = target
        self._retry_seconds = retry_seconds
        self._route: Route = route(target, profile)
        operator_ = Operator(operator or _user())
        self._registry = RegistryOperations(operator_, profile)
        self._ops = OpsOperations(operator_, profile)
        self._history = HistoryOperations(operator_)

    @property
    def warnings(self) -> list[str]:
        """What the start-up check found unsafe about the server."""
        return list(self._transport.warnings)

    @property
    def rollbacks(self) -> list[Rollback]:
        """The times when the queue was found to have gone back, as after a failover that lost acknowledged moves.

        It is looked for with the first write after a failed try, and otherwise with a write every two seconds.
        """
        return list(self._transport.rollbacks)

    @property
    def url(self) -> str:
        """The server's URL, without secrets."""
        return self._route.name


def _user() -> str:
    try:
        return getpass.getuser()[:128] or "operator"
    except (KeyError, OSError, ImportError):  # no such user on this machine
        return "operator"


class Shampoo(_Opened):
    """One profile of a queue, for blocking code. Safe to share between threads; a fork gets its own connections.

    ``registry`` keeps principals, quorums and tasks; ``ops`` makes operators' moves; `client` calls the tools.
    """

    _transport: SyncTransport

    def __init__(
        self,
        target: Any,
        profile: str,
        operator: str | None,
        retry_seconds: float,
        durability: str = "memory",
        durability_seconds: float = DURABILITY_SECONDS,
    ) -> None:
        super().__init__(target, profile, operator, retry_seconds, durability, durability_seconds)
        self._transport = SyncTransport(self._route, profile, retry_seconds, level=self._level)
        self.registry = Registry(self._registry, self._operate)
        self.ops = Ops(self._ops, self._operate)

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
        """Open a profile of the queue behind a URL or a ready-made redis-py client, and check the server.

        ``operator`` names who makes registry and operators' moves in the history; the system's user unless given.
        A call that gets no answer is repeated for ``retry_seconds``, from 0 to 45, under its request id.
        ``durability`` says how safe a write is to be before its answer comes: ``memory`` of the server, ``fsynced`` to
        its disk, or ``replicated:N`` to N replicas; a write that is not within ``durability_seconds`` stands all the
        same, and raises `NotDurable`.
        Raises `ConfigurationError`, or `EngineError` when the server cannot serve.
        """
        opened = cls(target, profile, operator, retry_seconds, durability, durability_seconds)
        try:
            opened._transport.start(target)
        except BaseException:
            opened.close()
            raise
        return opened

    def client(self, client_id: str, *, holder: str | None = None) -> Client:
        """Call the tools as this principal. ``holder`` names the process in history; host/pid unless given."""
        return Client(Caller(client_id, holder), self.execute)

    def history(self, entity_id: str | None = None, after: int | str | None = None, limit: int = 100) -> list[Event]:
        """Read events, oldest first: of the whole profile, or of the job, lane, principal, quorum or task named.

        ``after`` is the ``id`` of the last event already read; ``limit`` is at most 1,000.
        """
        return self.execute(self._history.history(entity_id, after, limit))

    def execute(self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        return self._transport.run(operation)

    def _operate(self, operation: Operation[T]) -> T:
        return self.execute(defer_not_durable(operation))

    def close(self) -> None:
        """Close the connections; an embedded server that this process started goes down with its last user here."""
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class AsyncShampoo(_Opened):
    """One profile of a queue, for asyncio. `connect` is a plain function; the server is reached at first use."""

    _transport: AsyncTransport

    def __init__(
        self,
        target: Any,
        profile: str,
        operator: str | None,
        retry_seconds: float,
        durability: str = "memory",
        durability_seconds: float = DURABILITY_SECONDS,
    ) -> None:
        super().__init__(target, profile, operator, retry_seconds, durability, durability_seconds)
        self._transport = AsyncTransport(self._route, profile, retry_seconds, level=self._level)
        self.registry = AsyncRegistry(self._registry, self._operate)
        self.ops = AsyncOps(self._ops, self._operate)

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
        """Open a profile of the queue behind a URL or a ready-made redis.asyncio client.

        The server is reached and checked on ``async with``, or by the first call. Otherwise as `Shampoo.connect`.
        """
        return cls(target, profile, operator, retry_seconds, durability, durability_seconds)

    def client(self, client_id: str, *, holder: str | None = None) -> AsyncClient:
        """Call the tools as this principal. ``holder`` names the process in history; host/pid unless given."""
        return AsyncClient(Caller(client_id, holder), self.execute)

    async def history(
        self, entity_id: str | None = None, after: int | str | None = None, limit: int = 100
    ) -> list[Event]:
        """Read events, oldest first: of the whole profile, or of the job, lane, principal, quorum or task named.

        ``after`` is the ``id`` of the last event already read; ``limit`` is at most 1,000.
        """
        return await self.execute(self._history.history(entity_id, after, limit))

    async def execute(self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        await self._transport.start(self._target)
        return await self.execute(operation)

    async def _operate(self, operation: Operation[T]) -> T:
        return await self.execute(defer_not_durable(operation))

    async def close(self) -> None:
        """Close the connections; an embedded server that this process started goes down with its last user here."""
        await self._transport.close()

    async def __aenter__(self) -> Self:
        try:
            await self._transport.start(self._target)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
