"""Invalid options and unreachable servers produce a one-line error that contains no secret."""

import logging
import socket
import sys
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote

import pytest
import redis
import redis.asyncio

from shampoo_queue import AsyncShampoo, ConfigurationError, EngineError, Shampoo
from shampoo_queue.contract.errors import InvalidArgument, Unavailable
from tests.support.client_modes import ClientMode
from tests.support.programs import require
from tests.support.servers import HOST
from tests.transport.helpers import (
    StartServer,
    run_one_job,
)

PASSWORD = "s3cret&/@:é+%?#m4rk"
ENCODED = quote(PASSWORD, safe="")
INVALID_URLS = """
    nothing localhost:6379 http://h REDIS//h redis:h :// unix:// redis+unix:///x
    redis://h:port/0 redis://h:99999/0 redis://[::1 redis://h/zero redis://h/0?socket_timeout=soon
    redis://h/0?no_such_option=1 rediss://h/0?no_such_option=1
    redis+sentinel://h redis+sentinel://h/s/x redis+sentinel://h:p/s redis+sentinel:///s redis+sentinel://[::1/s
    redis+sentinel://h/s?x redis+sentinel://h,,i/s redis+sentinel://h/s?no_such_option=1 redis+sentinel://h:99999/s
    redis+cluster:// redis+cluster://::1:6379 redis+cluster://h?no_such_option=1 redis+cluster://h?protocol=x
    redis://:s3cret/m4rk@h/0 redis://:s3cret?m4rk@h/0 redis://:s3cret#m4rk@h/0 redis://:m4rk@s3cret/@h/0
    redis+sentinel://:s3cret/m4rk@h/s redis+sentinel://:s3cret?m4rk@h/s
    redis+cluster://:s3cret?m4rk@h redis+cluster://:m4rk@s3cret/x@h redis+cluster://:s3cret#m4rk@h
"""
INVALID_OPTIONS: dict[str, list[Any]] = {
    "profile": ["", "A", "ä", "-a", ".a", "a b", "a:b", "{a}", "a" * 65, "a\n", "*", b"a", "\ud800"],
    "operator": ["x" * 129, "a\nb", 7, "\ud800"],
    "retry_seconds": [-1, 45.001, float("nan"), float("inf")],
    "durability": ["", "disk", "replicated", "replicated:0", "replicated:101", 1],
    "durability_seconds": [0, 61, True, "1", float("nan")],
}


@pytest.fixture(autouse=True)
def check_logs(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    caplog.set_level(logging.DEBUG)
    yield
    assert_no_secret(" ".join(record.getMessage() for record in caplog.get_records("call")))


def assert_no_secret(text: str) -> None:
    assert "s3cret" not in text
    assert "m4rk" not in text


def assert_safe_one_liner(error: Exception) -> None:
    assert all(line.isprintable() for line in (str(error), *getattr(error, "__notes__", ())))
    assert_no_secret(repr(error) + "".join(traceback.format_exception(error)))


@pytest.mark.parametrize("target", [*INVALID_URLS.split(), "", b"redis://h", redis.ConnectionPool()])
def test_invalid_target_is_a_configuration_error(target: Any) -> None:
    with pytest.raises(ConfigurationError) as raised:
        Shampoo.connect(target)
    assert not isinstance(raised.value, EngineError)
    assert_safe_one_liner(raised.value)


def test_option_that_only_the_blocking_client_has_is_a_configuration_error() -> None:
    with pytest.raises(ConfigurationError, match="no option 'ssl_validate_ocsp'"):
        AsyncShampoo.connect("rediss://h?ssl_validate_ocsp=true")


def test_unknown_scheme_lists_the_supported_ones() -> None:
    with pytest.raises(ConfigurationError, match=r"embedded://.*redis://.*rediss\+cluster://"):
        Shampoo.connect("amqp://h")


@pytest.mark.parametrize("option", INVALID_OPTIONS)
def test_invalid_option_is_rejected_before_connecting(option: str) -> None:
    for value in INVALID_OPTIONS[option]:
        with pytest.raises((ConfigurationError, InvalidArgument), match=option) as raised:
            Shampoo.connect(f"redis://{HOST}:1", **{option: value})
        assert_safe_one_liner(raised.value)


@pytest.mark.parametrize("profile", ["0", "a" * 64, "a.b_c-d"])
def test_valid_profile_names(profile: str) -> None:
    with Shampoo.connect("memory://profiles", profile=profile) as shampoo:
        run_one_job(shampoo)


def test_missing_fakeredis_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "fakeredis", None)
    with pytest.raises(ConfigurationError, match=r"pip install 'shampoo_queue\[memory\]'"):
        Shampoo.connect("memory://missing")


