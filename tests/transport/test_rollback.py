"""The check after a reconnect reports lost events once, and never raises a false alarm."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from shampoo_queue import AsyncShampoo, Shampoo
from shampoo_queue.contract.errors import Unavailable
from tests.support.client_modes import ClientMode
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.servers import HOST, Server
from tests.transport.helpers import (
    count_commands,
    drop_connections,
    run_one_job,
)


def test_delayed_reply_in_another_event_loop_is_not_a_rollback(queue: Queue) -> None:
    conductor = queue.principal("c", "", conductor=True)
    with Proxy(queue.connection_options["path"]) as proxy, ThreadPoolExecutor(1) as thread:
        shampoo = AsyncShampoo.connect(proxy.url, profile=queue.profile)

        async def connect() -> None:
            async with shampoo:
                pass

        delay = proxy.plan(Kind.HOLD_REPLY, command="XREVRANGE")
        slow_loop = thread.submit(asyncio.run, connect())
        delay.wait_triggered()
        for _ in range(2):
            conductor.job_create(kind="k")
            asyncio.run(connect())
        delay.release()
        slow_loop.result()
    assert shampoo.rollbacks == []


def take_backup(server: Server) -> Callable[[], None]:
    """Copy the server's keys. Return a function that restores them and drops all connections."""
    for key in server.call("KEYS", "*"):
        server.call("COPY", key, key, "DB", 1)

    def restore() -> None:
        server.call("SWAPDB", 0, 1)
        drop_connections(server)

    return restore


@pytest.mark.costly
@pytest.mark.parametrize(("new_events", "lost"), [(0, 3), (5, None)])
def test_restore_is_reported_once(
    private_queue: Queue,
    server: Server,
    mode: ClientMode,
    caplog: pytest.LogCaptureFixture,
    new_events: int,
    lost: int | None,
) -> None:
    conductor = private_queue.shampoo.client("c")
    kept = len(private_queue.events())
    restore = take_backup(server)
    private_queue.create(conductor, 3)
    shampoo = mode.open(private_queue)
    restore()
    private_queue.create(conductor, new_events)
    for _ in range(2):
        shampoo.client("c").job_create(kind="k")
        drop_connections(server)
    (rollback,) = shampoo.rollbacks
    assert (rollback.seen, rollback.found, rollback.lost) == (kept + 3, kept + new_events, lost)
    assert caplog.text.count("rollback detected") == 1


@pytest.mark.costly
@pytest.mark.parametrize("rule", ["+info", "-info"])
def test_durability_checks_advance_the_known_position(private_queue: Queue, server: Server, rule: str) -> None:
    server.call("ACL", "SETUSER", "default", rule)
    restore = take_backup(server)
    with private_queue.connect(durability="fsynced") as shampoo:
        shampoo.client("c").job_create(kind="k")
        restore()
        shampoo.client("c").job_create(kind="k")
        assert [rollback.lost for rollback in shampoo.rollbacks] == [1]


@pytest.mark.costly
def test_connection_is_checked_only_when_it_reconnects(private_queue: Queue, server: Server, mode: ClientMode) -> None:
    client = mode.open(private_queue).client("c")
    before = count_commands(server, "xrange")
    private_queue.create(client, 3)
    assert count_commands(server, "xrange") == before
    drop_connections(server)
    private_queue.create(client, 3)
    assert count_commands(server, "xrange") == before + 1


@pytest.mark.costly
def test_delayed_reply_in_another_thread_is_not_a_rollback(private_queue: Queue, proxy: Proxy) -> None:
    with (
        Shampoo.connect(proxy.url, profile=private_queue.profile, durability="fsynced") as shampoo,
        ThreadPoolExecutor(1) as thread,
    ):
        proxy.cut()
        delay = proxy.plan(Kind.HOLD_REPLY, command="XREVRANGE")
        slow_call = thread.submit(shampoo.client("c").job_create, kind="k")
        delay.wait_triggered()
        private_queue.create(shampoo.client("c"), 3)
        delay.release()
        slow_call.result()
        assert shampoo.rollbacks == []


@pytest.mark.costly
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_fork_is_not_a_rollback(private_queue: Queue, server: Server) -> None:
    shampoo = private_queue.shampoo
    child = os.fork()
    if child == 0:
        with suppress(BaseException):
            private_queue.create(shampoo.client("c"), 10)
            os._exit(len(shampoo.rollbacks))
        os._exit(1)
    drop_connections(server)
    private_queue.create(shampoo.client("c"), 10)
    assert os.waitpid(child, 0)[1] == 0
    assert shampoo.rollbacks == []
    assert private_queue.events().count("job.created") == 20


@pytest.mark.costly
@pytest.mark.parametrize("rule", ["+info", "-info"])
def test_lagging_replica_is_not_a_rollback(private_queue: Queue, server: Server, rule: str) -> None:
    server.call("ACL", "SETUSER", "default", rule)
    with private_queue.connect(retry_seconds=0) as shampoo:
        server.call("FLUSHALL")
        server.call("REPLICAOF", HOST, 1)
        drop_connections(server)
        with pytest.raises(Unavailable):
            shampoo.client("c").job_create(kind="k")
        assert shampoo.rollbacks == []


@pytest.mark.costly
def test_trimmed_history_is_not_a_rollback(server: Server) -> None:
    with Shampoo.connect(server.url, profile="p") as shampoo:
        for length in (2, 1, 1):  # retention always keeps the newest event
            run_one_job(shampoo)
            assert server.call("XTRIM", "shampoo:{p}:history", "MAXLEN", length)
            drop_connections(server)
        assert shampoo.rollbacks == []


@pytest.mark.costly
def test_missing_permission_turns_detection_off_with_one_warning(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    server.call("ACL", "SETUSER", "default", "-xrange")
    with Shampoo.connect(server.url) as shampoo:
        drop_connections(server)
        run_one_job(shampoo)
    assert caplog.text.count("rollback detection is off") == 1
