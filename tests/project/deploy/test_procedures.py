"""Planned maintenance by the guides, with the shipped configuration files and under load.

Each procedure runs in the order of its page, and must lose no acknowledged job, even after every server and sentinel
has restarted. The slow variants leave out one precaution and must lose jobs, which shows that the precaution is needed
and that the test can fail.
"""

import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import Client, JobNotFound, Shampoo, Unavailable
from tests.conftest import program
from tests.project.deploy.helpers import SERVERS, run
from tests.project.docs.pages import find_section
from tests.support.cli import PROGRAM
from tests.support.cluster import owns_slot
from tests.support.deployment import CONFIGS, RECOVERY_SECONDS, SentinelGroup, configure_server
from tests.support.http_server import RunningServer
from tests.support.load import Load, RetryingLoad
from tests.support.programs import require
from tests.support.servers import HOST, Cluster, Server, wait_until

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

PROFILE = "default"
BACKUP = "docs/how-to/backup.md"
CHECKLIST = "docs/how-to/deploy.md"
REPLICATION = "docs/how-to/sentinel-and-cluster.md"
# Test servers skip the wait for their replicas when they stop. These tests need Redis's default.
GRACEFUL_STOP = ("--shutdown-timeout", "10")
# Longer than the sentinels or the cluster take to act, with the shipped timeouts of five seconds.
HESITATION_SECONDS = 12

Action = Callable[[str], object]
Deployment = Server | SentinelGroup | Cluster


@pytest.fixture(params=SERVERS)
def binary(request: pytest.FixtureRequest) -> str:
    return program(request.param)


def also_without(precaution: str) -> pytest.MarkDecorator:
    """Run a test as the page is written, and again with ``skipped`` set to one of its phrases."""
    careless = pytest.param(precaution, id="careless", marks=pytest.mark.slow)
    return pytest.mark.parametrize("skipped", [pytest.param("", id="as-written"), careless])


def follow(page: str, heading: str, actions: dict[str, Action], skipped: str = "") -> None:
    """Find each phrase in a section's numbered steps, and pass it to its action, in the order of the page."""
    steps = " ".join(find_section(page, heading).partition("\n1. ")[2].split())
    assert [phrase for phrase in actions if phrase not in steps] == []
    for phrase in sorted(actions, key=steps.index):
        if phrase != skipped:
            actions[phrase](phrase.strip("`"))


def send_to(*servers: Server) -> Action:
    """Return an action that sends its phrase as a Redis command."""
    return lambda command: [server.call(*command.split()) for server in servers]


def run_at(url: str) -> Action:
    """Return an action that runs its phrase as a `shampoo` command."""
    return lambda command: run(*PROGRAM, *command.split()[1:], "--url", url)


def await_info(*servers: Server) -> Action:
    """Return an action that waits until every server's INFO has its phrase, such as ``role:master``."""

    def wait(line: str) -> None:
        name, value = line.split(":")
        wait_until(lambda: all(str(read_info(server).get(name)) == value for server in servers), line)

    return wait


def stop(*servers: Server) -> Action:
    def stop_all(_: str) -> None:
        for server in servers:
            server.stop(timeout=60)

    return stop_all


def start(*servers: Server) -> Action:
    def start_all(_: str) -> None:
        for server in servers:
            server.start()

    return start_all


def configure(server: Server) -> Action:
    """Return an action that appends its phrase to a server's configuration file."""
    file = server.folder / "server.conf"
    return lambda line: file.write_text(f"{file.read_text()}\n{line}\n")


def read_info(server: Server) -> Any:
    return server.call("INFO", "replication", "persistence")


def hesitate() -> None:
    """Take as long as a person does between two steps. A script alone would outrun every failover."""
    time.sleep(HESITATION_SECONDS)


def await_offset(primary: Server, *replicas: Server) -> None:
    offset = read_info(primary)["master_repl_offset"]
    wait_until(lambda: all(read_info(each)["master_repl_offset"] >= offset for each in replicas), "replicas catch up")


def await_takeover(replicas: Sequence[Server], timeout: float = RECOVERY_SECONDS) -> None:
    wait_until(lambda: any(read_info(each)["role"] == "master" for each in replicas), "a replica takes over", timeout)


def find_replicas(primary: Server, nodes: Sequence[Server]) -> list[Server]:
    return [node for node in nodes if read_info(node).get("master_port") == primary.port]


