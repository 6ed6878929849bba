"""One server with the ACL users of two source trees, and the processes that connect to it."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import click

from tests.support.servers import HOST, Server, free_port, valkey
from tests.system.upgrade.fleet import CLI, Fleet, UpgradeFailed, is_listening

PREFIX = "shampoo:{default}:"
ROLES = ("client", "server", "operator")
REDIS_CLI_STATUS = ("FCALL", "shampoo_status", 1, "default")
OPTIONAL_PERMISSIONS = {"acl|dryrun", "config|get", "function|load", f"{PREFIX}cli"}


def read_rule(tree: Path, role: str) -> list[str]:
    """Return the words of a source tree's ACL rule for a role."""
    rule = (tree / f"deploy/redis/{role}.acl").read_text().partition("#PASSWORD")[2]
    return rule.replace("PROFILE", "default").split()


@contextmanager
def deploy(trees: dict[str, Path], folder: Path) -> Iterator[Deployment]:
    """Start an empty server in a new folder. The end of the block stops it, and every process."""
    folder.mkdir()
    with Server(valkey(), folder, "--appendonly", "yes") as redis, closing(Fleet(trees, folder)) as fleet:
        yield Deployment(redis, fleet, trees)


class Deployment:
    """A process's name begins with its version. Its route is a role, a Redis user or a server's name.

    Attributes:
        urls: The URL of each Redis user and server.
        token: The access token of the processes that connect over HTTP.
    """

    def __init__(self, redis: Server, fleet: Fleet, trees: dict[str, Path]) -> None:
        self.redis = redis
        self.fleet = fleet
        self.urls = {"admin": redis.url}
        self.token = ""
        for version, tree in trees.items():
            for role in ROLES:
                user = f"{version}-{role}-rule"
                redis.call("ACL", "SETUSER", user, "on", f">{user}", *read_rule(tree, role))
                self.urls[user] = redis.url.replace("redis://", f"redis://{user}:{user}@")

    def start(self, name: str, route: str, *arguments: str) -> None:
        click.echo(f"starting {name}", err=True)
        version = name.partition("-")[0]
        url = self.urls[f"{version}-{route}-rule" if route in ROLES else route]
        self.fleet.start(name, version, url, *arguments, token=self.token if url.startswith("http") else "")

    def run(self, name: str, route: str, *arguments: str) -> str:
        """Return the output of a process, which must succeed."""
        self.start(name, route, *arguments)
        return self.fleet.finish(name)

    def serve(self, name: str) -> None:
        port = free_port()
        self.urls[name] = f"http://{HOST}:{port}"
        self.start(name, "server", *CLI, "serve", f"--port={port}")
        self.fleet.wait_until(lambda: is_listening(port), f"{name} listens")

    def check_denials(self) -> None:
        """The ACL rules must have allowed every call that a process needs."""
        with self.redis.client(decode_responses=True) as client:
            denials: Any = client.acl_log(128)
        denied = {entry["object"] for entry in denials} - OPTIONAL_PERMISSIONS
        if denied:
            raise UpgradeFailed(f"the ACL rules deny {sorted(denied)}")
