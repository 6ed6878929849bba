"""Each Redis configuration of ``deploy/``, given to real servers: they start with it, a job passes, nobody warns."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from redis.exceptions import ResponseError

from shampoo_queue import Shampoo, ToolError
from tests.project.deploy.programs import DEPLOY
from tests.support.programs import require
from tests.support.servers import HOST, Cluster, SentinelTrio, Server, free_port, valkey, wait_until

REDIS = DEPLOY / "redis"
SERVERS = sorted(REDIS.rglob("*.conf"))
# What a server says of the machine and not of its configuration.
OF_THE_MACHINE = re.compile(r"overcommit|Transparent Huge Pages|TCP backlog")


@pytest.fixture(params=["redis7", "valkey"])
def binary(request: pytest.FixtureRequest) -> str:
    """Redis 7.0 as the system has it, and the Valkey of the wheel."""
    if request.param == "valkey":
        return valkey()
    return require("redis-server")


def configured(binary: str, folder: Path, name: str, *options: str, maxmemory: str = "64mb") -> Server:
    """Make a server with a configuration of ours; only its address, its folder and its memory are the test's."""
    port = free_port()
    own = ("--bind", HOST, "--port", str(port), "--dir", str(folder.resolve() / str(port)), "--maxmemory", maxmemory)
    return Server(binary, folder, "--include", str(REDIS / name), *own, *options, port=port)


def a_job_passes(url: str, caplog: pytest.LogCaptureFixture) -> None:
    """Create, claim and complete a job on a fresh profile, and see that nothing was warned of."""
    caplog.clear()
    with caplog.at_level(logging.WARNING, "shampoo_queue"), Shampoo.connect(url, profile="deploy") as shampoo:
        shampoo.registry.add_principal("boss", conductor=True, grants=["p"])
        shampoo.registry.add_principal("worker", grants=["p"])
        created = shampoo.client("boss").job_create(kind="k", payload="x" * 1000, project="p")
        worker = shampoo.client("worker")
        claim = worker.job_claim(kind="k")
        assert claim.job_id == created.job_id
        assert worker.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence).state == "completed"
    assert caplog.messages == []


def warnings(server: Server) -> list[str]:
    """Give what the server warned of at its start, but for the machine's own settings."""
    lines = (server.folder / "log").read_text("utf-8", "replace").splitlines()
    return [line for line in lines if "warning" in line.lower() and not OF_THE_MACHINE.search(line)]


