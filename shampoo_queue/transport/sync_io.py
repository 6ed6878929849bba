"""The Redis transport with blocking I/O."""

from __future__ import annotations

import os
from collections import defaultdict
from typing import Any

from redis.exceptions import RedisError

from shampoo_queue.storage.commands import BlockingPop, Watch
from shampoo_queue.transport.durability import DurabilityLevel
from shampoo_queue.transport.executor import RedisTransport
from shampoo_queue.transport.pipeline import Pipeline
from shampoo_queue.transport.topology import GET_CONNECTION_ARGS, Node, Pools


class SyncTransport(RedisTransport):
    """Run operations on blocking connections. Safe to share between threads and across a fork."""

    def __init__(self, target: Any, profile: str, retry_seconds: float, level: DurabilityLevel) -> None:
        super().__init__(target, profile, retry_seconds, level)
        self._pools = Pools(self.route)
        self._pid = os.getpid()
        # Idle connections stay checked out of their pool, to skip its locking and bookkeeping on every call.
        self._idle: defaultdict[Node, list[Any]] = defaultdict(list)

    async def close(self) -> None:
        for pool in self._pools.owned():
            pool.disconnect()
        self.route.close()

    async def _watch(self, step: Watch) -> None:
        seconds = await self.run(step.register(step.listener))
        if seconds > 0:
            await self._perform(BlockingPop("wake", step.listener, seconds))

    async def _exchange(self, pipeline: Pipeline) -> None:
        async def write(data: bytes) -> None:
            connection.send_packed_command([data], check_health=False)

        async def read() -> Any:
            return connection.read_response(disable_decoding=True, disconnect_on_error=False)

        if self._pid != os.getpid():  # the inherited sockets belong to the parent
            self._idle = defaultdict(list)
            self._pid = os.getpid()
        pool = self._pools[pipeline.node]
        idle = self._idle[pipeline.node]
        connection: Any = None
        try:
            connection = _take_idle(idle, pool) or pool.get_connection(*GET_CONNECTION_ARGS)
            connection.check_health()
            await pipeline.run(connection, write, read)
        except Exception as error:
            pipeline.fail(error)
        finally:
            if connection:
                if not pipeline.reusable:
                    connection.disconnect()
                release = idle.append if self.route.may_cache_connections else pool.release
                release(connection)


def _take_idle(idle: list[Any], pool: Any) -> Any:
    """Return an idle connection if it is alive and has no unread data. Otherwise leave it to the pool to reconnect."""
    connection = None
    usable = False
    try:
        connection = idle.pop()  # atomic, like append
        usable = not connection.can_read()
    except (IndexError, RedisError, OSError):
        pass
    finally:
        if connection and not usable:
            pool.release(connection)
    return connection if usable else None
