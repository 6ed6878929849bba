"""The shipped Redis configurations, ACL users and probes, installed together as the ACL guide says."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import AuthenticationError, BusyLoadingError, NoPermissionError

from shampoo_queue import Shampoo
from tests.conftest import program
from tests.project.deploy.helpers import DEPLOY, read_yaml, run
from tests.project.docs.pages import find_block, find_blocks
from tests.support.cli import Cli
from tests.support.deployment import ConfiguredSentinels, configure_server
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Cluster, Server, wait_until
from tests.transport.helpers import Sentinel

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/acls.md"
OPTIONAL_PERMISSIONS = {"acl|dryrun", "config|get", "function|load"}
ROLES = ("client", "read", "server", "operator")
CREATE_USERS = find_block(PAGE, "sh", heading="Create the ACL file")
ADD_REPLICA_USERS, CREATE_SENTINEL_USERS = find_blocks(PAGE, "sh", heading="Create users for replicas and sentinels")
UPDATE_RULES = find_block(PAGE, "sh", heading="Update the rules")
# The files that those scripts read.
INPUTS = [
    "users.acl",
    *(f"{name}.password" for name in ("admin", *ROLES, "replica", "sentinel")),
    *sorted(path.relative_to(DEPLOY.parent).as_posix() for path in DEPLOY.glob("redis/**/*.acl")),
]


def paste(script: str, folder: Path) -> str:
    """Run a script and return its output. As in a terminal, an error does not stop it."""
    return run("bash", "-c", f"{script}\nexit 0", cwd=folder)


class Installation:
    """The files that the ACL guide creates, with `folder` in place of /etc/shampoo."""

    def __init__(self, binary: str, folder: Path) -> None:
        self.binary = binary
        self.folder = folder
        self.secret = folder / "redis.secret.conf"
        (folder / "deploy").symlink_to(DEPLOY)
        # Each script gets a new shell, because a reader may come back to the page later.
        for script in (CREATE_USERS, ADD_REPLICA_USERS, CREATE_SENTINEL_USERS):
            run("bash", "-euc", script.replace("/etc/shampoo", str(folder)), cwd=folder)

    def update_rules(self, profile: str = "default") -> str:
        """Run the script that writes new.acl, and return its output."""
        return paste(UPDATE_RULES.replace("profile=default", f"profile={profile}"), self.folder)

    def password(self, role: str) -> str:
        return (self.folder / f"{role}.password").read_text("utf-8").strip()

    def sign_in(self, url: str, role: str) -> str:
        """Return the URL with a role's credentials."""
        user = role if role == "admin" else f"{role}-default"
        scheme, _, location = url.partition("://")
        return f"{scheme}://{user}:{self.password(role)}@{location.rpartition('@')[2]}"

    def administer(self, *servers: Server) -> None:
        for server in servers:
            server.username = "admin"
            server.password = self.password("admin")

    def create_server(self, config: str, *options: str) -> Server:
        server = configure_server(self.binary, self.folder, config, "--include", str(self.secret), *options)
        self.administer(server)
        return server

    def probe(self, server: Server) -> set[bool]:
        """Run the probes of Compose and Kubernetes, and return their verdicts."""
        (compose,) = read_yaml("compose.yaml")
        (container,) = read_yaml("kubernetes/redis.yaml")[-1]["spec"]["template"]["spec"]["containers"]
        scripts = [container[f"{name}Probe"]["exec"]["command"][-1] for name in ("startup", "readiness", "liveness")]
        scripts.append(compose["services"]["valkey"]["healthcheck"]["test"][-1].replace("$$", "$"))
        verdicts = set()
        for script in scripts:
            local = script.replace("valkey-cli", f"{require('redis-cli')} -p {server.port}")
            for path in ("/run/secrets/valkey_password", "/run/secrets/redis/secret.conf"):
                local = local.replace(path, str(self.secret))
            verdicts.add(subprocess.run(["sh", "-c", local], check=False, timeout=60).returncode == 0)
        return verdicts