@pytest.mark.parametrize(("name", "fsync"), [("single.conf", "everysec"), ("durable.conf", "always")])
def test_one_server_keeps_its_queue_over_a_restart(
    binary: str, name: str, fsync: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with configured(binary, tmp_path, name) as server:
        a_job_passes(server.url, caplog)
        assert warnings(server) == []
        assert server.call("CONFIG", "GET", "appendfsync") == {"appendfsync": fsync}
        assert server.call("CONFIG", "GET", "maxmemory-policy") == {"maxmemory-policy": "noeviction"}
        server.restart()
        with Shampoo.connect(server.url, profile="deploy") as shampoo:
            events = [event.event for event in shampoo.history()]
        assert events[-1] == "job.completed"


def test_an_answered_write_is_on_disk_when_a_durable_server_is_killed(binary: str, tmp_path: Path) -> None:
    with configured(binary, tmp_path, "durable.conf") as server:
        with Shampoo.connect(server.url, profile="deploy") as shampoo:
            shampoo.registry.add_principal("boss", conductor=True, grants=["p"])
            created = shampoo.client("boss").create_many([{"kind": "k", "project": "p"}] * 20)
        server.kill()
        server.start()
        with Shampoo.connect(server.url, profile="deploy") as shampoo:
            told = [event.entity_id for event in shampoo.history() if event.event == "job.created"]
        assert told == [answer.job_id for answer in created if not isinstance(answer, ToolError)]
        assert len(told) == 20


def test_a_full_server_refuses_what_makes_the_queue_grow(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with configured(valkey(), tmp_path, "single.conf", maxmemory="8mb") as server:
        a_job_passes(server.url, caplog)
        with Shampoo.connect(server.url, profile="deploy") as shampoo:
            jobs = [{"kind": "k", "project": "p", "payload": "x" * 500_000}] * 40
            answers = shampoo.client("boss").create_many(jobs)
            refused = [answer for answer in answers if isinstance(answer, Exception)]
            assert 0 < len(refused) < len(jobs)
        assert server.call("INFO", "stats")["evicted_keys"] == 0


class _Trio(SentinelTrio):
    """A primary, a replica and three sentinels that were all started with the files of ``deploy/``."""

    def __init__(self, binary: str, folder: Path) -> None:
        super().__init__(binary, folder)
        self.primary, self.replica = (configured(binary, folder, "sentinel/server.conf") for _ in range(2))
        self.servers = [*self.sentinels, self.replica, self.primary]

    def _watch(self) -> tuple[str, ...]:
        """Give a sentinel our file, with the addresses of this test, as options."""
        text = (REDIS / "sentinel" / "sentinel.conf").read_text("utf-8")
        text = text.replace("shampoo 127.0.0.1 6379", f"shampoo {HOST} {self.primary.port}")
        lines = [line for line in text.splitlines() if line and not line.startswith(("#", "bind ", "port "))]
        return tuple(word for line in lines for word in _option(line))


def _option(line: str) -> list[str]:
    name, *words = line.split()
    return [f"--{name}", *words]


def test_a_job_passes_under_sentinels_and_after_their_failover(
    binary: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with _Trio(binary, tmp_path) as trio:
        a_job_passes(trio.url, caplog)
        before = trio.primary.call("INFO", "replication")
        assert before["min_slaves_good_slaves"] == 1
        reached = before["master_repl_offset"]  # the replica's is behind by moments, which a failover may lose
        wait_until(
            lambda: trio.replica.call("INFO", "replication")["slave_repl_offset"] >= reached, "the replica has all"
        )
        trio.failover()
        with Shampoo.connect(trio.url, profile="deploy") as shampoo:
            assert [event.event for event in shampoo.history()][-1] == "job.completed"


def test_a_primary_without_its_replica_takes_no_write(tmp_path: Path) -> None:
    with (
        configured(valkey(), tmp_path, "sentinel/server.conf") as server,
        pytest.raises(ResponseError, match="Not enough good replicas"),
    ):
        server.call("SET", "x", 1)


class _Cluster(Cluster):
    """Three masters and three replicas that were all started with our file."""

    def __init__(self, binary: str, folder: Path) -> None:
        super().__init__(binary, folder)
        quick = ("--cluster-node-timeout", "1500")
        self.nodes = [configured(binary, folder, "cluster.conf", *quick) for _ in range(6)]
        self.servers = self.nodes


@pytest.fixture
def cluster(binary: str, tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield stack.enter_context(_Cluster(binary, tmp_path))


def test_a_job_passes_in_a_cluster(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    wait_until(lambda: all(_replicated(node) for node in cluster.nodes[:3]), "every master has a replica")
    a_job_passes(cluster.url, caplog)


def _replicated(node: Server) -> bool:
    return bool(node.call("INFO", "replication")["min_slaves_good_slaves"])


@pytest.mark.parametrize("path", SERVERS, ids=lambda path: str(path.relative_to(REDIS)))
def test_every_configuration_says_what_can_be_lost_and_evicts_nothing(path: Path) -> None:
    text = path.read_text("utf-8")
    if path.name == "sentinel.conf":
        assert "sentinel monitor shampoo" in text
        return
    assert "# What can be lost: " in text
    assert "\nmaxmemory-policy noeviction\n" in text and "\nappendonly yes\n" in text


@pytest.mark.parametrize("path", SERVERS, ids=lambda path: str(path.relative_to(REDIS)))
def test_the_include_of_secrets_is_a_whole_line_once_it_counts(path: Path) -> None:
    (line,) = [line for line in path.read_text("utf-8").splitlines() if line.startswith("# include ")]
    assert len(line.removeprefix("# ").split()) == 2  # the server takes no comment behind a directive


def test_the_configurations_differ_only_where_they_must() -> None:
    single, durable, server, node = (
        set(_settings(REDIS / name)) for name in ("single.conf", "durable.conf", "sentinel/server.conf", "cluster.conf")
    )
    assert durable ^ single == {"appendfsync everysec", "appendfsync always"}
    assert single < server
    assert single < node


def _settings(path: Path) -> list[str]:
    return [line for line in path.read_text("utf-8").splitlines() if line and not line.startswith("#")]
