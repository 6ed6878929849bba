"""The commands, links and paths in the deployment guide."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import click
import pytest
from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError
from redis.retry import Retry

from tests.project.deploy.helpers import DEPLOY, ROOT, parse_command, read_shell_blocks, run
from tests.project.docs.pages import find_blocks
from tests.support.servers import Server, valkey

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


@pytest.mark.integration
def test_acl_example_creates_users_and_disables_anonymous_access(tmp_path: Path) -> None:
    (example,) = find_blocks("docs/how-to/acls.md", "sh")
    (tmp_path / "deploy").symlink_to(DEPLOY)
    (tmp_path / "users.acl").touch()
    with Server(valkey(), tmp_path, "--aclfile", str(tmp_path / "users.acl")) as server:
        run("bash", "-euc", example, cwd=tmp_path)
        server.call("ACL", "LOAD")
        for role in ("client", "read", "server", "operator"):
            password = (tmp_path / f"{role}.password").read_text("utf-8").strip()
            with server.client(username=f"{role}-default", password=password) as client:
                assert client.hgetall("shampoo:{default}:profile") == {}
        with (
            pytest.raises(AuthenticationError),
            Redis(server.host, server.port, retry=Retry(NoBackoff(), 0)) as anonymous,
        ):
            anonymous.ping()
