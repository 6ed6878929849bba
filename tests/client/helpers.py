"""Constants and server statistics shared by the client tests."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.proxy import Address
from tests.support.queue import Queue

MIB = 2**20
JOB = {"kind": "k", "project": "p"}
TIMEOUT = 60  # Seconds. Only a failing test waits this long.

each_topology = pytest.mark.parametrize("engine", ["memory", "embedded", "cluster", "sentinel"], indirect=True)


def server_address(queue: Queue) -> Address:
    options = queue.connection_options
    return options.get("path") or (options["host"], options["port"])


def flush_scripts(queue: Queue) -> None:
    queue.command("SCRIPT", "FLUSH")
    queue.command("FUNCTION", "FLUSH")


def server_stat(queue: Queue, name: str) -> int:
    """Return a counter from the server's INFO."""
    return int(re.findall(rf"\n{name}:(\d+)", queue.command("INFO").decode())[0])


@contextmanager
def count_commands(queue: Queue) -> Iterator[Counter[str]]:
    """Count the commands that the server runs during the block, including those inside scripts."""

    def read() -> Counter[str]:
        stats = re.findall(r"cmdstat_(\S+):calls=(\d+)", queue.command("INFO", "commandstats").decode())
        return Counter({name: int(calls) for name, calls in stats if name != "info"})

    before = read()
    commands: Counter[str] = Counter()
    yield commands
    commands.update(read() - before)
