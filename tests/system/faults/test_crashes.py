"""The server is killed, and may lose the end of its append-only file. What remains is consistent."""

import os
import random
import re
from collections import Counter
from contextlib import ExitStack

import pytest

from shampoo_queue import JobOutcome, ToolError, admin
from tests.support.load import Load, full_history, open_queue
from tests.support.servers import Server
from tests.support.writes import JOB, Scenario, Session, call_every_tool
from tests.system.faults.helpers import (
    FSYNC_ALWAYS,
    Connect,
    OpenScenario,
    StartServer,
    both_modes,
    both_servers,
    unchanged,
)

pytestmark = pytest.mark.integration

# The server logs the writes of one script call as one transaction.
TRANSACTION = re.compile(rb"\*1\r\n\$5\r\nMULTI\r\n(.+?)\*1\r\n\$4\r\nEXEC\r\n", re.DOTALL)


class AppendOnlyFile:
    """A copy of the server's append-only file after a call to every tool, for simulating power failures."""

    def __init__(self, server: Server, scenario: Scenario) -> None:
        self._server = server
        (self._path,) = server.folder.glob("appendonlydir/*.incr.aof")
        self._setup_bytes = self._path.stat().st_size
        call_every_tool(Session(scenario.queue.shampoo), scenario)
        self._files = {path: path.read_bytes() for path in self._path.parent.iterdir()}

    def crash_at(self, offset: int) -> None:
        """Kill the server and restore the copy, truncated to ``offset`` bytes."""
        self._server.kill()
        for path in self._path.parent.iterdir():
            path.unlink()
        for path, content in self._files.items():
            path.write_bytes(content)
        os.truncate(self._path, offset)

    def random_offsets(self, count: int) -> list[int]:
        return random.Random(23).sample(range(self._setup_bytes, len(self._files[self._path])), count)

    def offsets_inside_transactions(self, count: int) -> list[int]:
        """Return offsets just before the end of a transaction's last command."""
        matches = TRANSACTION.finditer(self._files[self._path], self._setup_bytes)
        return random.Random(24).sample([match.end(1) - 1 for match in matches], count)


@pytest.fixture
def server(start_server: StartServer) -> Server:
    return start_server(*FSYNC_ALWAYS, "--auto-aof-rewrite-percentage", "0")


@both_servers
def test_fsynced_writes_survive_crashes_under_load(
    server: Server, open_scenario: OpenScenario, caplog: pytest.LogCaptureFixture
) -> None:
    queue = open_scenario(server.url).queue
    with Load(server.url, queue.profile, threads=6, durability="fsynced", durability_seconds=30) as load:
        for _ in range(3):
            server.kill()
            server.revive()
            load.wait_for_progress()
    load.drain_and_check(queue)
    assert "rollback detected" not in caplog.text


@pytest.mark.slow
@both_modes
def test_every_tool_and_batch_works_right_after_a_crash(
    server: Server, open_scenario: OpenScenario, connect: Connect
) -> None:
    def crash() -> None:
        server.kill()
        server.revive()

    scenario = open_scenario(server.url)
    session = connect(scenario)
    call_every_tool(session, scenario, crash)
    last_event = scenario.last_event_id()
    crash()
    session.conductor.create_many([JOB] * 250)
    crash()
    claims = session.worker.claim_many(250)
    crash()
    assert not any(isinstance(result, ToolError) for result in session.worker.renew_many(claims))
    session.worker.finish_many(JobOutcome(claim, "completed") for claim in claims)
    assert Counter(scenario.events_after(last_event)) == {"job.created": 250, "job.claimed": 250, "job.completed": 250}


@pytest.mark.slow
@both_servers
def test_truncated_file_restores_an_earlier_state_that_survives_the_next_crash(
    server: Server, open_scenario: OpenScenario
) -> None:
    scenario = open_scenario(server.url)
    queue, file = scenario.queue, AppendOnlyFile(server, scenario)
    history = full_history(queue)
    for offset in file.random_offsets(8) + file.offsets_inside_transactions(8):
        file.crash_at(offset)
        server.revive()
        restored = full_history(queue)
        assert len(restored) < len(history)
        assert restored == history[: len(restored)]
        assert queue.problems() == [], offset

        scenario.create_jobs()
        with unchanged(queue):
            server.kill()
            server.start()
        assert queue.problems() == [], offset


@pytest.mark.slow
@pytest.mark.parametrize("binary", ["redis"], indirect=True)
def test_doctor_detects_a_partial_transaction_replayed_by_redis(server: Server, cleanup: ExitStack) -> None:
    """Unless its file is rewritten after a crash, Redis merges a partial transaction with the next one."""
    scenario = Scenario(open_queue(server.url))  # Not audited afterwards, because the test corrupts it.
    shampoo = cleanup.enter_context(scenario.queue.shampoo)
    file = AppendOnlyFile(server, scenario)
    for offset in file.offsets_inside_transactions(5):
        file.crash_at(offset)
        server.start()
        assert admin.doctor(shampoo) == []
        scenario.create_jobs()
        server.kill()
        server.start()
        assert scenario.queue.problems(), "this Redis discards partial transactions, so Server.revive is obsolete"
        assert admin.doctor(shampoo)
