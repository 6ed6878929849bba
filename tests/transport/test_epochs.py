"""When a client follows sentinels whose epoch is lower than that of its primary."""

import asyncio
from threading import Timer

import pytest

from shampoo_queue import Unavailable
from shampoo_queue.storage.protocol import Command, run_step
from shampoo_queue.transport import discovery
from shampoo_queue.util.clock import now
from tests.support.client_modes import ClientMode
from tests.support.proxy import Kind, Proxy
from tests.support.servers import HOST, Server, wait_until
from tests.transport.helpers import Sentinel, StartServer, run_one_job, use_connections

pytestmark = pytest.mark.integration


class Group:
    """A client whose three sentinels name the server behind a proxy, at epoch 7. ``other`` takes writes too."""

    def __init__(self, start_server: StartServer, proxy: Proxy, mode: ClientMode) -> None:
        self.skipped_seconds = 0.0
        self.other = start_server()
        # The quorum of 9 rules out a failover.
        options = f"--sentinel monitor service {HOST} {proxy.port} 9 --sentinel config-epoch service 7".split()
        self.sentinels = [start_server(*options, server_class=Sentinel) for _ in range(3)]
        hosts = ",".join(f"{HOST}:{sentinel.port}" for sentinel in self.sentinels)
        self.shampoo = mode.connect(f"redis+sentinel://{hosts}/service")
        self.route = self.shampoo.transport.route
        run_one_job(self.shampoo)

    def name_other(self, count: int) -> None:
        """Make that many sentinels name the other server at epoch 0, and stop the rest. Earlier reports expire."""
        for sentinel in self.sentinels[:count]:
            sentinel.call("SENTINEL", "REMOVE", "service")
            sentinel.call("SENTINEL", "MONITOR", "service", HOST, self.other.port, 9)
        for sentinel in self.sentinels[count:]:
            sentinel.kill()
        self.skipped_seconds += 60

    def search(self) -> None:
        """Ask the sentinels, as a new connection does, and wait for all of them."""
        self.route.search()
        for query in self.route._queries.values():
            query.join()

    def writes_to_other(self) -> bool:
        run_one_job(self.shampoo)
        return bool(self.other.call("DBSIZE"))


@pytest.fixture
def group(start_server: StartServer, proxy: Proxy, mode: ClientMode, monkeypatch: pytest.MonkeyPatch) -> Group:
    group = Group(start_server, proxy, mode)
    monkeypatch.setattr(discovery, "now", lambda: now() + group.skipped_seconds)
    return group


@pytest.mark.parametrize(("votes", "is_followed"), [(1, False), (2, True)])
def test_working_primary_is_left_only_for_a_majority(group: Group, votes: int, is_followed: bool) -> None:
    group.name_other(votes)
    group.search()
    assert group.writes_to_other() == is_followed


@pytest.mark.parametrize("seconds", [0, 1], ids=["prompt", "late"])
def test_one_broken_connection_is_no_reason_to_leave(group: Group, proxy: Proxy, seconds: float) -> None:
    group.name_other(1)
    group.search()
    cut = Timer(seconds, proxy.plan(Kind.SWALLOW).release)
    cut.start()
    assert not group.writes_to_other()
    cut.join()


@pytest.mark.parametrize("setting", ["maxclients", "requirepass"])
def test_primary_that_turns_new_connections_away_is_kept(
    group: Group, server: Server, proxy: Proxy, setting: str
) -> None:
    group.name_other(1)
    with server.client() as admin:
        admin.config_set(setting, 1)
        proxy.cut()
        with pytest.raises(Unavailable):
            group.shampoo.client("c").lane_list()
    assert group.route.node == (HOST, proxy.port)


def test_earlier_outage_is_no_reason_to_leave(group: Group, proxy: Proxy) -> None:
    proxy.plan(Kind.SWALLOW)
    run_one_job(group.shampoo)
    group.name_other(1)
    group.search()
    assert not group.writes_to_other()


@pytest.mark.parametrize("fault", ["gone", "silent", "demoted", "without replicas"])
def test_one_sentinel_is_enough_once_the_primary_fails(group: Group, server: Server, fault: str) -> None:
    group.name_other(1)
    if fault == "gone":
        server.kill()
    elif fault == "silent":
        server.pause()
    elif fault == "demoted":
        server.call("REPLICAOF", HOST, 1)
    else:
        server.call("CONFIG", "SET", "min-replicas-to-write", 1)
    assert group.writes_to_other()


def test_primary_is_left_if_new_and_old_connections_break(
    group: Group, server: Server, proxy: Proxy, mode: ClientMode
) -> None:
    with server.client() as admin:
        use_connections(group.shampoo, mode, admin, 4)
    group.name_other(1)
    group.search()
    proxy.target = (HOST, 1)  # only for new connections
    proxy.plan(Kind.LOSE_REQUEST)
    proxy.plan(Kind.LOSE_REQUEST)
    assert group.writes_to_other()


@pytest.mark.parametrize("mode", ["async"], indirect=True)
def test_silent_primary_is_left_although_the_caller_gave_up(group: Group, server: Server, mode: ClientMode) -> None:
    group.name_other(1)
    server.pause()
    with pytest.raises(TimeoutError):
        mode.runner.run(asyncio.wait_for(group.shampoo.transport.run(run_step(Command(("PING",)))), 1.5))
    wait_until(lambda: group.route.node == (HOST, group.other.port), "the route changes", 10)
