"""The server is killed and loses the end of its append-only file; what is left is a legal state, and stays one."""

from __future__ import annotations

import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue import admin
from tests.support.queue import Engine, Queue
from tests.support.servers import Server
from tests.system.faults.cases import Stage, call_every_tool
from tests.system.faults.conftest import Open, Start
from tests.system.faults.flavours import Blocking

AOF = ("--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
# What a script wrote stands in the file as one transaction.
_TRANSACTION = re.compile(rb"\*1\r\n\$5\r\nMULTI\r\n(.+?)\*1\r\n\$4\r\nEXEC\r\n", re.DOTALL)


class Log:
    """Kill a server, and keep its append-only file to put it back cut short as often as wanted."""

    def __init__(self, server: Server) -> None:
        server.kill()
        self._folder = server.folder / "appendonlydir"
        self._kept = {path.name: path.read_bytes() for path in self._folder.iterdir()}
        (self._name,) = (name for name in self._kept if name.endswith(".incr.aof"))
        self.content = self._kept[self._name]
        self.least = len(self.content) // 3  # what comes before makes the principals

    def cut(self, length: int) -> None:
        """Put back all files, this one with its first bytes only."""
        for path in self._folder.iterdir():
            path.unlink()
        for name, content in (self._kept | {self._name: self.content[:length]}).items():
            (self._folder / name).write_bytes(content)

    def anywhere(self, count: int) -> list[int]:
        """Choose lengths at random."""
        return random.Random(23).sample(range(self.least, len(self.content)), count)

    def inside_transactions(self, count: int) -> list[int]:
        """Choose lengths that end in the middle of a transaction's last command, after all the others."""
        ends = [found.end(1) - 1 for found in _TRANSACTION.finditer(self.content, self.least)]
        return random.Random(24).sample(ends, count)


@pytest.fixture
def server(start: Start) -> Server:
    return start(*AOF)


def fill(queue: Queue) -> None:
    """Let every tool be called, at one instant."""
    queue.stop_clock()
    call_every_tool(Blocking(queue, queue.engine.url), Stage(queue))


def create(queue: Queue) -> list[str]:
    return queue.create(queue.shampoo.client("c", holder="h"), 3, project="p")


def test_an_append_only_file_cut_anywhere_leaves_an_earlier_legal_state(server: Server, opened: Open) -> None:
    """Field report 23: power fails within the fsync window, and the last writes are on disk in part."""
    queue = opened(server.url)
    fill(queue)
    whole = queue.events()
    log = Log(server)
    lengths = set()
    for length in log.anywhere(12):
        log.cut(length)
        server.start()
        found = queue.events()
        assert found == whole[: len(found)]
        assert not queue.problems()
        lengths.add(len(found))
        server.kill()
    assert len(lengths) > 6
    server.start()


@pytest.mark.parametrize("cuts", [5, pytest.param(25, marks=pytest.mark.slow)])
def test_what_is_written_after_a_cut_outlives_the_next_kill(cuts: int, server: Server, opened: Open) -> None:
    """Field report 23: half a move at the end of the file must not come back and mix with the next one."""
    queue = opened(server.url)
    fill(queue)
    log = Log(server)
    for length in log.inside_transactions(cuts) + log.anywhere(cuts):
        log.cut(length)
        server.revive()
        before, created = queue.events(), create(queue)
        server.kill()
        server.start()
        assert queue.problems() == [], length
        assert queue.events() == before + ["job.created"] * 3
        assert {job_id for job_id in created if queue.events(job_id) == ["job.created"]} == set(created)
        server.kill()
    server.start()


@pytest.mark.parametrize("binary", ["redis"], indirect=True)
def test_verify_names_what_half_a_transaction_did(server: Server) -> None:
    """Field report 23: who did not rewrite the file of a killed Redis is told of the mixed moves."""
    queue = Queue(Engine("own", server.url, lambda: None))  # not audited at the end: it is damaged on purpose
    fill(queue)
    log = Log(server)
    for length in log.inside_transactions(5):
        log.cut(length)
        server.start()
        assert admin.verify(queue.shampoo) == []
        create(queue)
        server.kill()
        server.start()
        assert queue.problems(), "this Redis drops half a transaction: `Server.revive` has nothing left to do for it"
        assert admin.verify(queue.shampoo)
        server.kill()
    server.start()
    queue.close()


def test_what_was_answered_before_a_kill_is_still_there_after_it(start: Start, opened: Open) -> None:
    """Field report 23: kill -9 under load, with each write on disk before its answer; every call ends well, and once.

    With an fsync once a second a server that is killed may still hold back what it answered while the last one ran.
    """
    server = start("--appendonly", "yes", "--appendfsync", "always")
    queue = opened(server.url)
    queue.principal("c", "p", conductor=True)
    shampoo = queue.connect(retry_seconds=20)
    conductor = shampoo.client("c")

    def create(_: int) -> str:
        return conductor.job_create(kind="k", project="p").job_id

    with ThreadPoolExecutor(4) as pool:
        answers = [pool.submit(create, n) for n in range(600)]
        for wait_for in (100, 300):
            answers[wait_for].result(60)
            server.kill()
            server.revive()
        created = [answer.result(60) for answer in answers]
    shampoo.close()
    assert len(set(created)) == 600
    assert queue.events().count("job.created") == 600
