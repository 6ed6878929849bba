"""Find the server behind a URL or a redis-py client, and find it again after a failure."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import unquote

import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.crc import key_slot
from redis.exceptions import AuthenticationError, ClusterDownError, MovedError, RedisError, ResponseError

from shampoo_queue.contract.errors import ConfigurationError, EngineError, Unavailable, connection_failed
from shampoo_queue.storage import keys
from shampoo_queue.transport.embedded import EmbeddedServer, default_path
from shampoo_queue.transport.urls import (
    Address,
    parse_multi_host,
    redacted,
    remove_secrets,
    split_multi_host,
    split_scheme,
)

Node = Address | None  # None except in a cluster

# For `pool.get_connection`. redis-py 5.2 requires a command name, which it ignores; 5.3 deprecates it.
GET_CONNECTION_ARGS = ("PING",) if redis.VERSION < (5, 3) else ()

memory_servers: dict[str, Any] = {}

_GLOBAL_SLOT = key_slot(keys.prefix(keys.GLOBAL_PROFILE).encode())
_DEFAULT_OPTIONS = {
    "socket_timeout": 5.0,
    "socket_connect_timeout": 5.0,
    "protocol": 2,
    "max_connections": 65_536,  # every thread and every blocked waiter needs one, so leave the limit to the server
}


def resolve_route(target: Any, profile: str, asynchronous: bool = False) -> Route:
    """Return the route to a profile's server, given a URL (see `urls`) or a redis-py client. This does not connect.

    Raises:
        ConfigurationError: The target is invalid.
    """
    library = redis.asyncio if asynchronous else redis
    if isinstance(target, redis.RedisCluster | redis.asyncio.RedisCluster):
        return ClusterRoute(library, type(target).__name__, *_read_cluster_client(target), profile)
    if isinstance(target, library.Redis):
        return ClientRoute(target)
    if isinstance(target, redis.Redis | redis.asyncio.Redis):
        other_class = "Shampoo" if asynchronous else "AsyncShampoo"
        raise ConfigurationError(f"pass this redis-py client to {other_class}.connect")
    if not isinstance(target, str):
        raise ConfigurationError("connect takes a URL or a redis-py client")
    try:
        return _route_from_url(library, target, profile)
    except (ValueError, TypeError, UnboundLocalError) as error:  # redis-py 6.2 raises the last for a bad protocol
        # redis-py's message may quote part of the password, so pass on only the name of an option.
        option = re.search(r"unexpected keyword argument '(\w+)'", str(error))
        if option:
            reason = f"there is no option {option[1]!r} in {library.__name__} {redis.__version__}"
        else:
            reason = "invalid host, port or option"
        hint = "percent-encode reserved characters in the user name and password: / as %2F, : as %3A"
        raise ConfigurationError(f"{redacted(target)}: {reason} ({hint})") from None


def _route_from_url(library: Any, url: str, profile: str) -> Route:
    scheme, rest = split_scheme(url)
    if scheme == "embedded":
        return EmbeddedRoute(library, unquote(rest))
    if scheme == "memory":
        return MemoryRoute(library, rest)
    if scheme.endswith("+sentinel"):
        return SentinelRoute(library, url)
    if scheme.endswith("+cluster"):
        return ClusterRoute(library, url, *parse_multi_host(url, 6379), profile)
    return Route(library, url)


def _read_cluster_client(client: Any) -> tuple[list[Address], dict[str, Any]]:
    """Return the nodes and options of a redis-py cluster client. Its own routing is unusable: it follows ASK."""
    nodes = client.get_nodes() or client.nodes_manager.startup_nodes.values()
    settings = getattr(client, "connection_kwargs", None) or client.nodes_manager.connection_kwargs
    copied = ("username", "password", "socket_timeout", "socket_connect", "protocol", "credential_provider", "ssl")
    options = {name: value for name, value in settings.items() if name.startswith(copied) and value is not None}
    if "SSL" in getattr(settings.get("connection_class"), "__name__", ""):
        options["ssl"] = True
    return [(node.host, node.port) for node in nodes], options


class Route:
    """The way to a profile's server, by default at a fixed address. All but the pool methods may block."""

    connect_retries = 0
    in_cluster = False
    in_memory = False
    may_cache_connections = True  # whether idle connections may stay checked out of their pool
    node: Node = None  # the node that stores the profile
    global_node: Node = None  # the node that stores the keys outside all profiles

    def __init__(self, library: Any, url: str, /, **options: Any) -> None:
        self._library = library  # `redis` or `redis.asyncio`
        self._url = url
        self._options = _with_defaults(library, options)
        self.name = redacted(url)  # the URL without secrets, for messages
        # Building a connection also makes an invalid option fail now, and not on first use.
        self.socket_timeout = self.create_pool(self.node).make_connection().socket_timeout

    def create_pool(self, node: Node) -> Any:
        """Return a redis-py connection pool for a node, without connecting."""
        return self._library.ConnectionPool.from_url(self._url, **self._options)

    def owned_pools(self, pool: Any) -> list[Any]:
        """Return the pools to disconnect when a pool from `create_pool` is no longer needed."""
        return [pool]

    def start(self) -> None:
        """Locate or start the server."""

    def close(self) -> None:
        """Release whatever `start` acquired."""

    def recover(self, error: Exception) -> None:
        """Try to locate or restart the server after a failed attempt."""

    def explain(self, error: Exception) -> EngineError | Unavailable:
        """Describe a failure to connect in one line, without secrets."""
        # Sentinel's message continues with the full configuration of each connection.
        text = remove_secrets(str(error).partition(" : <")[0], self._url)
        if isinstance(error, AuthenticationError) or re.search(r"NOAUTH|WRONGPASS|invalid username|NOPERM", text):
            return EngineError(f"{self.name} rejected the user name or password ({text}): correct it in the URL")
        return connection_failed(f"cannot reach {self.name}: {text}")