def find_owner(cluster: Cluster) -> Server:
    """Return the running node that stores the profile."""
    running = [node for node in cluster.nodes if node.running]
    slot = running[0].call("CLUSTER", "KEYSLOT", PROFILE)
    wait_until(lambda: sum(owns_slot(node, slot) for node in running) == 1, "one node owns the profile")
    return next(node for node in running if owns_slot(node, slot))


def find_primary(deployment: Deployment) -> Server:
    if isinstance(deployment, Cluster):
        return find_owner(deployment)
    if isinstance(deployment, SentinelGroup):
        deployment.await_replicas()
        return deployment.primary
    return deployment


def count_lost(server: Server, job_ids: Iterable[str]) -> int:
    prefix = f"shampoo:{{{PROFILE}}}:job:"
    return len({prefix + job_id for job_id in job_ids} - set(server.call("KEYS", f"{prefix}*")))


def restart_everything(*deployments: Deployment) -> None:
    """Restart every server and sentinel, as may happen a week later, and give them time to reconfigure each other.

    A procedure can leave a line in a configuration file that does its harm only then.
    """
    servers = [server for each in deployments for server in ([each] if isinstance(each, Server) else each.servers)]
    # A group lists its sentinels first. They stop first and start last, so that the restart causes no failover.
    for server in servers:
        server.stop(timeout=60)
    for server in reversed(servers):
        server.start()
    if any(not isinstance(each, Server) for each in deployments):
        hesitate()
    await_info(*[server for server in servers if read_info(server).get("role") == "slave"])("master_link_status:up")


def count_lost_after_restart(deployment: Deployment, job_ids: Sequence[str]) -> int:
    """Restart everything, and return how many of the jobs the primary then lacks."""
    saved = list(job_ids)  # a running load may add more
    restart_everything(deployment)
    return count_lost(find_primary(deployment), saved)


class LightLoad(RetryingLoad):
    """Up to 50 jobs a second. It carries on if a job vanishes, so that the test can count the losses."""

    def _run_round(self, payload: str, conductor: Client, worker: Client) -> None:
        time.sleep(0.02)
        with suppress(JobNotFound):
            super()._run_round(payload, conductor, worker)


@contextmanager
def run_load(url: str, *, from_file: bool = False) -> Iterator[Load]:
    """Run jobs for the length of a block. With ``from_file``, the clients follow SHAMPOO_URL_FILE."""
    with Shampoo.connect(url) as shampoo:
        shampoo.registry.add_principal("c", conductor=True, grants=["p"])
        shampoo.registry.add_principal("w", grants=["p"])
    with LightLoad(None if from_file else url, PROFILE, threads=1, leases_may_expire=True) as load:
        yield load
    assert not load.errors


@contextmanager
def create_cluster(binary: str, folder: Path, *options: str, replicas: int | None = None) -> Iterator[Cluster]:
    """Run the command at the top of cluster.conf, by default with its own number of replicas."""
    text = (CONFIGS / "cluster.conf").read_text("utf-8")
    if replicas is None:
        replicas = int(re.findall(r"--cluster-replicas (\d)", text)[0])
        assert len(re.findall(r"H\d:6379", text)) == 3 + 3 * replicas
    nodes = [
        configure_server(binary, folder, "cluster.conf", *GRACEFUL_STOP, *options) for _ in range(3 + 3 * replicas)
    ]
    cluster = Cluster(binary, folder)
    cluster.servers = cluster.nodes = nodes
    try:
        for node in nodes:
            node.start()
        addresses = [f"{HOST}:{node.port}" for node in nodes]
        run(
            require("redis-cli"),
            "--cluster",
            "create",
            *addresses,
            "--cluster-replicas",
            str(replicas),
            "--cluster-yes",
        )
        cluster.start()  # the nodes are running, so this only waits until they are ready
        yield cluster
    finally:
        for node in nodes:
            node.kill()


def turn_on_append_only_file(server: Server) -> None:
    actions = {
        "`CONFIG SET appendonly yes`": send_to(server),
        "`aof_rewrite_in_progress:0`": lambda _: wait_until(lambda: is_rewritten(server), "the file is written"),
        "`aof_last_bgrewrite_status:ok`": await_info(server),
        "`appendonly yes`": configure(server),
    }
    follow(CHECKLIST, "Turn on the append-only file", actions)


def is_rewritten(server: Server) -> bool:
    info = read_info(server)
    return not info["aof_rewrite_in_progress"] and not info["aof_rewrite_scheduled"]


