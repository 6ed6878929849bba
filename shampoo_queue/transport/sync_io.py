"""Perform the executor's actions with blocking I/O."""

from __future__ import annotations

import os
import time
from typing import Any

from redis.exceptions import RedisError

from shampoo_queue.storage.commands import BlockingPop, Operation, Sleep, T, Watch, run_step
from shampoo_queue.transport.durability import MEMORY, DurabilityLevel
from shampoo_queue.transport.executor import Executor, Plan
from shampoo_queue.transport.pipeline import READ, Pipeline
from shampoo_queue.transport.retry import ERROR_REPLIES
from shampoo_queue.transport.topology import Node, Route


class SyncTransport(Executor):
    """Run operations on blocking connections. Safe to share between threads and across a fork."""

    def __init__(self, route: Route, profile: str, retry_seconds: float, level: DurabilityLevel = MEMORY) -> None:
        super().__init__(route, profile, retry_seconds, level)
        self._caches: dict[Node, _ConnectionCache] = {}

    def start(self) -> None:
        """Connect to the server and check it.

        Raises:
            EngineError: The server is unreachable or unsuitable.
        """
        try:
            self.route.start()
            self._get_cache(self.route.node)
            self._perform(self.plan_handshake())
        except (RedisError, OSError) as error:
            raise self.route.explain(error) from None

    def run(self, operation: Operation[T]) -> T:
        """Run an operation and return its result."""
        try:
            return self._perform(self.plan(operation, self.retry_seconds))
        except BaseException:
            if cleanup := self.cancel(operation):
                self._exchange(cleanup)
            raise

    def close(self) -> None:
        """Close the connections, unless they belong to the caller's own redis-py client."""
        for cache in list(self._caches.values()):
            for pool in self.route.owned_pools(cache.pool):
                pool.disconnect()
        self.route.close()

    def _perform(self, plan: Plan[T]) -> T:
        try:
            while True:
                action = next(plan)
                if isinstance(action, Pipeline):
                    self._exchange(action)
                elif isinstance(action, Sleep):
                    time.sleep(action.seconds)
                elif isinstance(action, Watch):
                    if (seconds := self.run(action.register(action.listener))) > 0:
                        self.run(run_step(BlockingPop("wake", action.listener, seconds)))
                else:
                    self.route.recover(action.error)
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            plan.close()

    def _exchange(self, pipeline: Pipeline) -> None:
        cache = self._get_cache(self.find_node(pipeline))
        try:
            connection = cache.acquire()
        except Exception as error:
            pipeline.fail(error)
            return
        try:
            for index, step in enumerate(pipeline.steps(connection)):
                try:
                    if step is READ:
                        pipeline.receive(_read_reply(connection))
                    else:
                        # A health check in mid-pipeline would consume another command's reply.
                        connection.send_packed_command([step], check_health=index == 0)
                except Exception as error:
                    pipeline.fail(error)
                    break
        finally:
            if not pipeline.reusable:
                connection.disconnect()
            cache.release(connection)

    def _get_cache(self, node: Node) -> _ConnectionCache:
        if node not in self._caches:
            pool = self.route.create_pool(node, asynchronous=False)
            self._caches.setdefault(node, _ConnectionCache(pool, self.route.may_cache_connections))
        return self._caches[node]


def _read_reply(connection: Any) -> Any:
    try:
        return connection.read_response(disable_decoding=True, disconnect_on_error=False)
    except ERROR_REPLIES as error:
        return error


class _ConnectionCache:
    """Keep idle connections checked out of a redis-py pool, to skip its locking and bookkeeping on every call."""

    def __init__(self, pool: Any, enabled: bool) -> None:
        self.pool = pool
        self._enabled = enabled
        self._pid = os.getpid()
        self._idle: list[Any] = []  # append and pop are atomic

    def acquire(self) -> Any:
        """Return a live connection with no unread data."""
        if self._pid != os.getpid():  # the inherited sockets belong to the parent
            self._idle, self._pid = [], os.getpid()
        try:
            connection = self._idle.pop()
        except IndexError:
            return self.pool.get_connection()
        try:
            if not connection.can_read():
                return connection
        except (RedisError, OSError):
            pass  # the server closed it
        except BaseException:
            self.pool.release(connection)
            raise
        self.pool.release(connection)
        return self.pool.get_connection()

    def release(self, connection: Any) -> None:
        """Take back a connection that has no unread data."""
        if self._enabled and connection.pid == os.getpid() == self._pid:
            self._idle.append(connection)
        else:
            self.pool.release(connection)
