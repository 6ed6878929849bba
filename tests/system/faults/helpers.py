"""Fixture types, parametrizations and assertions shared by the fault tests."""

import gc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest

from shampoo_queue.contract.errors import Unavailable
from tests.support.client_modes import MODES
from tests.support.proxy import Kind
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until
from tests.support.writes import ALL_WRITES, Scenario, Session, select_writes

Connect = Callable[..., Session]
OpenScenario = Callable[[str], Scenario]
StartServer = Callable[..., Server]

FSYNC_ALWAYS = ("--appendonly", "yes", "--appendfsync", "always")

both_modes = pytest.mark.parametrize("mode", MODES, indirect=True)
both_servers = pytest.mark.parametrize("binary", ["valkey", "redis"], indirect=True)
every_write = pytest.mark.parametrize("write", ALL_WRITES, ids=str)


def each_write(*names: str) -> pytest.MarkDecorator:
    """Parametrize ``write`` with the named writes."""
    return pytest.mark.parametrize("write", select_writes(*names), ids=str)


def each_fault(*kinds: Kind) -> pytest.MarkDecorator:
    """Parametrize ``kind`` with proxy faults."""
    return pytest.mark.parametrize("kind", kinds, ids=lambda kind: kind.name)


@contextmanager
def unchanged(queue: Queue) -> Iterator[None]:
    """Assert that the block changes no key of the profile."""
    before = queue.contents()
    yield
    assert queue.contents() == before


@contextmanager
def rejected(reason: str) -> Iterator[None]:
    """Assert that the block raises a retryable `Unavailable` for a call that is known not to have run."""
    with pytest.raises(Unavailable, match=reason) as raised:
        yield
    assert (raised.value.retryable, raised.value.outcome_unknown) == (True, False)


@contextmanager
def no_leaked_connections(servers: Sequence[Server]) -> Iterator[None]:
    """Assert that the block closes every connection it opens, without help from the garbage collector."""

    def connections() -> set[tuple[int, str]]:
        # Unlike Redis 7.0, Valkey reports the library, which separates clients from replicas and sentinels.
        return {
            (server.port, line.split()[0])
            for server in servers
            for line in server.call("CLIENT", "LIST").splitlines()
            if "lib-name=redis-py" in line and "cmd=client|list" not in line
        }

    before = connections()
    assert before, "the scenario's own connection must be visible"
    gc.disable()
    try:
        yield
        wait_until(lambda: connections() <= before, "all new connections are closed", 10)
    finally:
        gc.enable()


def wait_for_replication(replica: Server, primary: Server) -> None:
    """Wait until the replica has everything that the primary has now."""
    offset = primary.call("INFO", "replication")["master_repl_offset"]

    def caught_up() -> bool:
        info = replica.call("INFO", "replication")
        return bool(info.get("master_link_status") == "up" and info["slave_repl_offset"] >= offset)

    wait_until(caught_up, "the replica has caught up")


def replicate(replica: Server, primary: Server) -> None:
    """Make one server a replica of another, and wait until it has caught up."""
    replica.call("REPLICAOF", primary.host, primary.port)
    wait_for_replication(replica, primary)
