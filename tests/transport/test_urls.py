"""URLs as users of Celery and redis-py write them work, and a setting that cannot work is named."""

import os
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import ConfigurationError, Shampoo
from shampoo_queue.transport.urls import RedisUrl, parse_url
from tests.support.client_modes import ClientMode
from tests.support.servers import HOST
from tests.transport.helpers import Sentinel, StartServer, monitor, run_one_job

H = [("h", 6379)]
SENTINELS = [("a", 26379), ("b", 2)]


@pytest.mark.parametrize(
    ("url", "hosts", "options", "service"),
    [
        ("redis://", [("localhost", 6379)], {}, ""),
        ("redis://h//", H, {}, ""),
        ("REDIS://u:p%40%2F@h/1/", H, {"db": 1, "username": "u", "password": "p@/"}, ""),
        ("redis://h/1?db=2&protocol=3", H, {"db": 2, "protocol": 3}, ""),
        ("redis://h?retry_on_timeout=True&health_check_interval=30&socket_timeout=", H, {}, ""),
        ("redis://h?ssl=True", H, {"ssl": True}, ""),
        ("rediss://h?ssl_cert_reqs=CERT_REQUIRED", H, {"ssl": True, "ssl_cert_reqs": "required"}, ""),
        ("rediss://h?ssl_cert_reqs=None", H, {"ssl": True, "ssl_cert_reqs": "none", "ssl_check_hostname": False}, ""),
        ("redis+socket://:p@/r.sock?virtual_host=3", [], {"path": "/r.sock", "db": 3, "password": "p"}, ""),
        ("sentinel://:p@a/1;sentinel://:p@b:2/1?master_name=m", SENTINELS, {"db": 1, "password": "p"}, "m"),
        ("sentinel://a/m;sentinel://b:2", SENTINELS, {}, "m"),
        ("redis+sentinel://a,b:2/m?db=4", SENTINELS, {"db": 4}, "m"),
    ],
)
def test_spellings(url: str, hosts: list[Any], options: dict[str, Any], service: str) -> None:
    assert parse_url(url) == RedisUrl(hosts, options, service)


@pytest.mark.parametrize(
    ("url", "name"),
    [
        ("redis://h?socket_timeout=0", "socket_timeout"),
        ("redis://h?socket_connect_timeout=nan", "socket_connect_timeout"),
        ("redis://h?db=-1", "db"),
        ("redis://h?protocol=4", "protocol"),
        ("redis://h?socket_keepalive=maybe", "socket_keepalive"),
        ("redis://h?client_name=a+b", "client_name"),
        ("redis://h?visibility_timeout=1", "visibility_timeout"),
        ("redis://h?credential_provider=x", "credential_provider"),
        ("redis://h?ssl_cert_reqs=required", "ssl_cert_reqs"),
        ("redis://h?master_name=m", "master_name"),
        ("rediss://h?ssl_cert_reqs=always", "ssl_cert_reqs"),
        ("rediss://h?ssl_ciphers=none-such", "ssl_ciphers"),
        ("rediss://h?ssl_min_version=1", "ssl_min_version"),
        ("rediss://h?ssl_ca_path=/missing", "ssl_ca_path"),
        ("rediss://h?ssl_ca_certs=/dev/null", "ssl_ca_certs"),
        ("rediss://h?ssl_certfile=/dev/null", "ssl_certfile"),
        ("rediss://h?ssl_keyfile=/dev/null", "ssl_keyfile"),
        ("redis+cluster://h/1", "db"),
        ("redis://a;redis://b", "semicolons"),
        ("sentinel://a/0;sentinel://b/0", "master_name"),
    ],
)
def test_unusable_option_is_named(url: str, name: str) -> None:
    with pytest.raises(ConfigurationError, match=f": .*{name}"):
        Shampoo.connect(url)


def test_pem_file_of_redis_cannot_be_a_pipe(tmp_path: Path) -> None:
    path = tmp_path / "ca.pem"
    os.mkfifo(path)
    with pytest.raises(ConfigurationError, match="ssl_ca_certs cannot be a pipe"):
        Shampoo.connect(f"rediss://localhost?ssl_ca_certs={path}")


def test_socket_path_in_a_redis_url_gets_a_hint() -> None:
    with pytest.raises(ConfigurationError, match="unix:///PATH"):
        Shampoo.connect("redis:///run/redis.sock")


@pytest.mark.costly
def test_options_reach_the_server(start_server: StartServer, mode: ClientMode, socket_path: str) -> None:
    server = start_server("--unixsocket", socket_path)
    run_one_job(mode.connect(f"redis+socket://{socket_path}?virtual_host=3&socket_keepalive=true"))
    assert list(server.call("INFO", "keyspace")) == ["db3"]


@pytest.mark.integration
def test_url_that_does_not_fit_the_server(start_server: StartServer, mode: ClientMode) -> None:
    server = start_server()
    sentinel = start_server(*monitor(server.port), server_class=Sentinel)
    for url, problem in {
        f"redis://{HOST}:{server.port}/99": "no such db",
        f"redis+cluster://{HOST}:{server.port}": "check the scheme",
        f"redis+sentinel://{HOST}:{server.port}/service": "check the scheme",
        f"redis://{HOST}:{sentinel.port}": "is a sentinel",
    }.items():
        with pytest.raises(ConfigurationError, match=problem):
            mode.connect(url)