class Pools:
    """A route's connection pools by node, created on first use."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._pools: dict[Node, Any] = {}

    def __getitem__(self, node: Node) -> Any:
        return self._pools.get(node) or self._pools.setdefault(node, self._route.create_pool(node))

    def owned(self) -> list[Any]:
        """Return the pools to disconnect when the client closes."""
        return [owned for pool in list(self._pools.values()) for owned in self._route.owned_pools(pool)]


def _with_defaults(library: Any, options: dict[str, Any]) -> dict[str, Any]:
    # redis-py must not retry: it cannot distinguish "never sent" from "outcome unknown".
    return {**_DEFAULT_OPTIONS, **options, "retry": library.retry.Retry(NoBackoff(), 0)}


class EmbeddedRoute(Route):
    """The embedded server, started by any process that finds it not running."""

    connect_retries = 5  # the process that started the server may exit just as this one connects

    def __init__(self, library: Any, path: str) -> None:
        self._server = EmbeddedServer(path or default_path())
        super().__init__(library, "unix://", path=self._server.socket_path)
        self.name = f"embedded://{self._server.path}"  # a path has no secrets, even if it contains @ or ?

    def start(self) -> None:
        self._server.ensure()

    def close(self) -> None:
        self._server.close()

    def recover(self, error: Exception) -> None:
        if isinstance(error, redis.ConnectionError | OSError):
            self._server.ensure()


class MemoryRoute(Route):
    """A fakeredis server, shared by all clients in this process that use the same name."""

    in_memory = True
    may_cache_connections = False

    def __init__(self, library: Any, name: str) -> None:
        try:
            import fakeredis
        except ImportError:
            raise ConfigurationError("memory:// needs fakeredis: pip install 'shampoo_queue[memory]'") from None
        self._client_class: Any = fakeredis.FakeRedis if library is redis else fakeredis.FakeAsyncRedis
        self._server = memory_servers.get(name) or memory_servers.setdefault(name, fakeredis.FakeServer())
        super().__init__(library, f"memory://{name}")

    def create_pool(self, node: Node) -> Any:
        return self._client_class(server=self._server, protocol=2).connection_pool


class ClientRoute(Route):
    """The connection pool of the caller's own redis-py client, with any protocol and decoding settings."""

    may_cache_connections = False

    def __init__(self, client: redis.Redis | redis.asyncio.Redis) -> None:
        self._pool: Any = client.connection_pool
        self.in_memory = self._pool.connection_class.__module__.startswith("fakeredis")
        self.name = self._url = type(client).__name__
        # Recent versions of redis-py apply a timeout even when the option is absent.
        self.socket_timeout = self._pool.connection_kwargs.get("socket_timeout", _DEFAULT_OPTIONS["socket_timeout"])

    def create_pool(self, node: Node) -> Any:
        return self._pool

    def owned_pools(self, pool: Any) -> list[Any]:
        return []