class SingleSetup:
    def __init__(self, files: Installation) -> None:
        self.deployment = files.create_server("single.conf")
        self.nodes = [self.deployment]

    def restart(self) -> None:
        """Redis 7.0 replays its append-only file with the rights of the user `default`."""
        self.deployment.restart()


class SentinelSetup:
    def __init__(self, files: Installation) -> None:
        self.deployment = ConfiguredSentinels(files.binary, files.folder, "--include", str(files.secret))
        self.deployment.sentinel_secret = files.folder / "sentinel.secret.conf"
        self.nodes = [self.deployment.primary, self.deployment.replica]
        files.administer(*self.deployment.servers)

    def restart(self) -> None:
        """Let the sentinels replace a stopped primary, and then restart the promoted server and the sentinels."""
        trio = self.deployment
        for sentinel in trio.sentinels:  # A split vote would otherwise delay the next one by two minutes.
            sentinel.call("SENTINEL", "SET", "shampoo", "failover-timeout", 5000)
        replace_primary(trio.primary, trio.replica)
        trio.wait_failover()
        assert find_denials(trio.servers) == set()
        trio.primary.restart()
        assert is_primary(trio.primary)
        for sentinel in trio.sentinels:
            sentinel.restart()


class ClusterSetup:
    def __init__(self, files: Installation) -> None:
        self.nodes = [files.create_server("cluster.conf") for _ in range(6)]
        self.deployment = Cluster(files.binary, files.folder)
        self.deployment.servers = self.deployment.nodes = self.nodes

    def restart(self) -> None:
        """Let the cluster replace the profile's primary, and then restart the promoted node."""
        primary, replica = (node for node in self.nodes if node.call("KEYS", "shampoo:{default}:profile"))
        replace_primary(primary, replica)
        wait_for_replication(self.nodes)
        replica.restart()
        wait_until(lambda: bool(replica.call("EXISTS", "shampoo:{default}:profile")), "the node serves its slots")


def is_primary(node: Server) -> bool:
    return bool(node.call("INFO", "replication")["role"] == "master")


def replace_primary(primary: Server, replica: Server) -> None:
    primary.stop()
    wait_until(lambda: is_primary(replica), "the replica is promoted")
    primary.start()


def wait_for_replication(nodes: Sequence[Server]) -> None:
    def is_replicated(node: Server) -> bool:
        info = node.call("INFO", "replication")
        if info["role"] != "master":
            return bool(info["master_link_status"] == "up")
        return bool(info["min_slaves_good_slaves"] and info["slave0"]["offset"] == info["master_repl_offset"])

    if len(nodes) > 1:
        wait_until(lambda: all(map(is_replicated, nodes)), "the replicas have caught up")


def find_denials(servers: Sequence[Server]) -> set[tuple[str, str]]:
    """Return each user and what it was denied, since the servers last started."""
    denials = set()
    for server in servers:
        with server.client(decode_responses=True) as client:
            entries: Any = client.acl_log(128)
        denials |= {(entry["username"], entry["object"]) for entry in entries}
    return {(user, name) for user, name in denials if name not in OPTIONAL_PERMISSIONS and not name.endswith("}:cli")}


def can_sign_in(server: Server, user: str, password: str) -> bool:
    with suppress(AuthenticationError):
        return bool(server.call("AUTH", user, password))
    return False


def find_open_users(server_class: type[Server], binary: str, file: Path) -> list[str]:
    """Start a server with an ACL file, and return the users that can sign in with the empty password.

    There are none if the file does not exist, or if the server refuses it.
    """
    if not file.exists():
        return []
    # The file may lack `admin`, so add a user with which the test can connect.
    file.write_text(f"{file.read_text()}user tester on >tester +@all\n")
    server = server_class(binary, file.parent, "--aclfile", str(file))
    server.username = server.password = "tester"
    try:
        server.start()
    except RuntimeError as error:
        if "ACL errors" in str(error):
            return []
        raise
    with server:
        return [user for user in server.call("ACL", "USERS") if can_sign_in(server, user, "")]


@pytest.fixture(params=["redis", "valkey"])
def binary(request: pytest.FixtureRequest) -> str:
    return program(request.param)


