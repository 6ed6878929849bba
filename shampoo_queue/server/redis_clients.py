"""The server's Redis connections: one client per profile, and one for the keys shared by all profiles."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.storage import keys
from shampoo_queue.storage.steps import Command, Operation, T, run_step
from shampoo_queue.transport.async_io import AsyncTransport
from shampoo_queue.transport.durability import DurabilityLevel
from shampoo_queue.util.clock import now

# Anybody can cause a lookup of a token or session, and each running command occupies a Redis connection.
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
        # Only an operator can add a profile, by issuing a token, so callers cannot make this grow.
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

    async def execute(self, operation: Operation[T]) -> T:
        """Run an operation on the shared keys. Raises `Unavailable` if too many are waiting."""
        if self._pending_commands >= _MAX_PENDING_COMMANDS:
            raise Unavailable("too many credentials are being checked")
        queued_at = now()
        self._pending_commands += 1
        try:
            async with self._slots:
                if now() - queued_at > _QUEUE_SECONDS:  # in an outage, the retries of those ahead must not add up
                    raise Unavailable
                return await self.transport.run(operation)
        finally:
            self._pending_commands -= 1