def test_wrong_or_missing_password(start_server: StartServer, mode: ClientMode) -> None:
    address = f"{HOST}:{start_server('--requirepass', 'right').port}"
    for url in (
        f"redis://{address}",
        f"redis://user:{ENCODED}@{address}",
        f"redis://{address}?password={ENCODED}",
        f"redis+cluster://:{ENCODED}@{address}",
        f"redis+sentinel://{address}/service?sentinel_password={ENCODED}",
    ):
        with pytest.raises(EngineError, match="rejected the user name or password") as raised:
            mode.connect(url)
        assert_safe_one_liner(raised.value)


@pytest.mark.integration
@pytest.mark.parametrize("size", [1, 100_000])
def test_password_that_is_set_after_connecting(start_server: StartServer, mode: ClientMode, size: int) -> None:
    server = start_server(binary=require("redis-server"))
    client = mode.connect(server.url).client()
    client.enqueue(kind="k")
    with server.client(single_connection_client=True) as admin:
        admin.config_set("requirepass", "new")
        admin.client_kill_filter(_type="normal")
        with pytest.raises(Unavailable, match="password"):
            client.enqueue(kind="k", payload="x" * size)
        admin.config_set("requirepass", "")
    assert client.enqueue(kind="k").job_id


@pytest.mark.costly
def test_password_stays_hidden_after_connecting(start_server: StartServer) -> None:
    server = start_server("--requirepass", PASSWORD)
    with Shampoo.connect(server.url, retry_seconds=0) as shampoo:
        run_one_job(shampoo)
        assert shampoo.url == f"redis://***@{HOST}:{server.port}/0"
        assert_no_secret(repr([shampoo, shampoo.warnings, shampoo.client("c"), vars(shampoo.transport)]))
        server.kill()
        with pytest.raises(Unavailable) as raised:
            shampoo.client("c").job_claim()
    assert_safe_one_liner(raised.value)


@pytest.mark.parametrize(
    "template",
    [
        "redis://user:{password}@{address}/0",
        "rediss://{address}/0?password={password}",
        "redis+sentinel://user:{password}@{address}/service/0",
        "rediss+cluster://user:{password}@{address},{address}",
        "unix://:{password}@/nowhere/{address}",
    ],
)
def test_unreachable_server_is_reported_with_address_and_cause(template: str, mode: ClientMode) -> None:
    with pytest.raises(Unavailable, match=f"\ncannot reach .*{HOST}:1.*(refused|call failed|No such file)") as raised:
        mode.connect(template.format(password=ENCODED, address=f"{HOST}:1"))
    assert "<" not in raised.value.__notes__[0]
    assert_safe_one_liner(raised.value)


def test_silent_server_times_out(mode: ClientMode) -> None:
    with socket.create_server((HOST, 0)) as listener, pytest.raises(Unavailable, match=r"\ncannot reach"):
        mode.connect(f"redis://{HOST}:{listener.getsockname()[1]}?socket_timeout=0.05")


def test_server_that_speaks_another_protocol(mode: ClientMode) -> None:
    def respond(listener: socket.socket) -> None:
        with listener.accept()[0] as connection:
            connection.recv(1000)
            connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor(1) as thread:
        thread.submit(respond, listener)
        with pytest.raises(Unavailable, match=r"\ncannot reach"):
            mode.connect(f"redis://{HOST}:{listener.getsockname()[1]}")
