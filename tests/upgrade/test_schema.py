"""A profile that a newer version has written is refused at the start, by name, at every door."""

from __future__ import annotations

import asyncio
import logging

import pytest

from shampoo_queue import AsyncShampoo, EngineError, Shampoo
from shampoo_queue.storage import keys
from tests.conftest import REAL
from tests.server.conftest import token
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)

FUTURE = str(keys.SCHEMA + 1)
REASON = rf"has schema {FUTURE}, and this version of shampoo_queue knows schemas up to {keys.SCHEMA}: upgrade it"


@pytest.fixture
def newer(queue: Queue) -> Queue:
    """A profile that a version of the future has been at."""
    queue.principal("c", "p", conductor=True)
    queue.command("HSET", queue.key("profile"), "schema", FUTURE)
    return queue


@pytest.fixture(autouse=True)
def _back(queue: Queue) -> object:
    yield
    if queue.command("EXISTS", queue.key("profile")):
        queue.command("HSET", queue.key("profile"), "schema", str(keys.SCHEMA))


def test_the_library_refuses_to_start_and_says_what_to_do(newer: Queue) -> None:
    with pytest.raises(EngineError, match=REASON):
        Shampoo.connect(newer.engine.url, profile=newer.profile)

    async def open_() -> None:
        async with AsyncShampoo.connect(newer.engine.url, profile=newer.profile):
            raise AssertionError

    with pytest.raises(EngineError, match=REASON):
        asyncio.run(open_())
    assert newer.events() == ["principal.added", "principal.granted"]


def test_the_command_line_refuses_in_one_line(newer: Queue) -> None:
    for arguments in (("call", "job_claim", "--as", "c"), ("work", "tests.worker.handlers:worker", "--as", "c")):
        ended = Cli(newer).run(*arguments)
        assert ended.status == 3
        assert (ended.out, ended.err.count("\n")) == (b"", 1)
        assert f"has schema {FUTURE}" in ended.err


def test_a_door_serves_other_profiles_and_refuses_this_one(queue: Queue) -> None:
    credential = token(queue, "boss", conductor=True)
    queue.command("HSET", queue.key("profile"), "schema", FUTURE)
    with RunningServer(queue.engine.url) as door:
        answer = door.call("lane_list", {}, credential)
        assert answer.status == 503, answer


def test_a_process_that_runs_when_the_profile_is_moved_on_is_told_once_in_the_log(
    newer: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    client = newer.shampoo.client("c")
    for _ in range(3):
        newer.shampoo._transport.assurance.watch.soon()
        with caplog.at_level(logging.WARNING, "shampoo_queue"):
            client.job_create(kind="k", project="p")
    said = [record.getMessage() for record in caplog.records if "newer than this version knows" in record.getMessage()]
    assert len(said) == 1


@pytest.mark.parametrize("schema", [None, "1", str(keys.SCHEMA), "", "edited"])
def test_an_older_profile_or_one_that_says_nothing_readable_is_taken(queue: Queue, schema: str | None) -> None:
    queue.principal("c", "p", conductor=True)
    if schema is None:
        queue.command("HDEL", queue.key("profile"), "schema")
    else:
        queue.command("HSET", queue.key("profile"), "schema", schema)
    with Shampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
        assert not shampoo.client("c").job_claim()
