"""Keep a pool's idle connections at hand: one that is taken again at once skips what the pool does around each call."""

from __future__ import annotations

import os
from typing import Any

from redis.exceptions import RedisError


class Lines:
    """The connections of one blocking redis-py pool; safe to share between threads, and across a fork.

    ``hold`` says whether idle ones may be kept from the pool: not from one that others use, or that itself watches
    where its connections lead.
    """

    def __init__(self, pool: Any, hold: bool) -> None:
        self.pool = pool
        self._hold = hold
        self._pid = os.getpid()
        self._idle: list[Any] = []  # append and pop are atomic

    def take(self) -> Any:
        """Take a connection with nothing unread on it."""
        if self._pid != os.getpid():  # those of the parent stay its own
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

    def give(self, connection: Any) -> None:
        """Give a connection back, with nothing unread on it."""
        if self._hold and connection.pid == os.getpid() == self._pid:
            self._idle.append(connection)
        else:
            self.pool.release(connection)

    def rest(self) -> None:
        """Give every idle connection to the pool."""
        while self._idle:
            try:
                connection = self._idle.pop()
            except IndexError:
                return
            self.pool.release(connection)