class SentinelRoute(Route):
    """The primary of a Sentinel service."""

    may_cache_connections = False  # the pool drops its idle connections when the primary changes

    def __init__(self, library: Any, url: str) -> None:
        self._hosts, options = parse_multi_host(url, 26379)
        self._service, _, database = unquote(split_multi_host(url).path).strip("/").partition("/")
        if not self._service or (database and not database.isdigit()):
            raise ConfigurationError("a Sentinel URL must end with /SERVICE or /SERVICE/DB")
        options["db"] = int(database or 0)
        shared = ("username", "password", "ssl", "socket_")
        self._sentinel_options = {name: value for name, value in options.items() if name.startswith(shared)}
        for name in ("username", "password"):
            if f"sentinel_{name}" in options:
                self._sentinel_options[name] = options.pop(f"sentinel_{name}")
        super().__init__(library, url, **options)

    def create_pool(self, node: Node) -> Any:
        options = _with_defaults(self._library, self._sentinel_options)
        manager = self._library.Sentinel(self._hosts, sentinel_kwargs=options)
        return self._library.SentinelConnectionPool(self._service, manager, **self._options)

    def owned_pools(self, pool: Any) -> list[Any]:
        return [pool, *(sentinel.connection_pool for sentinel in pool.sentinel_manager.sentinels)]

    def explain(self, error: Exception) -> EngineError | Unavailable:
        # "No master found" hides why the sentinels did not reply, so ask each of them again.
        if isinstance(error, redis.sentinel.MasterNotFoundError | redis.asyncio.sentinel.MasterNotFoundError):
            for host, port in self._hosts:
                try:
                    with redis.Redis(host, port, **_with_defaults(redis, self._sentinel_options)) as sentinel:
                        sentinel.sentinel_masters()
                except (RedisError, OSError) as cause:
                    return super().explain(cause)
        return super().explain(error)


class ClusterRoute(Route):
    """The cluster node that owns the profile's slot.

    MOVED is followed. ASK never is: during a key-by-key migration, a script would see half a profile.
    """

    in_cluster = True
    node: Address

    def __init__(self, library: Any, url: str, seeds: list[Address], options: dict[str, Any], profile: str) -> None:
        self._seeds = list(seeds)
        self._slot = key_slot(keys.prefix(profile).encode())
        self.node = self.global_node = seeds[0]
        super().__init__(library, url, **options)

    def create_pool(self, node: Node) -> Any:
        host, port = node or self.node
        options = dict(self._options)
        if options.pop("ssl", False):
            options["connection_class"] = self._library.SSLConnection
        return self._library.ConnectionPool(host=host, port=port, **options)

    def start(self) -> None:
        failure: Exception = connection_failed(f"{self.name}: no node owns slot {self._slot} of this profile")
        for host, port in tuple(self._seeds):
            try:
                if self._read_slots(host, port):
                    return
            except RedisError as error:
                failure = error
        raise failure

    def recover(self, error: Exception) -> None:
        if isinstance(error, MovedError):
            self._assign_slots(error.slot_id, error.slot_id, (error.host or self.node[0], error.port))
        elif isinstance(error, ClusterDownError) or not isinstance(error, ResponseError):
            # Ask the failed node last: it may not reply, or be cut off and still believe that it owns the slot.
            self._seeds = sorted(self._seeds, key=lambda seed: seed == self.node)
            self.start()

    def _read_slots(self, host: str, port: int) -> bool:
        """Learn the cluster's layout from one node. Return whether the profile's slot has an owner."""
        with redis.Redis(host=host, port=port, **_with_defaults(redis, self._options)) as client:
            ranges = client.execute_command("CLUSTER SLOTS", NEVER_DECODE=True)
        for first, last, *nodes in ranges:
            addresses = [(node_host.decode() or host, node_port) for node_host, node_port, *_ in nodes]
            self._seeds += [address for address in addresses if address not in self._seeds]
            self._assign_slots(first, last, addresses[0])
        return any(first <= self._slot <= last for first, last, *_ in ranges)

    def _assign_slots(self, first: int, last: int, owner: Address) -> None:
        if first <= self._slot <= last:
            self.node = owner
        if first <= _GLOBAL_SLOT <= last:
            self.global_node = owner