@pytest.fixture
def files(binary: str, tmp_path: Path) -> Installation:
    return Installation(binary, tmp_path)


@pytest.mark.parametrize("topology", [SingleSetup, SentinelSetup, ClusterSetup])
def test_job_runs_after_a_restart(
    queue: Queue, files: Installation, topology: type[SingleSetup | SentinelSetup | ClusterSetup]
) -> None:
    def run_as(role: str, *arguments: str) -> None:
        result = Cli(queue).run(*arguments, env={"SHAMPOO_URL": urls[role], "SHAMPOO_PROFILE": "default"})
        assert result.status == 0, (result.out, result.err)

    setup = topology(files)
    with setup.deployment:
        wait_for_replication(setup.nodes)
        roles = ("admin", "client", "read", "server", "operator")
        urls = {role: files.sign_in(setup.deployment.url, role) for role in roles}
        run_as("admin", "scripts", "load")
        run_as("operator", "init")
        with Shampoo.connect(urls["client"]) as producer:
            job_id = producer.client().enqueue(kind="email").job_id
        wait_for_replication(setup.nodes)
        assert find_denials(setup.nodes) == set()

        setup.restart()
        wait_for_replication(setup.nodes)

        for node in setup.nodes:
            assert files.probe(node) == {True}
        run_as("client", "work", "--exec=true", "--kind=email", "--burst")
        with Shampoo.connect(urls["read"]) as reader:
            assert reader.client().job(job_id).status == "completed"
        with RunningServer(urls["server"]) as http:
            assert http.request("GET", "/readyz").status == 200
        run_as("operator", "doctor")
        assert find_denials(setup.nodes) == set()


def test_updating_the_rules_keeps_every_user_and_password(files: Installation) -> None:
    installed = files.folder / "users.acl"
    with files.create_server("single.conf") as server:
        server.call("ACL", "SETUSER", "client-default", ">second")  # as during a rotation
        server.call("ACL", "SETUSER", "client-billing", "on", ">other", "+ping")
        expected = [sorted(user.split()) for user in server.call("ACL", "LIST")]
        for role in ROLES:
            server.call("ACL", "SETUSER", f"{role}-default", "-hget", "~outdated")
        server.call("ACL", "SAVE")

        assert files.update_rules() == ""
        installed.write_text((files.folder / "new.acl").read_text())
        server.call("ACL", "LOAD")

        assert [sorted(user.split()) for user in server.call("ACL", "LIST")] == expected


def test_updating_the_rules_keeps_a_disabled_role_off(files: Installation) -> None:
    with files.create_server("single.conf") as server:
        server.call("ACL", "SETUSER", "read-default", "off")
        server.call("ACL", "SAVE")

        assert files.update_rules() == ""
        shutil.copy(files.folder / "new.acl", files.folder / "users.acl")
        server.call("ACL", "LOAD")

        assert not can_sign_in(server, "read-default", files.password("read"))
        server.call("ACL", "SETUSER", "read-default", "on")
        assert can_sign_in(server, "read-default", files.password("read"))


def test_updating_the_rules_keeps_the_passwords_of_two_profiles_apart(files: Installation) -> None:
    with files.create_server("single.conf") as server:
        for role in ROLES:  # The rules of the profile `billing` are outdated: they allow nothing.
            server.call("ACL", "SETUSER", f"{role}-billing", "on", f">{role}-secret")
        server.call("ACL", "SAVE")

        for profile in ("default", "billing"):
            assert files.update_rules(profile) == ""
            shutil.copy(files.folder / "new.acl", files.folder / "users.acl")
        server.call("ACL", "LOAD")

        for role in ROLES:
            passwords = {"default": files.password(role), "billing": f"{role}-secret"}
            for profile, own_password in passwords.items():
                user = f"{role}-{profile}"
                assert [each for each in passwords.values() if can_sign_in(server, user, each)] == [own_password]
                assert server.call("ACL", "DRYRUN", user, "HGET", f"shampoo:{{{profile}}}:profile", "schema") == "OK"


