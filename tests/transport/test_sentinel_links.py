"""The links to the sentinels are as secret and as checked as those to the data, before and after a failover."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, EngineError, Shampoo
from tests.conftest import no_redis
from tests.support.servers import HOST, Server, free_port, redis, wait_until
from tests.transport.test_connect import Authority, Watcher, reach

SERVICE = "shampoo"


@pytest.fixture(params=["sync", "async"])
def mode(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """An authority that has issued a good certificate, one for another host, and one that has expired."""
    if redis() is None:
        no_redis()
    authority = Authority(tmp_path_factory.mktemp("certificates"))
    authority.issue("expired", f"IP:{HOST}")
    signing = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "-1", "-extfile", "ext")
    authority._openssl("x509", "-req", "-in", "csr", *signing, "-out", "expired.pem")
    return authority


class Watch:
    """A primary, a replica and a sentinel, each with TLS alone; each side may ask for a password of its own."""

    def __init__(
        self,
        certificates: Authority,
        folder: Path,
        sentinel_certificate: str = "good",
        data: str | None = None,
        watch: str | None = None,
        *options: str,
    ) -> None:
        self.certificates, self.binary = certificates, str(redis())
        secret = ("--requirepass", data, "--masterauth", data) if data else ()
        self.ports = [free_port() for _ in range(3)]
        self.primary, self.replica = (
            Server(self.binary, folder, *secret, *self._tls("good", port), *options) for port in self.ports[:2]
        )
        self.primary.start()
        watched: tuple[str, ...] = ("--sentinel", "monitor", SERVICE, HOST, str(self.ports[0]), "1")
        watched += ("--sentinel", "auth-pass", SERVICE, data) if data else ()
        asked = ("--requirepass", watch) if watch else ()
        self.sentinel = Watcher(
            self.binary, folder, *asked, *self._tls(sentinel_certificate, self.ports[2]), *options, *watched
        )
        self.sentinel.start()
        self.sentinel.call("SENTINEL", "DEBUG", "info-period", "300")
        wait_until(lambda: self._sees("status", "ok"), "the sentinel sees the primary")

    def _tls(self, certificate: str, port: int) -> tuple[str, ...]:
        return self.certificates.options(certificate, port, "--tls-replication", "yes")

    def _sees(self, what: str, value: Any) -> bool:
        return bool(self.sentinel.call("INFO", "sentinel").get("master0", {}).get(what) == value)

    def url(self, options: str, credentials: str = "") -> str:
        return f"rediss+sentinel://{credentials}{HOST}:{self.ports[2]}/{SERVICE}/0?{options}"

    def fail_over(self) -> None:
        """Let the replica join, swap the roles, and lose the old primary."""
        self.replica.start()
        self.replica.call("REPLICAOF", HOST, self.ports[0])
        wait_until(
            lambda: self.replica.call("INFO", "replication")["master_link_status"] == "up", "the replica follows"
        )
        wait_until(lambda: self._sees("slaves", 1), "the sentinel sees the replica")
        wait_until(lambda: bool(self.sentinel.call("SENTINEL", "FAILOVER", SERVICE)), "the sentinel fails over")
        wait_until(lambda: self._sees("address", f"{HOST}:{self.ports[1]}"), "the replica is the primary")
        self.primary.stop()

    def stop(self) -> None:
        for server in (self.sentinel, self.replica, self.primary):
            server.stop()


@pytest.fixture
def watch(certificates: Authority, tmp_path: Path) -> Iterator[Callable[..., Watch]]:
    started: list[Watch] = []

    def watch(*given: Any) -> Watch:
        started.append(Watch(certificates, tmp_path, *given))
        return started[-1]

    yield watch
    for one in started:
        one.stop()


@pytest.mark.parametrize(
    ("certificate", "reason"),
    [
        ("expired", "(?i)certificate has expired"),
        ("elsewhere", f"(?i){HOST}.*(mismatch|not valid for)|(mismatch|not valid for).*{HOST}"),
    ],
)
def test_a_sentinel_with_a_certificate_that_does_not_hold_is_refused_with_the_reason(
    certificates: Authority, watch: Callable[..., Watch], certificate: str, reason: str
) -> None:
    """Field report 55: nothing falls back to plain text, although the sentinel has such a port too."""
    watched = watch(certificate)
    for mode in ("sync", "async"):
        with pytest.raises(EngineError, match=reason) as failed:
            reach(watched.url(certificates.trusted), mode)
        assert "\n" not in str(failed.value)
    unchecked = f"{certificates.trusted}&ssl_cert_reqs=none&ssl_check_hostname=false"
    assert reach(watched.url(unchecked))


def test_an_authority_whose_file_is_missing_is_named_on_the_sentinels_link(
    watch: Callable[..., Watch], mode: str
) -> None:
    with pytest.raises(EngineError, match=r"/no/such/ca.pem"):
        reach(watch().url("ssl_ca_certs=/no/such/ca.pem"), mode)


def test_a_client_certificate_reaches_the_sentinels_too(certificates: Authority, watch: Callable[..., Watch]) -> None:
    watched = watch("good", None, None, "--tls-auth-clients", "yes")
    files = f"&ssl_certfile={_file(certificates, 'elsewhere.pem')}&ssl_keyfile={_file(certificates, 'elsewhere.key')}"
    for mode in ("sync", "async"):
        assert reach(watched.url(certificates.trusted + files), mode)
        with pytest.raises(EngineError, match=r"^cannot reach"):
            reach(watched.url(certificates.trusted), mode)


def _file(certificates: Authority, name: str) -> str:
    return str(certificates.folder / name)


@pytest.mark.parametrize(
    ("data", "own"),
    [(None, None), ("same", "same"), ("of-the-data", "of-the-watch"), ("of-the-data", None)],
    ids=["none", "same", "different", "data only"],
)
def test_after_a_failover_the_new_primary_is_reached_with_the_same_settings(
    certificates: Authority, watch: Callable[..., Watch], data: str | None, own: str | None
) -> None:
    """Field report 55: an opened queue goes on, and a new one starts, with certificates and passwords as before."""
    watched = watch("good", data, own)
    more = "" if data == own else f"&sentinel_password={own or ''}"
    url = watched.url(certificates.trusted + more, f":{data}@" if data else "")

    async def story() -> None:
        with Shampoo.connect(url, profile="p", retry_seconds=30) as shampoo:
            shampoo.registry.add_principal("c", conductor=True, grants=["p"])
            client = shampoo.client("c")
            async with AsyncShampoo.connect(url, profile="p", retry_seconds=30) as other:
                client.job_create(kind="k", project="p")
                assert await other.client("c").job_claim()
                watched.fail_over()
                client.job_create(kind="k", project="p")
                assert await other.client("c").job_claim()
                assert shampoo.rollbacks == other.rollbacks == []

    asyncio.run(story())
    for mode in ("sync", "async"):
        reach(url, mode, profile="q")
