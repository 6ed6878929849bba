"""Readiness checks, and how the server behaves while Redis is unhealthy."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import __version__
from tests.server.helpers import (
    issue_token,
    pause_writes,
    read_metric,
    revoke,
)
from tests.support.http_server import Response, RunningServer
from tests.support.queue import Engine, Queue
from tests.support.servers import Server, valkey, wait_until

ALL_OK = dict.fromkeys(("redis", "capacity", "draining"), "ok")


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[Server]:
    """A private Redis that the test may break."""
    with Server(valkey(), tmp_path) as redis:
        yield redis


@pytest.fixture
def own_queue(redis: Server) -> Iterator[Queue]:
    """A profile on the private Redis."""
    queue = Queue(Engine("private", redis.url, redis.stop))
    yield queue
    queue.shampoo.close()


def get_checks(server: RunningServer) -> Any:
    response = server.request("GET", "/readyz")
    expected = (200, "ready", None) if response.json["checks"] == ALL_OK else (503, "not ready", "2")
    assert (response.status, response.json["status"], response.headers.get("retry-after")) == expected
    return response.json["checks"]


@pytest.mark.parametrize("engine", ["embedded", "redis7", "memory"], indirect=True)
def test_healthy_server_is_live_and_ready(server: RunningServer) -> None:
    assert get_checks(server) == ALL_OK
    assert server.request("GET", "/livez").json == {"status": "live", "version": __version__}


@pytest.mark.costly
@pytest.mark.parametrize(
    ("fault", "repair", "problem"),
    [
        # A full server is ready, but that must not hide another problem.
        ("CONFIG SET maxmemory 1 min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0", "too few replicas"),
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE", "replica"),
        ("ACL SETUSER default -@scripting", "ACL SETUSER default +@all", "permission"),
    ],
)
def test_readiness_names_the_problem_and_writes_nothing(redis: Server, fault: str, repair: str, problem: str) -> None:
    with RunningServer(redis.url) as server:
        assert get_checks(server) == ALL_OK
        redis.call(*fault.split())
        assert problem in get_checks(server)["redis"]
        redis.call(*repair.split())
        wait_until(lambda: get_checks(server) == ALL_OK, "the server is ready again")
    assert redis.call("DBSIZE") == 0


@pytest.mark.costly
def test_flood_of_probes_gets_the_latest_result(redis: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.server.health.PROBES_PER_SECOND", 0)
    with RunningServer(redis.url) as server:
        assert [get_checks(server) for _ in range(2)] == [ALL_OK] * 2
        redis.kill()
        assert get_checks(server) == ALL_OK


def test_readiness_times_out_when_redis_hangs(
    server: RunningServer, queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert get_checks(server) == ALL_OK
    with pause_writes(queue), monkeypatch.context() as patch:
        patch.setattr("shampoo_queue.server.health.PROBE_SECONDS", 0.1)
        assert get_checks(server)["redis"] == "no reply within 0.1 seconds"
    assert get_checks(server) == ALL_OK


@pytest.mark.costly
def test_outage_is_reported_and_the_server_recovers(redis: Server, own_queue: Queue) -> None:
    worker, scraper = issue_token(own_queue, "worker"), issue_token(own_queue, "scraper", scope="metrics")

    def send_mcp(method: str) -> Response:
        message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": {"name": "job_claim"}}
        return server.request("POST", "/mcp", json.dumps(message).encode(), {"Accept": "application/json"}, worker)

    with RunningServer(redis.url, retry_seconds=0) as server:
        assert server.call("job_claim", {}, worker).status == 200
        redis.kill()
        assert server.call("job_claim", {}, worker).error == (503, "unavailable")
        assert server.request("GET", "/metrics", token=scraper).error == (503, "unavailable")
        assert send_mcp("tools/list").error == (503, "unavailable")
        assert "unavailable" in send_mcp("tools/call").json["result"]["content"][0]["text"]
        assert get_checks(server)["redis"] == "unreachable"
        assert server.request("GET", "/livez").status == 200
        redis.restart()
        wait_until(lambda: get_checks(server) == ALL_OK, "the server is ready again")
        assert server.call("job_claim", {}, issue_token(own_queue, "other")).status == 200


@pytest.mark.costly
def test_open_metrics_cover_all_profiles_and_survive_an_outage(
    redis: Server, own_queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.server.metrics.CACHE_SECONDS", 0)
    with RunningServer(redis.url, open_metrics=True, retry_seconds=0) as server:
        text = server.request("GET", "/metrics").body
        assert read_metric(text, "shampoo_up") == {"": 1}  # the server's own profile has never been used
        other = Queue(own_queue.engine)
        with other.shampoo:
            issue_token(other, "worker")
        issue_token(own_queue, "worker")
        assert server.request("GET", "/metrics", headers={"Host": "evil.example"}).status == 400
        text = server.request("GET", "/metrics").body
        assert set(read_metric(text, "shampoo_damaged_jobs", "profile")) == {own_queue.profile, other.profile}
        redis.kill()
        text = server.request("GET", "/metrics").body
    assert read_metric(text, "shampoo_up") == {"": 0}
    assert read_metric(text, "shampoo_build_info", "version") == {__version__: 1}
    assert b"profile=" not in text


@pytest.mark.costly
def test_revoked_token_gets_401_while_redis_is_full(redis: Server, own_queue: Queue) -> None:
    valid, revoked = (issue_token(own_queue, "boss", conductor=True) for _ in range(2))
    revoke(own_queue, revoked)
    with RunningServer(redis.url) as server:
        assert server.call("job_create", {"kind": "k"}, valid).status == 200
        redis.call("CONFIG", "SET", "maxmemory", 1)
        assert server.call("job_create", {"kind": "k"}, valid).error == (503, "unavailable")
        assert server.call("job_create", {"kind": "k"}, revoked).error == (401, "unauthenticated")


@pytest.mark.costly
def test_unsupported_schema_fails_only_that_profile(
    redis: Server, own_queue: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    worker = issue_token(own_queue, "worker")
    own_queue.command("HSET", own_queue.key("profile"), "schema", 99)
    with RunningServer(redis.url) as server:
        for _ in range(2):
            response = server.call("job_claim", {}, worker)
            assert response.error == (503, "unavailable")
            assert b"schema 99" in response.body
        assert get_checks(server) == ALL_OK
    assert caplog.text.count("schema 99") == 1
