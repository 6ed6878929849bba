"""Hide the differences between the supported versions of redis-py, from 5.2 on."""

import ipaddress
from collections.abc import Awaitable
from functools import cache
from typing import Any

import redis

from shampoo_queue.transport.urls import Address
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

# The arguments for `pool.get_connection`. Before 5.3, redis-py requires a command name there, but does not use it. From
# 5.3, passing a name is deprecated.
GET_CONNECTION_ARGS = ("PING",) if redis.VERSION < (5, 3) else ()

# A value of the option `ssl_check_hostname`. `choose_hostname_check` turns it into true for a host name, and false for
# an IP address.
_CHECK_NAMES_ONLY = object()


def has_unread_data(connection: Any) -> Awaitable[bool]:
    """Return whether an asyncio connection has data to read. Before redis-py 8, the method has another name."""
    can_read = getattr(connection, "can_read", None) or connection.can_read_destructive
    result: Awaitable[bool] = can_read()
    return result


def can_poll_again(connection: Any) -> bool:
    """Return whether a blocking connection's `can_read` is safe after the first reply of a pipeline.

    If the client decodes responses, redis-py 5 decodes a further reply that is already buffered. We need its raw bytes.
    """
    return not connection.encoder.decode_responses


def get_cluster_settings(client: Any) -> dict[str, Any]:
    """Return the connection settings of a cluster client, which keeps them in itself or in its node manager."""
    settings: dict[str, Any] = getattr(client, "connection_kwargs", None) or client.nodes_manager.connection_kwargs
    return settings


def check_client_cache(pool: Any) -> None:
    """Raise a connection error if a pool has client-side caching, and this version cannot do that with hiredis."""
    if getattr(pool, "cache", None) is None:
        return
    try:
        pool.release(pool.get_connection(*GET_CONNECTION_ARGS))
    except AttributeError:
        raise redis.ConnectionError(f"redis-py {redis.__version__} lacks client-side caching with hiredis") from None


def default_hostname_check(options: dict[str, Any], *, announces_nodes: bool) -> None:
    """Have TLS check that the certificate names the host, as redis-py does by default from version 6.

    With Sentinel and Cluster, skip the check for nodes that are reached by IP address. Few certificates list IP
    addresses, and the mismatch might show only at a failover, when the new primary is announced by its IP address.
    """
    if options.get("ssl") and redis.VERSION < (6,):
        options.setdefault("ssl_check_hostname", _CHECK_NAMES_ONLY if announces_nodes else True)


def choose_hostname_check(options: dict[str, Any], node: Address | None) -> None:
    """Settle for one node the check that `default_hostname_check` has left open."""
    if options.get("ssl_check_hostname") is not _CHECK_NAMES_ONLY:
        return
    is_exempt = node is not None and _is_ip_address(node[0])
    options["ssl_check_hostname"] = not is_exempt
    if is_exempt:
        warn_of_unchecked_addresses()


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@cache
def warn_of_unchecked_addresses() -> None:
    """Log the warning once per process, however many nodes and clients there are."""
    log.warning(
        "with redis-py 5, a Sentinel or Cluster node that is reached by IP address may show any host's certificate: "
        "add ssl_check_hostname=true to the URL if the certificates list those addresses, "
        "or ssl_check_hostname=false to check no host"
    )
