"""The base class of all routes to a server, and how they create connections."""

import math
import re
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any

import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError

from shampoo_queue.contract.errors import (
    ACL_ADVICE,
    EngineError,
    MismatchError,
    Unavailable,
    connection_failed,
)
from shampoo_queue.transport.retry import is_host_mismatch
from shampoo_queue.transport.urls import Address, redacted
from shampoo_queue.util.masking import mask_url_secrets
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

# A server's address. It is None for a Unix socket, an in-memory server or the caller's own pool, and while the primary
# is still unknown.
Node = Address | None

GREETING_SECONDS = 0.5
_PROTECTED_MODE = "running in protected mode"  # as Redis and Valkey word it
DEFAULT_OPTIONS = {
    # This limits a call instead of `retry_seconds` in three cases: the call has `retry_seconds=0`, and may then wait
    # twice this long after a failed connection; a blocking client sends more than the socket's buffer holds; or the
    # user's own blocking `redis.Redis` has to open a connection.
    "socket_timeout": 5.0,
    "socket_connect_timeout": 5.0,
    "protocol": 2,
    # Without this, redis-py reads its version from the package's metadata for each new connection.
    "driver_info": redis.DriverInfo(lib_version=redis.__version__),
    # Set the pool's limit so high that only the server's limit matters. Every thread and every blocking call needs its
    # own connection.
    "max_connections": 65_536,
}


def create_pool(library: Any, node: Node, options: dict[str, Any]) -> Any:
    # redis-py must not retry: it cannot distinguish "never sent" from "outcome unknown".
    options = {**DEFAULT_OPTIONS, **options, "retry": library.retry.Retry(NoBackoff(), 0)}
    if options.pop("ssl", False):
        options["connection_class"] = library.SSLConnection
    if "path" in options:
        options.pop("socket_keepalive", None)  # for TCP only
        return library.ConnectionPool(**options | {"connection_class": library.UnixDomainSocketConnection})
    if node:
        options["host"], options["port"] = node
    return library.ConnectionPool(**options)


@lru_cache(maxsize=256)
def warn_once(warning: str) -> None:
    """Log a warning once per process, however many clients connect to the server."""
    log.warning(warning)


def start_thread(function: Callable[..., None], *arguments: Any, may_block: bool = True) -> threading.Thread:
    """Call a function that may hang on the network in a thread, which does not keep the process alive.

    If no thread can start, call it in this one, or raise `RuntimeError` if ``may_block`` is false.
    """
    thread = threading.Thread(target=function, args=arguments, name="shampoo-connect", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # the interpreter is exiting, or out of threads
        if not may_block:
            raise
        function(*arguments)
    return thread


class Route:
    """The way to a profile's server, by default at a fixed address.

    Only `start`, `recover`, `close` and `read_greeting` may block.
    """

    connect_retries = 0
    in_cluster = False
    in_memory = False
    may_cache_connections = True  # whether idle connections may stay checked out of their pool
    recovery_blocks = False  # whether `recover` can block
    located = True  # whether `node` is known
    node: Node = None  # the node that stores the profile
    global_node: Node = None  # the node that stores the keys outside all profiles

    def __init__(self, library: Any, url: str, options: dict[str, Any], node: Node = None) -> None:
        self._library = library  # `redis` or `redis.asyncio`
        self.url = url  # with its secrets
        self._options = options
        self.node = self.global_node = node
        self.name = redacted(url)  # the URL without secrets, for messages
        # Building a connection also makes an invalid option fail now, and not on first use.
        self.socket_timeout = self.create_pool(node).make_connection().socket_timeout

    @property
    def max_block_seconds(self) -> float:
        """The longest that a command may block, so that it returns before the socket times out."""
        return 0.8 * (self.socket_timeout or math.inf)

    def create_pool(self, node: Node) -> Any:
        """Return a redis-py connection pool for a node, without connecting."""
        return create_pool(self._library, node, self._options)

    def may_fail_over(self) -> bool:
        """Return whether waiting may reveal another primary."""
        return False

    def search(self) -> None:
        """Start to look for the primary in the background."""

    def before_connecting(self) -> None:
        """Start a search, if a new connection needs one."""

    def is_searching(self) -> bool:
        """Return whether a search for the primary is running, and callers should wait for its result."""
        return False

    def search_error(self) -> Exception:
        """Return why the route is not `located`."""
        raise NotImplementedError

    def end_search(self) -> None:
        """Close the connections that were kept for the next search."""

    def start(self) -> None:
        """Start the server, if it belongs to this route."""

    def close(self) -> None:
        """Release whatever `start` or a search acquired."""

    def record_failure(self, node: Node) -> None:
        """Record that a node was unreachable, silent or unfit to be the primary."""

    def recover(self, error: Exception) -> None:
        """Try to locate or restart the server after a failed attempt."""

    def read_greeting(self, error: Exception) -> Exception:
        """Connect once more and only read. Return the refusal of protected mode, or else ``error``.

        A server in that mode sends its reason and hangs up. redis-py loses the reason if it has written meanwhile.
        """
        if self.node and not self._options.get("ssl"):
            with suppress(OSError), socket.create_connection(self.node, GREETING_SECONDS) as connection:
                if connection.recv(1024).startswith(b"-DENIED"):
                    return redis.ConnectionError(_PROTECTED_MODE)
        return error

    def explain(self, error: Exception) -> EngineError | Unavailable:
        """Describe a failure to connect in one line, without secrets."""
        text = mask_url_secrets(str(error), self.url)
        if re.search("NOPERM|no permissions to", text, re.IGNORECASE):
            return EngineError(f"{self.name}: the Redis user lacks a permission ({text}); {ACL_ADVICE}")
        if isinstance(error, AuthenticationError) or re.search(r"NOAUTH|WRONGPASS|invalid username", text):
            return EngineError(f"{self.name} rejected the user name or password ({text}): correct it in the URL")
        if _PROTECTED_MODE in text:
            return EngineError(
                f"{self.name} is in protected mode, so it accepts only clients on its own machine: "
                "give it a password, and put that in the URL"
            )
        if "client-side caching" in text:
            return MismatchError(f"{self.name}: remove cache_config and cache from this redis-py client ({text})")
        if re.search("DB index|SELECT is not allowed", text):
            return MismatchError(f"{self.name} has no such db ({text}): correct the database number")
        if re.search("NOPROTO|unknown command .HELLO", text):
            return MismatchError(f"{self.name} does not support protocol 3 ({text}): remove that option")
        if isinstance(error, WrongDeploymentError):
            return MismatchError(f"{self.name}: {text}")
        if is_host_mismatch(error):
            advice = "use a host that the certificate lists, or set ssl_check_hostname=false for an alias or a tunnel"
            text = f"{text.rstrip('.')}; {advice}"
        if text.startswith("Timeout reading") and not self._options.get("ssl") and "path" not in self._options:
            # Some TLS servers never answer a plaintext client, because they keep waiting for a handshake.
            text += "; if the server needs TLS, use rediss://"
        return connection_failed(f"cannot reach {self._describe_target()}: {text}")

    def _describe_target(self) -> str:
        """Return what the client is trying to reach, for an error message."""
        return self.name


class WrongDeploymentError(redis.ConnectionError):
    """A server replies, but is not the sentinel or cluster node that the URL describes.

    At startup this is reported as a `MismatchError`. Later it is treated as an outage.
    """