def test_updating_the_rules_without_the_installed_file_leaves_nothing_to_install(tmp_path: Path) -> None:
    files = Installation(program("valkey"), tmp_path)
    (tmp_path / "users.acl").unlink()
    assert "Failed: install nothing" in files.update_rules()
    assert not (tmp_path / "new.acl").exists()


def test_adding_replica_users_creates_no_file_with_only_them(tmp_path: Path) -> None:
    """Such a file would leave the user `default` on, without a password."""
    (tmp_path / "deploy").symlink_to(DEPLOY)
    assert "Failed" in paste(ADD_REPLICA_USERS, tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["deploy"]


def test_adding_replica_users_again_changes_nothing(tmp_path: Path) -> None:
    Installation(program("valkey"), tmp_path)
    before = {path.name: path.read_text() for path in tmp_path.glob("*.*")}
    output = paste(ADD_REPLICA_USERS, tmp_path)
    assert {path.name: path.read_text() for path in tmp_path.glob("*.*")} == before
    assert "already has these users" in output


@pytest.mark.parametrize("missing", INPUTS)
def test_missing_file_gives_no_user_the_empty_password(tmp_path: Path, binary: str, missing: str) -> None:
    shutil.copytree(DEPLOY / "redis", tmp_path / "deploy" / "redis")
    for script in (CREATE_USERS, ADD_REPLICA_USERS, CREATE_SENTINEL_USERS, UPDATE_RULES):
        (tmp_path / missing).unlink(missing_ok=True)
        paste(script, tmp_path)

    assert find_open_users(Server, binary, tmp_path / "users.acl") == []
    assert find_open_users(Server, binary, tmp_path / "new.acl") == []
    assert find_open_users(Sentinel, binary, tmp_path / "sentinel-users.acl") == []


@pytest.mark.parametrize("script", [CREATE_USERS, ADD_REPLICA_USERS], ids=["roles", "replicas"])
def test_failure_of_openssl_gives_no_user_the_empty_password(tmp_path: Path, binary: str, script: str) -> None:
    (tmp_path / "deploy").symlink_to(DEPLOY)
    paste(CREATE_USERS, tmp_path)
    paste(f"openssl() {{ false; }}\n{script}", tmp_path)
    assert find_open_users(Server, binary, tmp_path / "users.acl") == []


def test_only_the_owner_can_read_the_created_files(tmp_path: Path) -> None:
    Installation(program("valkey"), tmp_path).update_rules()
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("*.*")} == {0o600}


def test_strangers_cannot_sign_in_and_roles_cannot_fail_over(files: Installation) -> None:
    with SentinelSetup(files).deployment as trio:
        sentinel = trio.sentinels[0]
        for server in (trio.primary, sentinel):
            for user, password in ((None, None), (None, "guess"), ("probe", "guess")):
                stranger = server.client(username=user, password=password, retry=None)
                with stranger, pytest.raises(AuthenticationError):
                    stranger.ping()
        client: Any = sentinel.client(username="client-default", password=files.password("client"))
        with client, pytest.raises(NoPermissionError):
            client.execute_command("SENTINEL", "FAILOVER", "shampoo")


@pytest.mark.parametrize("directive", ["aclfile", "requirepass"])
def test_probes_fail_while_the_server_is_loading_or_down(files: Installation, directive: str) -> None:
    server = files.create_server("single.conf", "--enable-debug-command", "yes")
    if directive == "requirepass":
        files.secret.write_text(f"requirepass {server.password}\nmasterauth another\n")
        server.username = None

    def is_loading() -> bool:
        try:
            server.call("PING")
        except BusyLoadingError:
            return True
        return False

    with server, server.client(single_connection_client=True) as client:
        assert files.probe(server) == {True}
        server.call("DEBUG", "POPULATE", 100_000)
        server.call("CONFIG", "SET", "key-load-delay", 1000, "loading-process-events-interval-bytes", 1024)
        assert client.connection
        client.connection.send_command("DEBUG", "RELOAD")
        wait_until(is_loading, "the server loads its data")
        assert files.probe(server) == {False}
        server.kill()
    assert files.probe(server) == {False}
