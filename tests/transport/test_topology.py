"""TLS and passwords reach every server of a standalone, Sentinel or Cluster deployment."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from shampoo_queue import ConfigurationError, EngineError, Shampoo
from shampoo_queue.contract.errors import Unavailable
from tests.support.client_modes import ClientMode
from tests.support.deployment import CONFIGS
from tests.support.servers import HOST, Cluster, free_port, valkey, wait_until
from tests.transport.helpers import (
    Certificates,
    Sentinel,
    StartServer,
    StartTls,
    drop_connections,
    monitor,
    replicate,
    run_one_job,
)

pytestmark = pytest.mark.integration


@pytest.fixture(params=["direct", "through sentinel"])
def tls_url(request: pytest.FixtureRequest, start_tls: StartTls) -> Callable[..., str]:
    """A function that returns the URL of a new deployment, whose first hop presents the named certificate."""

    def deploy(certificate: str, *options: str) -> str:
        if request.param == "direct":
            _, port = start_tls(*options, certificate=certificate)
            return f"rediss://{HOST}:{port}"
        _, primary_port = start_tls(*options)
        _, port = start_tls(*options, *monitor(primary_port), certificate=certificate, server_class=Sentinel)
        return f"rediss+sentinel://{HOST}:{port}/service"

    return deploy


def test_tls_requires_a_trusted_authority(
    tls_url: Callable[..., str], certificates: Certificates, mode: ClientMode
) -> None:
    url = tls_url("valid")
    run_one_job(mode.connect(f"{url}?{certificates.trust}"))
    with pytest.raises(Unavailable, match="certificate verify failed"):
        mode.connect(url)
    with pytest.raises(ConfigurationError, match=r"/missing\.pem: ssl_ca_certs does not exist"):
        mode.connect(f"{url}?ssl_ca_certs=/missing.pem")


@pytest.mark.parametrize(("name", "reason"), [("expired", "has expired"), ("other-host", "mismatch")])
def test_invalid_certificate_is_rejected_unless_verification_is_off(
    tls_url: Callable[..., str], certificates: Certificates, mode: ClientMode, name: str, reason: str
) -> None:
    url = tls_url(name)
    verified_url = f"{url}?{certificates.trust}"
    with pytest.raises(Unavailable, match=reason):
        mode.connect(verified_url)
    mode.connect(f"{url}?ssl_cert_reqs=none&ssl_check_hostname=false")


@pytest.mark.parametrize(
    "template",
    [
        "rediss://localhost:{}",
        "rediss://127.0.0.1:{}",
        "rediss+sentinel://localhost:{}/service",
        "rediss+cluster://localhost:{}",
    ],
)
def test_another_hosts_certificate_is_refused_and_the_option_named(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode, template: str
) -> None:
    _, port = start_tls(certificate="other-host")
    with pytest.raises(Unavailable, match=r"mismatch.*ssl_check_hostname=false"):
        mode.connect(f"{template.format(port)}?{certificates.trust}")


def test_mismatch_at_a_later_connection_names_the_option(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode
) -> None:
    server, port = start_tls()
    shampoo = mode.connect(f"rediss://{HOST}:{port}?{certificates.trust}", retry_seconds=0)
    server.call("CONFIG", "SET", "tls-cert-file", f"{certificates.folder}/other-host.pem")
    drop_connections(server)
    with pytest.raises(Unavailable):  # this call may only notice that its connection is closed
        run_one_job(shampoo)
    with pytest.raises(Unavailable, match="ssl_check_hostname") as raised:
        run_one_job(shampoo)
    assert HOST not in raised.value.message


def test_mismatch_is_reported_although_another_seed_is_down(start_tls: StartTls, certificates: Certificates) -> None:
    _, port = start_tls(certificate="other-host")
    with pytest.raises(Unavailable, match="ssl_check_hostname"):
        Shampoo.connect(f"rediss+cluster://localhost:{free_port()},localhost:{port}?{certificates.trust}")


def read_name_settings(file: str) -> list[str]:
    """Return the options about host names that a shipped file offers in its comments."""
    text = (CONFIGS / file).read_text("utf-8").replace("NAME-OF-THIS-SERVER", "localhost")
    lines = re.findall(r"^# (replica-announce-ip \S+|sentinel \w+-hostnames yes)$", text, re.MULTILINE)
    return [word for line in lines for word in f"--{line}".split()]


def test_certificates_with_only_names_work_after_a_failover(start_tls: StartTls, certificates: Certificates) -> None:
    options = read_name_settings("sentinel/server.conf")
    _, primary_port = start_tls(*options, certificate="name-only")
    replica, replica_port = start_tls(*options, certificate="name-only")
    replicate(replica, primary_port)
    options = [*read_name_settings("sentinel/sentinel.conf"), *monitor(primary_port)]
    sentinel, port = start_tls(*options, certificate="name-only", server_class=Sentinel)
    wait_until(lambda: bool(sentinel.call("SENTINEL", "FAILOVER", "service")), "the failover starts")
    wait_until(lambda: sentinel.call("INFO")["master0"]["address"].endswith(f":{replica_port}"), "the failover ends")
    url = f"rediss+sentinel://localhost:{port}/service?ssl_check_hostname=true&{certificates.trust}"
    with Shampoo.connect(url) as shampoo:
        run_one_job(shampoo)


def test_client_certificate(tls_url: Callable[..., str], certificates: Certificates, mode: ClientMode) -> None:
    url = f"{tls_url('valid', '--tls-auth-clients', 'yes')}?{certificates.trust}"
    mode.connect(f"{url}&ssl_certfile={certificates.folder}/valid.pem&ssl_keyfile={certificates.folder}/leaf.key")
    with pytest.raises(Unavailable, match=r"\ncannot reach"):
        mode.connect(url)


def test_no_fallback_between_tls_and_plain_text(start_tls: StartTls, certificates: Certificates) -> None:
    server, tls_port = start_tls()
    for url in (f"redis://{HOST}:{tls_port}?db=0", f"rediss://{HOST}:{server.port}?{certificates.trust}"):
        with pytest.raises(Unavailable, match=r"\ncannot reach"):
            Shampoo.connect(f"{url}&socket_timeout=0.3&socket_connect_timeout=0.3")


@pytest.mark.parametrize(
    ("password", "query"), [("data", ""), ("other", "?sentinel_password=other"), ("", "?sentinel_password="), ("", "")]
)
def test_sentinel_passwords(start_server: StartServer, password: str, query: str) -> None:
    primary = start_server("--requirepass", "data")
    auth = ("--requirepass", password) if password else ()
    sentinel = start_server(
        *auth, *monitor(primary.port), "--sentinel", "auth-pass", "service", "data", server_class=Sentinel
    )
    url = f"redis+sentinel://:data@{HOST}:{sentinel.port}/service{query}"
    with Shampoo.connect(url) as shampoo:
        run_one_job(shampoo)
    with pytest.raises(EngineError, match="rejected the user name or password"):
        Shampoo.connect(url.replace("data", "wrong"))
    with pytest.raises(EngineError, match="SENTINEL MASTER unknown failed"):
        Shampoo.connect(url.replace("service", "unknown"))


@pytest.mark.slow
def test_tls_and_passwords_apply_after_a_failover(
    start_tls: StartTls, certificates: Certificates, mode: ClientMode
) -> None:
    auth = ("--requirepass", "data", "--masterauth", "data")
    primary, primary_port = start_tls(*auth)
    replica, replica_port = start_tls(*auth)
    replicate(replica, primary_port)
    options = ("--requirepass", "other", *monitor(primary_port), "--sentinel", "auth-pass", "service", "data")
    sentinel, port = start_tls(*options, server_class=Sentinel)
    url = f"rediss+sentinel://:data@{HOST}:{port}/service?sentinel_password=other&{certificates.trust}"
    shampoo = mode.connect(url, retry_seconds=30)
    run_one_job(shampoo)
    wait_until(lambda: bool(sentinel.call("SENTINEL", "FAILOVER", "service")), "the failover starts")
    wait_until(lambda: sentinel.call("INFO")["master0"]["address"] == f"{HOST}:{replica_port}", "the failover ends")
    primary.kill()
    run_one_job(shampoo)
    assert shampoo.rollbacks == []


def test_cluster_routes_profile_and_global_keys_from_any_seed(tmp_path: Path) -> None:
    with Cluster(valkey(), tmp_path, "--requirepass", "pw", "--masterauth", "pw") as cluster:
        for node, profile in zip(cluster.nodes, "abc", strict=True):  # these profiles hash to three different nodes
            url = f"redis+cluster://:pw@{HOST}:1,{HOST}:{node.port}"
            with Shampoo.connect(url, profile=profile, retry_seconds=0) as shampoo:
                run_one_job(shampoo)
                shampoo.registry.issue_token("c")
        assert all(node.call("DBSIZE") for node in cluster.nodes)


@pytest.mark.slow
def test_cluster_over_tls(start_tls: StartTls, certificates: Certificates, mode: ClientMode) -> None:
    node, port = start_tls("--cluster-enabled", "yes", "--tls-cluster", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    run_one_job(mode.connect(f"rediss+cluster://{HOST}:{port}?{certificates.trust}", retry_seconds=45))
    with pytest.raises(Unavailable, match="certificate verify failed"):
        mode.connect(f"rediss+cluster://{HOST}:{port}")
