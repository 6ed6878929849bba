"""The server's disk is slow, full or read-only: nothing that was answered is lost, unless the server may lose it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from shampoo_queue.contract.errors import Unavailable
from tests.project.deploy.load import Load, every_event, peopled
from tests.project.deploy.test_many_slots import judge
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until
from tests.system.faults.cases import TOOLS, Stage
from tests.system.faults.conftest import Open, Start
from tests.system.faults.flavours import Asyncio, Blocking
from tests.system.faults.injection import disk
from tests.system.faults.stubborn import Stubborn

Connect = Callable[..., Blocking | Asyncio]

AOF = ("--appendonly", "yes", "--appendfsync")


def loaded(start: Start, opened: Open, policy: str) -> tuple[Server, Queue]:
    """Start a server that fsyncs so, with who makes and who does a load."""
    server = start(*AOF, policy)
    queue = opened(server.url)
    peopled(queue)
    return server, queue


@pytest.mark.parametrize("kills", [1, pytest.param(10, marks=[pytest.mark.slow, pytest.mark.timeout(300)])])
def test_a_slow_disk_delays_answers_and_a_kill_in_an_fsync_loses_none(kills: int, start: Start, opened: Open) -> None:
    """With an fsync a write each answer waits for the disk, so that none is given for what is not there."""
    server, queue = loaded(start, opened, "always")
    with Stubborn(server.url, queue.profile) as load:
        for _ in range(kills):
            with disk(server, slow=0.1):
                load.go_on(1)
                server.kill()
            server.revive()
            load.go_on(1)
    judge(queue, load)


def test_a_kill_while_an_fsync_a_second_runs_leaves_an_earlier_legal_state(start: Start, opened: Open) -> None:
    """What was answered meanwhile may be lost; what is left is what was at some moment, and work goes on from there."""
    server, queue = loaded(start, opened, "everysec")
    with Load(server.url, queue.profile, patience=0.1) as load, disk(server, slow=2):
        wait_until(lambda: server.call("INFO", "persistence")["aof_pending_bio_fsync"] == 1, "an fsync runs")
        load.go_on(5)
        told = every_event(queue)
        server.kill()
    assert all(isinstance(error, Unavailable) for error in load.failed), load.failed
    server.revive()
    left = every_event(queue)
    both = min(len(told), len(left))
    assert left[:both] == told[:both]
    assert queue.problems() == []
    with Load(server.url, queue.profile) as later:
        later.go_on()
    later.check(queue)


@pytest.mark.parametrize("error", ["ENOSPC", pytest.param("EROFS", marks=pytest.mark.slow)])
def test_a_server_that_must_write_before_it_answers_ends_on_a_dead_disk_and_loses_nothing(
    error: str, start: Start, opened: Open
) -> None:
    server, queue = loaded(start, opened, "always")
    with Stubborn(server.url, queue.profile) as load:
        with disk(server, error=error):
            wait_until(lambda: not server.running, "the server has ended")
        server.revive()
        load.go_on()
    judge(queue, load)


@pytest.mark.parametrize("error", ["ENOSPC", "EROFS"])
def test_a_disk_that_takes_no_writes_stops_every_write_until_it_does(
    error: str, start: Start, opened: Open, connect: Connect
) -> None:
    server = start(*AOF, "everysec")
    stage = Stage(opened(server.url))
    mode = connect(stage.queue, server.url, retry_seconds=0)
    with disk(server, error=error):
        wait_until(lambda: refused(mode), "the server has noticed")
        before = stage.queue.contents()
        for case in TOOLS:
            with pytest.raises(Unavailable, match="cannot save to disk") as away:
                case.act(mode, stage)
            assert (away.value.retryable, away.value.outcome_unknown) == (True, False)
        assert mode.tool("w", "lane_list")["count"] == 0
        assert stage.queue.contents() == before
    wait_until(lambda: not refused(mode), "the server takes writes")


def refused(mode: Blocking | Asyncio) -> bool:
    """Try a write that changes nothing that a test looks at."""
    try:
        mode.tool("c", "job_create", kind="probe", project="p")
    except Unavailable:
        return True
    return False
