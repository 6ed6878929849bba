"""TLS connections to sentinels and cluster nodes are kept during an outage, and closed after it."""

import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from shampoo_queue import Unavailable
from shampoo_queue.transport import seeds
from shampoo_queue.transport.seeds import SeedClient
from shampoo_queue.util.clock import now
from tests.support.client_modes import ClientMode
from tests.support.servers import HOST, Server, wait_until
from tests.transport.helpers import (
    Certificates,
    Sentinel,
    StartTls,
    count_connections,
    drop_connections,
    monitor,
    run_one_job,
)

pytestmark = pytest.mark.integration

Advance = Callable[[float], None]


@pytest.fixture(autouse=True)
def advance(monkeypatch: pytest.MonkeyPatch) -> Advance:
    """Stop the clock by which connections age, and return a function that advances it."""
    steps = [now()]
    monkeypatch.setattr(seeds, "now", lambda: sum(steps))
    monkeypatch.setattr(seeds, "SWEEP_SECONDS", 0.02)
    return steps.append


def await_no_connections(server: Server) -> None:
    wait_until(lambda: count_connections(server) == 1, "only the test's own connection is left")


def count_handshakes_in_outage(mode: ClientMode, url: str, primary: Server, seed: Server) -> int:
    """Return how often a client connects to a seed while a call waits. It must hold no connection before."""
    shampoo = mode.connect(url, retry_seconds=3)
    await_no_connections(seed)
    with seed.client(single_connection_client=True) as admin:
        before = admin.info()["total_connections_received"]
        primary.pause()
        with pytest.raises(Unavailable):
            run_one_job(shampoo)
        opened = admin.info()["total_connections_received"] - before
    return int(opened)


@pytest.mark.parametrize(("credentials", "handshakes"), [("", 1), ("only-on-primary:pw@", 2)])
def test_outage_costs_a_sentinel_one_handshake_for_each_way_to_sign_in(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode, credentials: str, handshakes: int
) -> None:
    primary, primary_port = start_tls("--user", "only-on-primary", "on", ">pw", "~*", "+@all")
    sentinel, port = start_tls(*monitor(primary_port), server_class=Sentinel)
    url = f"rediss+sentinel://{credentials}{HOST}:{port}/service?{certificates.trust}"
    assert count_handshakes_in_outage(mode, url, primary, sentinel) == handshakes


def test_outage_costs_a_cluster_node_one_handshake(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode
) -> None:
    options = ("--cluster-enabled", "yes", "--tls-cluster", "yes")
    primary, primary_port = start_tls(*options)
    other, port = start_tls(*options)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    other.call("CLUSTER", "MEET", HOST, primary_port, primary.bus)
    wait_until(lambda: bool(other.call("CLUSTER", "SLOTS")), "the nodes have met")
    url = f"rediss+cluster://{HOST}:{port}?{certificates.trust}"
    assert count_handshakes_in_outage(mode, url, primary, other) == 1


