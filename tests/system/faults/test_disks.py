"""The server's disk is slow, full or read-only. No write is lost that its fsync policy promises to keep."""

import pytest

from tests.support.load import Load, RetryingLoad, full_history
from tests.support.servers import wait_until
from tests.support.writes import TOOL_WRITES, call_every_tool
from tests.system.faults import injection
from tests.system.faults.helpers import (
    FSYNC_ALWAYS,
    Connect,
    OpenScenario,
    StartServer,
    both_servers,
    rejected,
    unchanged,
)

pytestmark = [pytest.mark.slow, both_servers]

FSYNC_EVERY_SECOND = ("--appendonly", "yes", "--appendfsync", "everysec")


def test_crash_during_a_slow_fsync_loses_no_acknowledged_write(
    start_server: StartServer, open_scenario: OpenScenario
) -> None:
    server = start_server(*FSYNC_ALWAYS)
    queue = open_scenario(server.url).queue
    with RetryingLoad(server.url, queue.profile) as load:
        for _ in range(2):
            with injection.slow_fsync(server, 0.1):
                load.wait_for_progress(1)
                server.kill()
            server.revive()
            load.wait_for_progress(1)
    load.drain_and_check(queue)


def test_crash_during_a_background_fsync_restores_an_earlier_state(
    start_server: StartServer, open_scenario: OpenScenario
) -> None:
    server = start_server(*FSYNC_EVERY_SECOND)
    queue = open_scenario(server.url).queue
    with injection.slow_fsync(server, 2):
        with Load(server.url, queue.profile) as load:
            wait_until(lambda: server.call("INFO", "persistence")["aof_pending_bio_fsync"], "an fsync is running")
            load.wait_for_progress()
        history = full_history(queue)
        server.kill()
    server.revive()
    restored = full_history(queue)
    assert restored == history[: len(restored)]
    assert queue.problems() == []
    with Load(server.url, queue.profile) as load:
        load.wait_for_progress()
    load.check(queue)


def test_server_that_exits_on_a_full_disk_loses_no_acknowledged_write(
    start_server: StartServer, open_scenario: OpenScenario
) -> None:
    server = start_server(*FSYNC_ALWAYS)
    queue = open_scenario(server.url).queue
    with RetryingLoad(server.url, queue.profile) as load:
        with injection.failing_disk(server, "ENOSPC"):
            wait_until(lambda: not server.running, "the server exits")
        server.revive()
        load.wait_for_progress()
    load.drain_and_check(queue)


def test_read_only_disk_rejects_writes_until_it_recovers(
    start_server: StartServer, open_scenario: OpenScenario, connect: Connect
) -> None:
    server = start_server(*FSYNC_EVERY_SECOND)
    scenario = open_scenario(server.url)
    session = connect(scenario)
    with injection.failing_disk(server, "EROFS"):
        server.call("SET", "unrelated", 1)
        wait_until(lambda: server.call("INFO", "persistence")["aof_last_write_status"] == "err", "a write fails")
        for write in TOOL_WRITES:
            with unchanged(scenario.queue), rejected("cannot save to disk"):
                write.run(session, scenario)
        assert session.worker.lane_list().count == 0
        status = server.call("FCALL", "shampoo_status", 1, scenario.queue.profile)
        assert status[1] == "new work is rejected: Redis cannot write its append-only file"
    wait_until(lambda: server.call("SET", "unrelated", 1), "the server accepts writes")
    call_every_tool(session, scenario)
