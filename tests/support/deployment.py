"""Servers that run with the configuration files in ``deploy/redis/``."""

from __future__ import annotations

import shlex
from pathlib import Path

from tests.support.servers import SentinelTrio, Server, free_port

CONFIGS = Path(__file__).parents[2] / "deploy" / "redis"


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
