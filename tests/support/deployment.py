"""Servers that run with the configuration files in ``deploy/redis/``."""

import shlex
import time
from pathlib import Path

from tests.support.servers import HOST, SentinelTrio, Server, free_port, wait_until

CONFIGS = Path(__file__).parents[2] / "deploy" / "redis"
RECOVERY_SECONDS = 180  # Sentinel repeats a tied election after two minutes


def read_directives(path: Path) -> list[str]:
    """Return a configuration file's lines, without comments and blank lines."""
    return [line for line in path.read_text("utf-8").splitlines() if line and not line.startswith("#")]


def configure_server(binary: str, directory: Path, name: str, *options: str) -> Server:
    """Return a server that uses a shipped configuration, with a local address and directory.

    The file is not included, because after a `CONFIG REWRITE` its port would override ours.
    """
    return Server(binary, directory, *_read_options(name), *options, port=free_port())


def _read_options(name: str) -> list[str]:
    lines = [line for line in read_directives(CONFIGS / name) if not line.startswith(("bind ", "port "))]
    return [word for line in lines for word in shlex.split(f"--{line}")]


class ConfiguredSentinels(SentinelTrio):
    """A Sentinel deployment that uses the shipped files. `options` override those of the servers."""

    sentinel_secret: Path | None = None  # a file that the sentinels include; set it before start()

    def __init__(self, binary: str, directory: Path, *options: str) -> None:
        super().__init__(binary, directory)
        self.primary = configure_server(binary, directory, "sentinel/server.conf", *options)
        self.replica = configure_server(binary, directory, "sentinel/server.conf", *options)
        self.servers = [*self.sentinels, self.replica, self.primary]

    def _sentinel_options(self) -> tuple[str, ...]:
        options = _read_options("sentinel/sentinel.conf")
        if self.sentinel_secret:
            options = ["--include", str(self.sentinel_secret), *options]
        return tuple(str(self.primary.port) if word == "6379" else word for word in options)


class SentinelGroup(ConfiguredSentinels):
    """A primary, two replicas and three sentinels, as the shipped files advise."""

    replica_count = 2

    def __init__(self, binary: str, directory: Path, *options: str) -> None:
        super().__init__(binary, directory, *options)
        second_replica = configure_server(binary, directory, "sentinel/server.conf", *options)
        self.nodes = [self.primary, self.replica, second_replica]
        self.servers = [*self.sentinels, *self.nodes]

    def _start(self) -> None:
        self.primary.start()
        self.nodes[2].start()
        self.nodes[2].call("REPLICAOF", HOST, self.primary.port)
        self.nodes[2].call("CONFIG", "REWRITE")
        wait_until(lambda: self._count_replicas() == 1, "the second replica follows the primary")
        super()._start()

    def await_primary(self) -> None:
        """Wait until the sentinels agree on a primary that has a replica, and so can acknowledge writes."""
        wait_until(lambda: self._find_primary() and self._count_replicas() > 0, "a primary answers", RECOVERY_SECONDS)

    def await_replicas(self) -> None:
        """Wait until the deployment can survive another kill."""
        wait_until(lambda: self._find_primary() and self._are_replicas_ready(), "two replicas", RECOVERY_SECONDS)

    def _are_replicas_ready(self) -> bool:
        # The primary calls a replica online while it still loads the snapshot, and so refuses Sentinel's commands.
        replicas = (node for node in self.nodes if node is not self.primary)
        return self._count_replicas() == 2 and all(
            node.call("INFO", "replication").get("master_link_status") == "up" for node in replicas
        )

    def _find_primary(self) -> bool:
        time.sleep(0.2)  # faster polling would take CPU from the recovery
        for node in self.nodes:
            if node.running and self._agree(node):
                self.primary = node
                return True
        return False

    def _count_replicas(self) -> int:
        info = self.primary.call("INFO", "replication")
        return sum(info[f"slave{index}"]["state"] == "online" for index in range(info["connected_slaves"]))
