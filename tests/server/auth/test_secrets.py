"""A token's secret is returned once, and never stored, sent to Redis or logged."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from redis import Redis

from shampoo_queue.contract.errors import Unauthenticated
from shampoo_queue.operations.manage.registry_records import IssuedToken
from tests.contract.helpers import PROJECT
from tests.server.auth.helpers import connect_with, parse_token
from tests.support.queue import Clock, Queue


@pytest.fixture
def redis(queue: Queue) -> Iterator[Any]:
    """A direct redis-py connection to the queue's server."""
    queue.command("PING")
    options = {name: value for name, value in queue.connection_options.items() if name in ("host", "port", "path")}
    if "path" in options:
        options = {"unix_socket_path": options["path"]}
    with Redis(**options) as connection:
        yield connection


def exercise_tokens(queue: Queue) -> list[IssuedToken]:
    """Issue, use, rotate and revoke tokens."""
    registry = queue.shampoo.registry
    queue.principal("c", PROJECT, conductor=True)
    first = registry.issue_token("c", expires_seconds=60)
    client = connect_with(queue, first)
    client.job_create(kind="k", project=PROJECT, payload="x")
    client.job_complete(job_id=client.job_claim().job_id, outcome="completed")
    second = registry.rotate_token(first.token_id)
    registry.revoke_token(first.token_id)
    with pytest.raises(Unauthenticated):
        client.job_claim()
    connect_with(queue, second).lane_list()
    registry.tokens()
    return [first, second]


def split_secret(token: IssuedToken) -> list[str]:
    """Split a token's secret into fragments, so that partial leaks are detected too."""
    secret = token.token[17:]
    return [secret[n : n + 12] for n in range(0, len(secret), 12)]


def test_secret_never_reaches_redis(queue: Queue, clock: Clock, redis: Any) -> None:
    redis.config_set("slowlog-log-slower-than", 0)
    redis.slowlog_reset()
    lines: list[str] = []
    with redis.monitor() as monitor:
        listener = threading.Thread(target=lambda: lines.extend(_until_end(monitor)))
        listener.start()
        tokens = exercise_tokens(queue)
        redis.echo("end-of-capture")
        listener.join(60)
    redis.config_set("slowlog-log-slower-than", 10_000)
    assert not listener.is_alive()
    captured = "\n".join(
        [*lines, repr(redis.slowlog_get(10_000)), dump_keys(redis), repr(queue.shampoo.history(limit=1000))]
    )
    assert any("fcall" in line.lower() for line in lines)
    for token in tokens:
        assert token.token_id in captured
        assert parse_token(token).digest in captured  # proves that the capture includes the calls
        assert not [part for part in split_secret(token) if part in captured]


def _until_end(monitor: Any) -> Iterator[str]:
    for command in monitor.listen():
        yield command["command"]
        if "end-of-capture" in command["command"]:
            return


def dump_keys(redis: Any) -> str:
    """Dump every key on the server."""
    return repr([(key, redis.dump(key)) for key in redis.scan_iter(count=1000)])


def test_history_contains_only_token_ids(queue: Queue, clock: Clock) -> None:
    tokens = exercise_tokens(queue)
    text = repr(queue.shampoo.history(limit=1000)) + repr(queue.shampoo.registry.tokens())
    for token in tokens:
        assert token.token_id in text
        assert parse_token(token).digest not in text
        assert not [part for part in split_secret(token) if part in text]


def test_reprs_hide_the_secret(queue: Queue, clock: Clock) -> None:
    token = exercise_tokens(queue)[1]
    client = connect_with(queue, token)
    text = f"{token!r} {parse_token(token)!r} {client!r} {client.principal!r}"
    assert not [part for part in split_secret(token) if part in text]
    assert f"{token.token_id}" in repr(token)


def test_rejected_call_does_not_log_the_secret(queue: Queue, clock: Clock, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(0)
    queue.principal("w", PROJECT)
    token = queue.shampoo.registry.issue_token("w")
    key = queue.key("token", token.token_id)
    fields = queue.command("HGETALL", key)
    queue.command("DEL", key)
    queue.command("SET", key, "text")
    with pytest.raises(Unauthenticated) as error:
        connect_with(queue, token).job_claim()
    queue.command("DEL", key)
    queue.command("HSET", key, *fields)
    text = caplog.text + repr(error.value) + str(error.value)
    assert not [part for part in split_secret(token) if part in text]
