"""How many connections a client keeps, and what it says when the server takes no more."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.transport import sync_io
from tests.support.client_modes import ClientMode
from tests.support.servers import Server, wait_until
from tests.transport.helpers import run_one_job

THREADS = 12


def run_burst(shampoo: Shampoo, admin: redis.Redis) -> None:
    """Make calls that each need a connection at the same time."""
    admin.client_pause(60_000, all=False)
    with ThreadPoolExecutor(THREADS) as threads:
        calls = [threads.submit(shampoo.client("c").job_create, kind="k", payload="") for _ in range(THREADS)]
        wait_until(lambda: admin.info()["blocked_clients"] == THREADS, "all calls are waiting")
        admin.client_unpause()
    assert all(call.result().job_id for call in calls)


@pytest.mark.costly
def test_connections_are_reused_under_load_and_closed_after_it(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    seconds = 0.0
    monkeypatch.setattr(sync_io, "now", lambda: seconds)
    monkeypatch.setattr(sync_io, "SWEEP_SECONDS", 0.001)
    with redis.Redis.from_url(server.url) as admin, Shampoo.connect(server.url) as shampoo:
        run_one_job(shampoo)
        for _ in range(2):
            run_burst(shampoo, admin)
            opened = admin.info()["total_connections_received"]
            for _ in range(5):
                seconds += 1
                run_burst(shampoo, admin)
            assert admin.info()["total_connections_received"] == opened
            seconds += 3
            wait_until(lambda: admin.info()["connected_clients"] == 1 + 4, "the client keeps four connections")


@pytest.mark.costly
def test_closed_connections_go_back_to_their_pool(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync_io, "IDLE_SECONDS", 0)
    monkeypatch.setattr(sync_io, "SWEEP_SECONDS", 0.001)
    url = f"{server.url}?max_connections={THREADS + 2}"
    with redis.Redis.from_url(server.url) as admin, Shampoo.connect(url) as shampoo:
        run_one_job(shampoo)
        for _ in range(2):  # a pool that still counted the closed ones would have too few for the second burst
            run_burst(shampoo, admin)
            wait_until(lambda: admin.info()["connected_clients"] <= 1 + 4, "the spare connections are closed")


@pytest.mark.costly
@pytest.mark.parametrize("suffix", ["", "?protocol=3"])
def test_error_names_maxclients(server: Server, mode: ClientMode, suffix: str) -> None:
    shampoo = mode.connect(server.url + suffix, retry_seconds=0.1)
    with redis.Redis.from_url(server.url) as admin:
        admin.config_set("maxclients", 1)
        admin.client_kill_filter(_type="normal")
        with pytest.raises(Unavailable):  # this call may spend all of its time on the killed connection
            run_one_job(shampoo)
        with pytest.raises(Unavailable, match="maxclients") as caught:
            run_one_job(shampoo)
        assert caught.value.retryable
        with pytest.raises(Unavailable, match="maxclients"):
            mode.connect(server.url + suffix)
        admin.config_set("maxclients", 10)
    run_one_job(shampoo)
