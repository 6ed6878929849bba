"""A server under load is flushed, filled, blocked, stopped and cut off; every call is carried out, and once."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from random import Random

import pytest

from tests.project.deploy.load import peopled
from tests.project.deploy.test_many_slots import judge
from tests.support.servers import Server
from tests.system.faults.conftest import Open, Start
from tests.system.faults.stubborn import Stubborn
from tests.system.faults.test_failover import without_primary, without_replicas
from tests.system.faults.test_long_scripts import busy
from tests.system.faults.test_memory_limit import fill, make_room


@contextmanager
def full(server: Server) -> Iterator[None]:
    fill(server)
    yield
    make_room(server)


@contextmanager
def stopped(server: Server) -> Iterator[None]:
    server.pause()
    yield
    server.resume()


def mended(disturb: Callable[[Server], Callable[[], object]]) -> Callable[[Server], AbstractContextManager[None]]:
    """Make a fault of what disturbs a server and gives what mends it."""

    @contextmanager
    def fault(server: Server) -> Iterator[None]:
        mend = disturb(server)
        yield
        mend()

    return fault


# What lasts until somebody mends it, with the words in which calls are refused meanwhile.
LASTING: dict[str, Callable[[Server], AbstractContextManager[None]]] = {
    "out of memory": full,
    "busy with a long script": busy,
    "the request timed out": stopped,
    "too few replicas": mended(without_replicas),
    "a replica and takes no writes": mended(without_primary),
}
# What is over at once, and so comes many times in a row.
PASSING = {"flush": ("SCRIPT", "FLUSH"), "cut": ("CLIENT", "KILL", "TYPE", "normal")}


@pytest.mark.parametrize("rounds", [1, pytest.param(20, marks=[pytest.mark.slow, pytest.mark.timeout(600)])])
def test_whatever_befalls_a_server_under_load_every_call_is_carried_out_once(
    rounds: int, start: Start, opened: Open
) -> None:
    server = start("--lua-time-limit", "20", "--maxmemory-policy", "noeviction")
    queue = opened(server.url)
    peopled(queue)
    faults = [*LASTING, *PASSING] * rounds
    Random(rounds).shuffle(faults)
    with Stubborn(f"{server.url}?socket_timeout=0.5", queue.profile) as load:
        for name in faults:
            if name in LASTING:
                with LASTING[name](server):
                    load.meet(name)
            else:
                for _ in range(20):
                    server.call(*PASSING[name])
            load.go_on(2)
    judge(queue, load)
