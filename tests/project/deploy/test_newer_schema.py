"""A server that is too old for a profile says so to whoever calls, and once in its log."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from shampoo_queue.storage import keys
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

REASON = f"the profile uses schema {keys.SCHEMA + 1}; this server needs schema {keys.SCHEMA}"

redis7 = pytest.mark.parametrize("engine", ["redis7"], indirect=True)


@pytest.fixture
def newer(queue: Queue) -> Iterator[Queue]:
    """A profile that a later version has taken along."""
    queue.principal("w", "p")
    queue.command("HSET", queue.key("profile"), "schema", keys.SCHEMA + 1)
    yield queue
    queue.command("HSET", queue.key("profile"), "schema", keys.SCHEMA)


@redis7
def test_a_call_is_refused_with_the_reason_which_is_logged_once(newer: Queue, caplog: pytest.LogCaptureFixture) -> None:
    token, scrape = (newer.shampoo.registry.issue_token("w", scope=scope).token for scope in ("tools", "metrics"))
    with RunningServer(newer.engine.url) as door, caplog.at_level(logging.INFO, "shampoo_queue.server"):
        for _ in range(2):
            reply = door.call("job_claim", {}, token)
            assert reply.error == (503, "unavailable")
            assert REASON in reply.json["error"]["message"]
        assert REASON in door.request("GET", "/metrics", token=scrape).json["error"]["message"]
        assert door.request("GET", "/readyz").status == 200  # it serves other profiles
    said = [record.getMessage() for record in caplog.records if "schema" in record.getMessage()]
    assert len(said) == 1
    assert f"profile {newer.profile} has schema {keys.SCHEMA + 1}" in said[0]


@redis7
@pytest.mark.parametrize("credential", ["token", "name"])
def test_an_agents_server_ends_at_the_start_with_the_reason(newer: Queue, credential: str) -> None:
    token = newer.shampoo.registry.issue_token("w").token
    env = {"SHAMPOO_TOKEN": token} if credential == "token" else {}
    ended = Cli(newer).run("mcp", *(() if env else ("--as", "w")), env=env)
    assert (ended.status, ended.out) == (3, b"")
    assert REASON in ended.err
