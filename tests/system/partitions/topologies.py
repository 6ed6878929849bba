"""Redis deployments with the shipped configuration files, and one host for each server."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import redis

from tests.support.deployment import CONFIGS, RECOVERY_SECONDS
from tests.support.servers import wait_until
from tests.system.partitions.network import Host, Network

SERVER_NAME = "queue.test"


class Node:
    """A server, or a sentinel for ``monitored``. The test watches it through a Unix socket, which no cut affects."""

    def __init__(self, host: Host, config: str, monitored: Host | None = None) -> None:
        self.host = host
        text = (CONFIGS / config).read_text("utf-8")
        role = "redis"
        flags = []
        if monitored:
            text = text.replace("monitor shampoo 127.0.0.1", f"monitor shampoo {monitored.address}")
            role = "sentinel"
            flags = ["--sentinel"]
        folder = host.network.folder / f"{host.name}-{role}"
        folder.mkdir()
        text += f"bind {host.address}\nprotected-mode no\ndir {folder}\nunixsocket {folder}/socket\n"
        (folder / "redis.conf").write_text(text)
        self.url = f"unix://{folder}/socket"
        host.start(role, "redis-server", str(folder / "redis.conf"), *flags)
        wait_until(lambda: self.call("PING"), f"{role} starts on {host.name}")

    def call(self, *command: str) -> Any:
        """Run one command on a new connection."""
        with redis.Redis.from_url(self.url, decode_responses=True, socket_timeout=20) as client:
            return client.execute_command(*command)

    def takes_writes(self) -> bool:
        """Return whether this node accepts a write to the slot of the profile."""
        try:
            return bool(self.call("SET", "{default}probe", "1"))
        except redis.ResponseError:
            return False

    def await_replicas(self, count: int) -> None:
        """Wait until that many replicas have this node's data."""

        def are_online() -> bool:
            return str(self.call("INFO", "replication")).count("'online'") == count

        # Sentinels correct a replica of a deposed primary only after `failover-timeout`, which is one minute.
        wait_until(are_online, "the replicas are online", RECOVERY_SECONDS)


class Deployment(NamedTuple):
    """The clients' URL, the servers and any sentinels."""

    url: str
    nodes: list[Node]
    sentinels: Sequence[Node] = ()


def start_single(network: Network) -> Deployment:
    """Start a server that clients find by its name, and a replica, as a managed Redis has."""
    nodes = _start_replicated(network, "single.conf", replicas=1)
    move_name(nodes[0].host)
    return Deployment(f"redis://{SERVER_NAME}", nodes)


def move_name(host: Host) -> None:
    """Make the single server's name resolve to this host."""
    host.network.names.write_text(f"{host.address} {SERVER_NAME}\n")


def start_sentinel(network: Network, *, apart: bool = False) -> Deployment:
    """Start three servers and three sentinels. Each sentinel shares a server's host or, if ``apart``, has its own."""
    nodes = _start_replicated(network, "sentinel/server.conf", replicas=2)
    hosts = [node.host for node in nodes]
    if apart:
        hosts = [network.add_host(f"sentinel{number}") for number in range(3)]
    sentinels = [Node(host, "sentinel/sentinel.conf", monitored=nodes[0].host) for host in hosts]

    def knows_all(sentinel: Node) -> bool:
        view = sentinel.call("INFO", "sentinel")["master0"]
        return (view["slaves"], view["sentinels"]) == (2, 3)

    wait_until(lambda: all(map(knows_all, sentinels)), "the sentinels know each other")
    addresses = ",".join(f"{host.address}:26379" for host in hosts)
    return Deployment(f"redis+sentinel://{addresses}/shampoo/0", nodes, sentinels)


def start_cluster(network: Network) -> Deployment:
    """Start three primaries with two replicas each."""
    nodes = [Node(network.add_host(f"node{number}"), "cluster.conf") for number in range(9)]
    addresses = [f"{node.host.address}:6379" for node in nodes]
    nodes[0].host.run("redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", "2", "--cluster-yes")
    for primary in nodes[:3]:
        primary.await_replicas(2)
    return Deployment(f"redis+cluster://{','.join(addresses[:3])}", nodes)


def _start_replicated(network: Network, config: str, replicas: int) -> list[Node]:
    nodes = [Node(network.add_host(f"node{number}"), config) for number in range(1 + replicas)]
    for replica in nodes[1:]:
        replica.call("REPLICAOF", nodes[0].host.address, "6379")
    nodes[0].await_replicas(replicas)
    return nodes


TOPOLOGIES: dict[str, Callable[[Network], Deployment]] = {
    "single": start_single,
    "sentinel": start_sentinel,
    "sentinel-apart": partial(start_sentinel, apart=True),
    "cluster": start_cluster,
}
