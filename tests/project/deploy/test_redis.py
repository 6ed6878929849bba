"""The Redis configuration files, on real servers."""

import re
from pathlib import Path

import pytest
from redis.exceptions import ResponseError

from shampoo_queue import Shampoo
from tests.conftest import program
from tests.support.deployment import CONFIGS, ConfiguredSentinels, configure_server, read_directives
from tests.support.servers import Cluster, valkey, wait_until

# These concern the machine, or the test's server, which has no ACL file.
HOST_WARNINGS = re.compile(r"overcommit|Transparent Huge Pages|TCP backlog|does not require authentication")


@pytest.fixture(params=["valkey", "redis"])
def binary(request: pytest.FixtureRequest) -> str:
    return program(request.param)


def run_job(url: str) -> None:
    with Shampoo.connect(url) as shampoo:
        shampoo.registry.add_principal("c", conductor=True, grants=["p"])
        client = shampoo.client("c")
        client.job_create(kind="k", project="p")
        client.job_complete(job_id=client.job_claim().job_id, outcome="completed")


def read_last_event(url: str) -> str:
    with Shampoo.connect(url) as shampoo:
        return str(shampoo.history()[-1].event)


@pytest.mark.integration
@pytest.mark.parametrize(("name", "fsync"), [("single.conf", "everysec"), ("durable.conf", "always")])
def test_single_server_starts_without_warnings_and_persists_jobs(
    binary: str, name: str, fsync: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with configure_server(binary, tmp_path, name) as server:
        run_job(server.url)
        assert caplog.messages == []
        log = (server.folder / "log").read_text("utf-8", "replace").splitlines()
        assert [line for line in log if "warning" in line.lower() and not HOST_WARNINGS.search(line)] == []
        assert server.call("CONFIG", "GET", "appendfsync") == {"appendfsync": fsync}
        (server.kill if fsync == "always" else server.stop)()
        server.start()
        assert read_last_event(server.url) == "job.completed"


@pytest.mark.slow
def test_sentinel_config_survives_a_failover(binary: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with ConfiguredSentinels(binary, tmp_path) as trio:
        # The base class would use 1000 ms, so this shows that the shipped file is in effect.
        assert "'down-after-milliseconds': '5000'" in str(trio.sentinels[0].call("SENTINEL", "MASTER", "shampoo"))
        run_job(trio.url)
        assert caplog.messages == []
        offset = trio.primary.call("INFO", "replication")["master_repl_offset"]
        wait_until(lambda: trio.replica.call("INFO", "replication")["slave_repl_offset"] >= offset, "replication ends")
        trio.failover()
        assert read_last_event(trio.url) == "job.completed"


def test_primary_rejects_writes_without_a_replica(tmp_path: Path) -> None:
    with (
        configure_server(valkey(), tmp_path, "sentinel/server.conf") as server,
        pytest.raises(ResponseError, match="Not enough good replicas"),
    ):
        server.call("SET", "x", 1)


@pytest.mark.slow
def test_cluster_config_runs_a_job(binary: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(binary, tmp_path)
    cluster.servers = cluster.nodes = [configure_server(binary, tmp_path, "cluster.conf") for _ in range(6)]
    with cluster:
        wait_until(
            lambda: all(node.call("INFO", "replication")["min_slaves_good_slaves"] for node in cluster.nodes[:3]),
            "every primary has a replica",
        )
        run_job(cluster.url)
    assert caplog.messages == []


def test_configs_share_their_persistence_and_memory_settings() -> None:
    names = ("single.conf", "durable.conf", "sentinel/server.conf", "cluster.conf")
    single, durable, sentinel, cluster = (set(read_directives(CONFIGS / name)) for name in names)
    assert {"maxmemory-policy noeviction", "appendonly yes"} < single
    assert durable ^ single == {"appendfsync everysec", "appendfsync always"}
    assert single < sentinel
    assert single < cluster


def test_secret_includes_are_valid_when_uncommented() -> None:
    for path in CONFIGS.rglob("*.conf"):
        # Redis does not allow a comment after a directive.
        assert re.search(r"^# include \S+$", path.read_text("utf-8"), re.MULTILINE), path