def restart_with_failover(primary: Server, replicas: list[Server], handover: dict[str, Action]) -> Server:
    """Restart a primary and its replicas by the steps for a planned failover, and return the new primary."""

    def restart_replicas(_: str) -> None:
        for replica in replicas:
            replica.restart()
            await_info(replica)("master_link_status:up")

    def find_promoted() -> list[Server]:
        return [replica for replica in replicas if read_info(replica).get("slave0", {}).get("state") == "online"]

    actions: dict[str, Action] = {
        "restart the replicas, one at a time": restart_replicas,
        "`master_repl_offset`": lambda _: await_offset(primary, *replicas),
        "`role:master`": lambda _: wait_until(lambda: bool(find_promoted()), "a replica takes over", RECOVERY_SECONDS),
        "restart the old primary": lambda _: primary.restart(),
    }
    follow(REPLICATION, "Restart Redis with a planned failover", actions | handover)
    await_info(primary)("master_link_status:up")
    return find_promoted()[0]


def test_stopping_the_primary_under_sentinel_loses_no_job(binary: str, tmp_path: Path) -> None:
    with SentinelGroup(binary, tmp_path, *GRACEFUL_STOP) as group, run_load(group.url) as load:
        old, *replicas = group.nodes
        new = restart_with_failover(old, replicas, {"stop the primary through its supervisor": stop(old)})
        load.wait_for_progress()
        assert count_lost(new, load.created) == 0
        assert count_lost_after_restart(group, load.created) == 0


def test_coordinated_failover_loses_no_job(tmp_path: Path) -> None:
    with SentinelGroup(program("valkey"), tmp_path, *GRACEFUL_STOP) as group, run_load(group.url) as load:

        def fail_over(command: str) -> None:
            # A sentinel replies NOGOODSLAVE until it has reconnected to a restarted replica.
            wait_until(lambda: bool(group.sentinels[0].call(*command.split())), "the failover starts")

        old, *replicas = group.nodes
        new = restart_with_failover(old, replicas, {"`SENTINEL FAILOVER shampoo COORDINATED`": fail_over})
        load.wait_for_progress()
        assert count_lost(new, load.created) == 0
        assert count_lost_after_restart(group, load.created) == 0


@pytest.mark.slow
def test_plain_sentinel_failover_loses_jobs(binary: str, tmp_path: Path) -> None:
    with SentinelGroup(binary, tmp_path, *GRACEFUL_STOP) as group, run_load(group.url) as load:
        wait_until(lambda: bool(group.sentinels[0].call("SENTINEL", "FAILOVER", "shampoo")), "the failover starts")
        await_info(group.primary)("role:slave")
        group.await_replicas()
        assert count_lost(group.primary, load.created) > 0


def test_cluster_failover_loses_no_job(binary: str, tmp_path: Path) -> None:
    with create_cluster(binary, tmp_path) as cluster, run_load(cluster.url) as load:
        old = find_owner(cluster)
        replicas = find_replicas(old, cluster.nodes)

        def fail_over(command: str) -> None:
            while read_info(replicas[0])["role"] != "master":
                replicas[0].call(*command.split())
                with suppress(TimeoutError):
                    await_takeover(replicas, timeout=10)

        new = restart_with_failover(old, replicas, {"`CLUSTER FAILOVER`": fail_over})
        load.wait_for_progress()
        assert count_lost(new, load.created) == 0
        assert count_lost_after_restart(cluster, load.created) == 0


@pytest.mark.parametrize(
    ("replicas", "options", "takes_writes"),
    [
        pytest.param(None, (), True, id="as-written"),
        pytest.param(1, ("--min-replicas-to-write", "0"), True, id="one-replica", marks=pytest.mark.slow),
        pytest.param(1, (), False, id="careless", marks=pytest.mark.slow),
    ],
)
def test_cluster_takes_writes_after_a_primary_dies(
    binary: str, tmp_path: Path, replicas: int | None, options: tuple[str, ...], takes_writes: bool
) -> None:
    with create_cluster(binary, tmp_path, *options, replicas=replicas) as cluster:
        with run_load(cluster.url) as load:
            old = find_owner(cluster)
        await_offset(old, *find_replicas(old, cluster.nodes))  # a crash may lose writes that no replica has
        old.kill()
        assert count_lost(find_owner(cluster), load.created) == 0
        outcome = nullcontext() if takes_writes else pytest.raises(Unavailable, match="replica")
        with Shampoo.connect(cluster.url, retry_seconds=30) as shampoo, outcome:
            assert shampoo.client("c").job_create(kind="k", project="p").state == "queued"
        assert count_lost_after_restart(cluster, load.created) == 0


