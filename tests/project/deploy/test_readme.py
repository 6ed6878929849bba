"""The commands, links and paths in the deployment guide."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError
from redis.retry import Retry

from shampoo_queue import Shampoo
from tests.conftest import program
from tests.project.deploy.helpers import DEPLOY, ROOT, parse_command, read_shell_blocks, run
from tests.project.docs.pages import find_blocks
from tests.support.deployment import configure_server
from tests.support.servers import Server

README = (DEPLOY / "README.md").read_text("utf-8")


def test_documented_commands_parse() -> None:
    text = "\n".join(path.read_text("utf-8") for path in DEPLOY.rglob("*") if path.suffix in (".md", ".yml", ".yaml"))
    lines = set(re.findall(r"(?:^|`|-- |^# +)shampoo ([^`>\n]+)", text, re.MULTILINE))
    assert len(lines) > 20
    for line in lines - {"work", "pump"}:  # mentioned in prose without their required arguments
        parse_command(shlex.split(line, comments=True))


@pytest.mark.parametrize("line", ["no-such-command", "principal add x --no-such-option"])
def test_parser_rejects_invalid_commands(line: str) -> None:
    with pytest.raises(click.UsageError):
        parse_command(line.split())


def test_links_resolve() -> None:
    anchors = {title.lower().replace(" ", "-") for title in re.findall(r"^#+ (.+)$", README, re.MULTILINE)}
    for target in re.findall(r"\]\(([^)]+)\)", README):
        assert target[1:] in anchors if target.startswith("#") else (DEPLOY / target).exists(), target


def test_shell_examples_refer_to_existing_files() -> None:
    paths = set(re.findall(r"(?<!exec )\bdeploy/[\w./*-]+", "\n".join(read_shell_blocks())))
    assert "deploy/redis/single.conf" in paths
    for path in paths - {"deploy/kubernetes/secrets.yaml"}:
        assert list(ROOT.glob(path.rstrip("/"))), path


@pytest.mark.integration
def test_shell_examples_are_valid_bash() -> None:
    run("bash", "-nc", "\n".join(read_shell_blocks()))


@pytest.fixture(params=["redis", "valkey"])
def acl_server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """A server with an append-only file and the users of the ACL guide, whose passwords are in `tmp_path`."""
    example = find_blocks("docs/how-to/acls.md", "sh")[0]
    (tmp_path / "deploy").symlink_to(DEPLOY)
    run("bash", "-euc", example, cwd=tmp_path)
    binary = program(request.param)
    server = configure_server(binary, tmp_path, "single.conf", "--aclfile", str(tmp_path / "users.acl"))
    server.username = "admin"
    server.password = read_password(tmp_path, "admin")
    with server:
        yield server


def read_password(folder: Path, role: str) -> str:
    return (folder / f"{role}.password").read_text("utf-8").strip()


@pytest.mark.integration
def test_acl_example_creates_users_and_disables_anonymous_access(acl_server: Server, tmp_path: Path) -> None:
    for role in ("client", "read", "server", "operator"):
        with acl_server.client(username=f"{role}-default", password=read_password(tmp_path, role)) as client:
            assert client.hgetall("shampoo:{default}:profile") == {}
    for password in (None, "guess"):
        with (
            pytest.raises(AuthenticationError),
            Redis(acl_server.host, acl_server.port, password=password, retry=Retry(NoBackoff(), 0)) as anonymous,
        ):
            anonymous.ping()


@pytest.mark.integration
def test_jobs_survive_a_restart_with_the_acl_example(acl_server: Server, tmp_path: Path) -> None:
    """Redis 7.0 replays the transactions in its append-only file with the rights of the user `default`."""
    url = f"redis://operator-default:{read_password(tmp_path, 'operator')}@{acl_server.host}:{acl_server.port}"
    with Shampoo.connect(url) as queue:
        job_id = queue.client().enqueue(kind="email").job_id
    acl_server.restart()
    with Shampoo.connect(url) as queue:
        assert [job.job_id for job in queue.ops.jobs().entries] == [job_id]
