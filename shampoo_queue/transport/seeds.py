"""The connections to seeds, which are the sentinels or cluster nodes that a client asks where the primary is.

A waiting client asks each seed up to four times a second. With TLS, it keeps the connection between those queries.
Otherwise the handshakes of a fleet could keep the sentinels too busy to fail over. Without TLS, connecting is cheap, so
each query has a connection of its own.
"""

import math
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from threading import Timer
from typing import Any

import redis
from redis.exceptions import AuthenticationError, ResponseError

from shampoo_queue.transport.route import WrongDeploymentError, create_pool
from shampoo_queue.transport.urls import Address
from shampoo_queue.util.clock import now
from shampoo_queue.util.jitter import uniform

KEEP_SECONDS = 5.0  # how long a connection stays open for the next query
SWEEP_SECONDS = 1.0  # how often to look for connections that have been unused for that long
REPLY_SECONDS = 5.0  # the longest wait for a reply on a kept connection, which may have died silently
# A connection that stays in use is replaced after a random time in this range. Otherwise a seed's name or load balancer
# could tie the client to an outdated sentinel for good. The time is random so that a fleet's handshakes are spread out.
LIFETIME_SECONDS = (60.0, 120.0)

Commands = Sequence[tuple[str, ...]]


@dataclass(slots=True)
class _Link:
    """A redis-py connection to a seed. It belongs to the thread that has popped it from a dict of `SeedClient`."""

    connection: Any
    seed: Address
    is_anonymous: bool
    used_at: float = -math.inf
    replace_at: float = -math.inf


class SeedClient:
    """Sends commands to seeds, and owns the connections to them. Safe to share between threads and across a fork.

    It has no lock, because a forked child could inherit one that is held. A race only costs an extra connection.

    Args:
        tries_anonymous: Whether to connect again without credentials if a seed rejects them.
    """

    def __init__(self, options: dict[str, Any], *, tries_anonymous: bool = False) -> None:
        self._options = options | {"protocol": 2}
        self._tries_anonymous = tries_anonymous
        self._kept: dict[Address, _Link] = {}
        # Closed links are reused, by seed and `is_anonymous`. Only the cyclic garbage collector frees a redis-py
        # connection's read buffer, so the hundreds of queries during an outage would pile up memory.
        self._closed: dict[tuple[Address, bool], _Link] = {}
        self._disconnects = 0  # counts the calls of `disconnect`, so that a query can tell if it overlapped one
        self._sweeper: Timer | None = None
        self._pid = os.getpid()

    def send(self, seed: Address, *commands: tuple[str, ...]) -> list[Any]:
        """Return the undecoded replies to some commands."""
        self._reset_if_forked()
        disconnects = self._disconnects
        link, replies = self._query(seed, commands)
        if self._options.get("ssl") and disconnects == self._disconnects and now() < link.replace_at:
            self._keep(link)
        else:
            self._close(link)
        return replies

    def disconnect(self) -> None:
        """Close the kept connections. A query that is running closes its own when it ends."""
        self._reset_if_forked()
        self._disconnects += 1
        if sweeper := self._sweeper:
            sweeper.cancel()
        self._sweeper = None
        self._close_kept()

    def disconnect_from(self, seed: Address) -> None:
        """Close the connection that is kept to one seed, if there is one."""
        if link := self._kept.pop(seed, None):
            self._close(link)

    def _query(self, seed: Address, commands: Commands) -> tuple[_Link, list[Any]]:
        """Return the first link that works, which is still open, and its replies."""
        if link := self._kept.pop(seed, None):
            with suppress(redis.ConnectionError, redis.TimeoutError):  # a new connection may still work
                return link, self._exchange(link, commands, was_kept=True)
        try:
            link = self._prepare_link(seed, is_anonymous=False)
            return link, self._exchange(link, commands)
        except AuthenticationError:
            if not self._tries_anonymous:
                raise
        link = self._prepare_link(seed, is_anonymous=True)
        return link, self._exchange(link, commands)

    def _prepare_link(self, seed: Address, *, is_anonymous: bool) -> _Link:
        """Return a link that is not connected yet."""
        link = self._closed.pop((seed, is_anonymous), None)
        if link is None:
            options = self._options
            if is_anonymous:
                options = options | {"username": None, "password": None}
            link = _Link(create_pool(redis, seed, options).make_connection(), seed, is_anonymous)
        link.replace_at = now() + uniform(*LIFETIME_SECONDS)
        return link

    def _exchange(self, link: _Link, commands: Commands, *, was_kept: bool = False) -> list[Any]:
        """Make one round trip. After any error, close the link, because it may have unread replies."""
        connection = link.connection
        try:
            connection.connect()
            connection.send_packed_command(connection.pack_commands(commands))
            if was_kept:
                _await_reply(connection)
            return [connection.read_response(disable_decoding=True) for _ in commands]
        except BaseException as error:
            self._close(link)
            if _is_wrong_deployment(error):
                hint = "check the scheme, the ports and the service name"
                raise WrongDeploymentError(f"{' '.join(commands[0])} failed ({error}): {hint}") from None
            raise

    def _keep(self, link: _Link) -> None:
        link.used_at = now()
        if self._kept.setdefault(link.seed, link) is not link:  # another thread has asked the same seed
            self._close(link)
        self._schedule_sweep()

    def _close(self, link: _Link) -> None:
        link.connection.disconnect()
        self._closed[link.seed, link.is_anonymous] = link

    def _close_kept(self, used_before: float = math.inf) -> None:
        for seed, link in self._kept.copy().items():
            if link.used_at < used_before:
                self.disconnect_from(seed)

    def _schedule_sweep(self) -> None:
        """Start a timer that closes unused connections, because no further query may come."""
        if self._sweeper or not self._kept:
            return
        sweeper = self._sweeper = Timer(SWEEP_SECONDS, self._sweep)
        sweeper.daemon = True
        try:
            sweeper.start()
        except RuntimeError:  # the interpreter is exiting, or out of threads
            self.disconnect()

    def _sweep(self) -> None:
        self._sweeper = None
        self._close_kept(used_before=now() - KEEP_SECONDS)
        self._schedule_sweep()

    def _reset_if_forked(self) -> None:
        """In a forked child, drop the parent's timer and links. redis-py leaves their sockets working in the parent."""
        if self._pid != os.getpid():
            self._sweeper = None
            self._close_kept()
            self._closed.clear()
            self._pid = os.getpid()


def _await_reply(connection: Any) -> None:
    seconds = min(REPLY_SECONDS, connection.socket_timeout or math.inf)
    if not connection.can_read(seconds):
        raise redis.TimeoutError("no reply")


def _is_wrong_deployment(error: BaseException) -> bool:
    if not isinstance(error, ResponseError):
        return False
    return bool(re.search("unknown command|cluster support disabled|No such master", str(error)))