@pytest.fixture
def url_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SHAMPOO_URL_FILE", str(tmp_path / "url"))
    return tmp_path / "url"


def plan_restore(primary: Server, replicas: Sequence[Server], backup: Path) -> dict[str, Action]:
    """Return the steps that every restore has."""

    def await_links(line: str) -> None:
        await_info(*[replica for replica in replicas if read_info(replica)["role"] == "slave"])(line)

    return {
        "Stop the primary": stop(primary),
        "Replace `dump.rdb`": lambda _: shutil.copy(backup, primary.folder / "dump.rdb"),
        "`appendonly no`": configure(primary),
        "Start the primary": start(primary),
        "turn on the append-only file": lambda _: turn_on_append_only_file(primary),
        "`master_link_status:up`": await_links,
    }


def read_pause(deployment: Deployment) -> object:
    """Return the reason of the profile's pause as `shampoo status` prints it, or None if it is not paused."""
    status = subprocess.check_output([*PROGRAM, "status", "--url", deployment.url], timeout=120)
    return json.loads(status)["controls"]["paused"]


def take_snapshot(server: Server, backup: Path) -> None:
    wait_until(lambda: bool(server.call("BGSAVE")), "the snapshot starts")  # an error while a replica gets its copy
    wait_until(lambda: not read_info(server)["rdb_bgsave_in_progress"], "the snapshot is written")
    shutil.copy(server.folder / "dump.rdb", backup)


def plan_move_by_backup(source: Deployment, target: Deployment, url_file: Path) -> dict[str, Action]:
    backup = url_file.with_name("backup.rdb")

    def restore_on_target(_: str) -> None:
        primary = find_primary(target)
        if isinstance(target, SentinelGroup):
            steps = plan_restore(primary, find_replicas(primary, target.nodes), backup)
            steps["stop every sentinel"] = stop(*target.sentinels)
            steps["start the sentinels"] = start(*target.sentinels)
        else:
            steps = plan_restore(primary, [], backup)
        follow(BACKUP, "Restore a backup", steps)

    copying: dict[str, Action] = {
        "`shampoo pause --whole-profile --reason TEXT`": run_at(source.url),
        "[Take a backup]": lambda _: take_snapshot(find_primary(source), backup),
        "[Restore a backup]": restore_on_target,
    }

    def check_pause(_: str) -> None:
        if read_pause(target) != "TEXT":
            follow(BACKUP, "Move with a backup", copying)
        assert read_pause(target) == "TEXT"

    return copying | {
        "`PAUSED`": check_pause,
        "`shampoo resume --whole-profile`": run_at(target.url),
        "Switch clients": lambda _: url_file.write_text(target.url),
        "`shampoo doctor`": run_at(target.url),
    }


def move(source: Deployment, target: Deployment, url_file: Path, procedure: Callable[[Load], object]) -> int:
    """Run a procedure under load, and restart both sides. Return the larger of the losses before and after that."""
    url_file.write_text(source.url)
    with run_load(source.url, from_file=True) as load:
        procedure(load)
        load.wait_for_progress()
    lost = count_lost(find_primary(target), load.created)
    restart_everything(source, target)
    return max(lost, count_lost(find_primary(target), load.created))


@also_without("`PAUSED`")
def test_move_to_sentinel_with_a_snapshot_from_before_the_pause(
    binary: str, tmp_path: Path, url_file: Path, skipped: str
) -> None:
    with configure_server(binary, tmp_path, "single.conf") as source, SentinelGroup(binary, tmp_path) as target:

        def move_old_snapshot(load: Load) -> None:
            actions = plan_move_by_backup(source, target, url_file)
            # The snapshot is left over from an attempt that was called off, so it is paused too.
            run_at(source.url)("shampoo pause --whole-profile --reason EARLIER")
            actions.pop("[Take a backup]")("BGSAVE")
            run_at(source.url)("shampoo resume --whole-profile")
            load.wait_for_progress()
            follow(BACKUP, "Move with a backup", actions, skipped)

        assert bool(move(source, target, url_file, move_old_snapshot)) == bool(skipped)


