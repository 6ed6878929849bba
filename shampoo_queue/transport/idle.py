"""Decide which idle connection a call takes, and when to replace one. This module does no I/O.

When a server moves or a NAT forgets its connections, all idle connections die together, often in silence. Trying them
one by one would use up ``retry_seconds``. So once a connection has failed, those that were idle then are *stale*, and
a call tries a new connection before it takes a stale one.

A stale connection is replaced only after a new one has worked. At ``maxclients``, after a password change or without
DNS, the stale connections are the only way to the server.
"""

from contextlib import suppress
from typing import Any


class IdleConnections:
    """The idle connections to one server.

    Threads share this without a lock. A connection is taken out by one atomic operation, so only one thread gets it.
    """

    def __init__(self) -> None:
        # Both have the most recently used connection last.
        self._stale: list[Any] = []
        self._trusted: list[Any] = []
        self.trial_failed = False  # whether a trial has failed, and no connection has worked since

    def __len__(self) -> int:
        return len(self._stale) + len(self._trusted)

    def add(self, connection: Any) -> None:
        """Keep a connection that has just worked."""
        self.trial_failed = False
        self._trusted.append(connection)

    def take(self) -> Any:
        """Remove and return the most recently used connection that is not stale, or None."""
        try:
            return self._trusted.pop()
        except IndexError:
            return None

    def mark_stale(self) -> None:
        """Make all idle connections stale, because one that was in use has failed."""
        with suppress(IndexError):
            for _ in range(len(self._trusted)):
                self._stale.append(self._trusted.pop(0))

    def needs_trial(self) -> bool:
        """Return whether only stale connections are left. If so, try a new connection, and then call `end_trial`."""
        return bool(self._stale) and not self._trusted

    def end_trial(self, worked: bool) -> Any:
        """Record whether a new connection worked. If so, remove and return a stale one for the caller to close.

        Otherwise return None, and trust the stale connections again, so that the call can go on.
        """
        self.trial_failed = not worked
        with suppress(IndexError):  # another trial or a cleanup may have emptied `_stale` meanwhile
            if worked:
                return self._stale.pop(0)
            for _ in range(len(self._stale)):
                self._trusted.insert(0, self._stale.pop())
        return None

    def list_oldest_first(self) -> list[Any]:
        """Return all the connections, without removing them."""
        return self._stale + self._trusted

    def remove(self, connection: Any) -> bool:
        """Remove a connection for the caller to close. Return False if a call has just taken it."""
        for connections in (self._stale, self._trusted):
            with suppress(ValueError):
                connections.remove(connection)
                return True
        return False