def test_kept_connection_does_not_take_the_last_place_on_a_clusters_primary(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode
) -> None:
    node, port = start_tls("--cluster-enabled", "yes", "--tls-cluster", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    shampoo = mode.connect(f"rediss+cluster://{HOST}:{port}?{certificates.trust}", retry_seconds=20)
    with node.client(single_connection_client=True) as admin:
        admin.client_kill_filter(_type="normal")
        admin.config_set("maxclients", 2)

        def is_full() -> bool:
            shampoo.transport.route.search()
            return bool(admin.info()["connected_clients"] == 2)

        wait_until(is_full, "a search has taken the last place")
        run_one_job(shampoo)


def test_close_disconnects_from_the_seeds(start_tls: StartTls, certificates: Certificates, mode: ClientMode) -> None:
    primary, primary_port = start_tls()
    sentinel, port = start_tls(*monitor(primary_port), server_class=Sentinel)
    shampoo = mode.connect(f"rediss+sentinel://{HOST}:{port}/service?{certificates.trust}", retry_seconds=2)
    primary.kill()
    with pytest.raises(Unavailable):
        run_one_job(shampoo)
    wait_until(lambda: count_connections(sentinel) == 2, "a connection is kept")
    shampoo.close()
    await_no_connections(sentinel)


class Seed:
    """A TLS server and a client of it."""

    def __init__(self, start_tls: StartTls) -> None:
        self.server, port = start_tls()
        self.address = (HOST, port)
        self.client = SeedClient({"ssl": True, "ssl_cert_reqs": "none", "socket_timeout": 600})

    def ask(self) -> int:
        """Make a query, and return the ID of the connection that it used."""
        return int(self.client.send(self.address, ("CLIENT", "ID"))[0])


@pytest.fixture
def seed(start_tls: StartTls) -> Iterator[Seed]:
    seed = Seed(start_tls)
    yield seed
    seed.client.disconnect()


def test_connection_without_tls_is_not_kept(server: Server) -> None:
    client = SeedClient({})
    first, second = (client.send((HOST, server.port), ("CLIENT", "ID")) for _ in range(2))
    assert first != second


def test_unused_connection_is_closed_and_leaves_no_thread(seed: Seed, advance: Advance) -> None:
    threads = set(threading.enumerate())
    seed.ask()
    advance(6)
    await_no_connections(seed.server)
    wait_until(lambda: set(threading.enumerate()) <= threads, "the timer has ended")


def test_connection_in_use_is_replaced_after_one_to_two_minutes(seed: Seed, advance: Advance) -> None:
    used = {}
    for second in range(0, 128, 4):
        used[second] = seed.ask()
        advance(4)
    assert used[0] == used[56] != used[124]


@pytest.mark.parametrize("fault", [drop_connections, Server.restart])
def test_broken_connection_fails_no_query(seed: Seed, fault: Callable[[Server], None]) -> None:
    seed.ask()
    fault(seed.server)
    assert seed.ask() == seed.ask()


def test_silent_connection_is_replaced_before_the_socket_timeout(seed: Seed, monkeypatch: pytest.MonkeyPatch) -> None:
    first = seed.ask()
    monkeypatch.setattr(seeds, "REPLY_SECONDS", 0.05)
    # Send a command that silences the kept connection, and read no reply to it.
    with monkeypatch.context() as patch:
        patch.setattr(redis.SSLConnection, "can_read", lambda *_: True)
        patch.setattr(redis.SSLConnection, "read_response", lambda *_, **__: None)
        seed.client.send(seed.address, ("CLIENT", "REPLY", "OFF"))
    assert seed.ask() != first


def test_error_leaves_no_reply_for_the_next_query(seed: Seed) -> None:
    seed.ask()
    with pytest.raises(redis.ResponseError):
        seed.client.send(seed.address, ("ECHO",), ("ECHO", "unread"))
    assert seed.client.send(seed.address, ("ECHO", "next")) == [b"next"]


def test_query_that_outlasts_a_disconnect_keeps_no_connection(seed: Seed) -> None:
    with ThreadPoolExecutor() as pool:
        query = pool.submit(seed.client.send, seed.address, ("BLPOP", "list", "60"))
        wait_until(lambda: seed.server.call("INFO")["blocked_clients"] == 1, "the query waits")
        seed.client.disconnect()
        seed.server.call("RPUSH", "list", "item")
        assert query.result() == [[b"list", b"item"]]
    await_no_connections(seed.server)


def test_threads_get_their_own_replies_and_leak_no_connection(seed: Seed, advance: Advance) -> None:
    def echo(number: int) -> int:
        if number % 7 == 0:
            seed.client.disconnect()
        return int(seed.client.send(seed.address, ("ECHO", str(number)))[0])

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(echo, range(60))) == list(range(60))
    advance(6)
    await_no_connections(seed.server)


def test_nothing_is_kept_if_no_thread_can_close_it(seed: Seed, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Timer) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Timer, "start", refuse)
    assert seed.ask() != seed.ask()
    await_no_connections(seed.server)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@pytest.mark.parametrize("closes_first", [False, True])
def test_forked_child_leaves_the_parents_connection_alone(seed: Seed, closes_first: bool) -> None:
    parents = seed.ask()
    pid = os.fork()
    if not pid:
        try:
            if closes_first:
                seed.client.disconnect()
            os._exit(0 if seed.ask() == seed.ask() != parents else 1)
        finally:
            os._exit(2)
    assert os.waitpid(pid, 0) == (pid, 0)
    assert seed.ask() == parents