def test_move_from_sentinel_survives_a_failover(binary: str, tmp_path: Path, url_file: Path) -> None:
    with (
        SentinelGroup(binary, tmp_path, *GRACEFUL_STOP) as source,
        configure_server(binary, tmp_path, "single.conf") as target,
    ):

        def fail_over(_: str) -> None:
            old, *replicas = source.nodes
            restart_with_failover(old, replicas, {"stop the primary through its supervisor": stop(old)})

        actions = plan_move_by_backup(source, target, url_file)
        actions["the source's current primary"] = fail_over
        assert move(source, target, url_file, lambda _: follow(BACKUP, "Move with a backup", actions)) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [pytest.param(True, id="as-written"), pytest.param(False, id="careless")])
def test_move_after_a_target_has_replicated_from_sentinel(
    binary: str, tmp_path: Path, url_file: Path, is_replaced: bool
) -> None:
    with (
        SentinelGroup(binary, tmp_path) as source,
        configure_server(binary, tmp_path, "single.conf") as used,
        configure_server(binary, tmp_path, "single.conf") as new,
    ):
        replicate_until_known(used, source)
        stop(*source.sentinels)("")  # as at a reboot; they would otherwise undo the next command within seconds
        used.call("REPLICAOF", "NO", "ONE")
        target = new if is_replaced else used
        # The source is given as its primary, because its sentinels stay down until everything restarts.
        actions = plan_move_by_backup(source.primary, target, url_file)
        url_file.write_text(source.primary.url)
        with run_load(source.primary.url, from_file=True) as load:
            follow(BACKUP, "Move with a backup", actions)
            load.wait_for_progress()
        assert count_lost(target, load.created) == 0
        restart_everything(source, used, new)
        assert bool(count_lost(target, load.created)) != is_replaced


def replicate_until_known(target: Server, source: SentinelGroup) -> None:
    """Make a server a replica of a group's primary, until every sentinel has recorded it."""

    def is_known() -> bool:
        return all(each.call("INFO", "sentinel")["master0"]["slaves"] == 3 for each in source.sentinels)

    target.call("REPLICAOF", HOST, source.primary.port)
    await_info(target)("master_link_status:up")
    wait_until(is_known, "the sentinels know the target")


@pytest.mark.slow
@also_without("delete the line")
def test_repair_after_a_move_by_replication_from_sentinel(binary: str, tmp_path: Path, skipped: str) -> None:
    with SentinelGroup(binary, tmp_path) as source, configure_server(binary, tmp_path, "single.conf") as target:
        # Given a host name, the target seems to follow another primary. The sentinels correct that, and its file.
        file = target.folder / "server.conf"
        target.call("REPLICAOF", "localhost", source.primary.port)
        wait_until(lambda: "replicaof" in file.read_text(), "the sentinels rewrite the file", RECOVERY_SECONDS)
        stop(*source.sentinels[1:])("")
        source.sentinels[0].call("SENTINEL", "REMOVE", "shampoo")
        target.call("REPLICAOF", "NO", "ONE")

        def retire_stopped_sentinels(_: str) -> None:
            source.servers = [server for server in source.servers if server.running]

        actions: dict[str, Action] = {
            "delete its configuration file": retire_stopped_sentinels,
            "`role:master`": await_info(target),
            "delete the line": lambda _: file.write_text(re.sub(r"(?m)^replicaof .*", "", file.read_text())),
        }
        with run_load(target.url) as load:
            follow("CHANGELOG.md", "Detach a server from its former sentinels", actions, skipped)
        restart_everything(source, target)
        assert bool(count_lost(target, load.created)) == bool(skipped)


def restore(
    deployment: Deployment, primary: Server, replicas: list[Server], precautions: dict[str, Action], skipped: str
) -> int:
    """Back up, delete the saved jobs and restore them. Return how many saved or later jobs a server lacked at most."""
    dump = primary.folder / "dump.rdb"
    backup = primary.folder.parent / "backup.rdb"

    def replace_data(_: str) -> None:
        hesitate()
        if skipped:
            await_takeover(replicas)
        shutil.copy(backup, dump)
        load.created[:] = saved  # a restore is meant to drop the jobs since the backup

    actions = plan_restore(primary, replicas, backup)
    actions["Keep a copy of the backup"] = lambda _: shutil.move(dump, backup)
    actions["Replace `dump.rdb`"] = replace_data
    if not skipped:
        actions["`shampoo doctor`"] = run_at(deployment.url)
    with run_load(deployment.url) as load:
        saved = load.completed.copy()
        primary.call("SAVE")
        primary.call("DEL", *[f"shampoo:{{{PROFILE}}}:job:{job_id}" for job_id in saved])
        follow(BACKUP, "Restore a backup", actions | precautions, skipped)
        hesitate()
        load.wait_for_progress()
    await_offset(primary, *replicas)
    lost = max(count_lost(server, load.created) for server in (primary, *replicas))
    return max(lost, count_lost_after_restart(deployment, load.created))


