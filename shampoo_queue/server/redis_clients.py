"""The server's Redis connections: one client per profile, and one for the keys shared by all profiles."""

import asyncio
from dataclasses import replace
from typing import Any

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.storage import keys
from shampoo_queue.storage.protocol import Command, Operation, run_step
from shampoo_queue.transport.async_io import AsyncTransport
from shampoo_queue.transport.durability import DurabilityLevel
from shampoo_queue.util.clock import now

# Limit the commands on the shared keys, which belong to no profile and include tokens and sessions. Even an anonymous
# caller can cause a lookup of these keys, and each running command occupies a Redis connection.
_MAX_RUNNING_COMMANDS = 32
_MAX_PENDING_COMMANDS = 2_000
_QUEUE_SECONDS = 5.0


class Backend:
    """Connections to one Redis deployment. The ``environment`` applies to every profile."""

    def __init__(self, url: str, environment: Environment, retry_seconds: float) -> None:
        self._url = url
        self._environment = environment
        level = DurabilityLevel.parse(environment.durability, environment.durability_seconds)
        self.transport = AsyncTransport(url, keys.GLOBAL_PROFILE, retry_seconds, level=level)
        # One client per profile. This needs no size limit, because only an operator can add a profile.
        self._queues: dict[str, AsyncShampoo] = {}
        self._slots = asyncio.Semaphore(_MAX_RUNNING_COMMANDS)
        self._pending_commands = 0

    async def close(self) -> None:
        """Close all connections."""
        for queue in list(self._queues.values()):
            await queue.close()
        await self.transport.close()

    def get_queue(self, profile: str) -> AsyncShampoo:
        """Return the client for a profile. It connects on first use."""
        if profile not in self._queues:
            environment = replace(self._environment, profile=profile, retry_seconds=self.transport.retry_seconds)
            self._queues[profile] = AsyncShampoo(self._url, environment)
        return self._queues[profile]

    async def send_command(self, *command: str | bytes | int) -> Any:
        """Run a Redis command on the shared keys and return its reply. Raises as `execute` does."""
        return await self.execute(run_step(Command(command)))

    async def execute[T](self, operation: Operation[T]) -> T:
        """Run an operation on the shared keys. Raises `Unavailable` if too many are waiting."""
        if self._pending_commands >= _MAX_PENDING_COMMANDS:
            raise Unavailable("too many credentials are being checked")
        queued_at = now()
        self._pending_commands += 1
        try:
            async with self._slots:
                # Give up if we have waited long for a slot. Otherwise, in an outage, the queued commands would each
                # retry in turn, and the last would wait for them all.
                if now() - queued_at > _QUEUE_SECONDS:
                    raise Unavailable
                return await self.transport.run(operation)
        finally:
            self._pending_commands -= 1