@also_without("stop every sentinel")
def test_restore_under_sentinel(binary: str, tmp_path: Path, skipped: str) -> None:
    with SentinelGroup(binary, tmp_path, *GRACEFUL_STOP) as group:
        primary, *replicas = group.nodes
        precautions = {"stop every sentinel": stop(*group.sentinels), "start the sentinels": start(*group.sentinels)}
        assert bool(restore(group, primary, replicas, precautions, skipped)) == bool(skipped)


@also_without("`CONFIG SET cluster-replica-no-failover yes`")
def test_restore_in_a_cluster(binary: str, tmp_path: Path, skipped: str) -> None:
    with create_cluster(binary, tmp_path) as cluster:
        primary = find_owner(cluster)
        replicas = find_replicas(primary, cluster.nodes)

        def is_cleared() -> bool:
            return not any(re.search(r",fail\b", replica.call("CLUSTER", "NODES")) for replica in replicas)

        precautions: dict[str, Action] = {
            "`CONFIG SET cluster-replica-no-failover yes`": send_to(*replicas),
            "`CLUSTER NODES`": lambda _: wait_until(is_cleared, "no replica takes the primary for failed"),
            "`CONFIG SET cluster-replica-no-failover no`": send_to(*replicas),
        }
        assert bool(restore(cluster, primary, replicas, precautions, skipped)) == bool(skipped)


def test_restore_keeps_withdrawn_access_out(binary: str, tmp_path: Path) -> None:
    def call_with(*tokens: str) -> list[int]:
        with RunningServer(server.url) as http:
            return [http.call("job_create", {"kind": "k", "project": "p"}, token).status for token in tokens]

    def withdraw_again(_: str) -> None:
        assert call_with(revoked.token, disabled.token, rotated.token, issued.token) == [200, 200, 200, 401]
        registry.revoke_token(revoked.token_id)
        registry.disable_principal("disabled")

    backup = tmp_path / "backup.rdb"
    with configure_server(binary, tmp_path, "single.conf") as server, Shampoo.connect(server.url) as shampoo:
        registry = shampoo.registry
        for name in ("revoked", "disabled", "rotated"):
            registry.add_principal(name, conductor=True, grants=["p"])
        revoked, disabled, rotated = map(registry.issue_token, ("revoked", "disabled", "rotated"))
        take_snapshot(server, backup)
        registry.revoke_token(revoked.token_id)
        registry.disable_principal("disabled")
        issued = registry.rotate_token(rotated.token_id, overlap_seconds=0)

        replacements: list[str] = []
        actions = plan_restore(server, [], backup) | {
            "Withdraw again any access": withdraw_again,
            "Revoke each rotated token": lambda _: registry.revoke_token(rotated.token_id),
            "Replace the tokens issued since": lambda _: replacements.append(registry.issue_token("rotated").token),
        }
        follow(BACKUP, "Restore a backup", actions)
        restart_everything(server)
        assert call_with(revoked.token, disabled.token, rotated.token, *replacements) == [401, 401, 401, 200]


@also_without("turn on the append-only file")
def test_installation_on_a_server_with_only_snapshots(binary: str, tmp_path: Path, skipped: str) -> None:
    with Server(binary, tmp_path, "--save", "3600 1") as server:
        with run_load(server.url) as load:
            load.wait_for_progress()

        def restart_with_shipped_file(_: str) -> None:
            shutil.copy(CONFIGS / "single.conf", server.folder / "server.conf")
            configure(server)(f"bind {HOST}\nport {server.port}\ndir {server.folder}")
            server.restart()

        actions: dict[str, Action] = {
            "turn on the append-only file": lambda _: turn_on_append_only_file(server),
            "systemctl restart redis-server": restart_with_shipped_file,
        }
        follow("deploy/README.md", "Install Redis", actions, skipped)
        assert bool(count_lost(server, load.created)) == bool(skipped)
        assert bool(count_lost_after_restart(server, load.created)) == bool(skipped)
