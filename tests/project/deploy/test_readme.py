"""The commands, links and paths in the deployment guide."""

import re
import shlex
import shutil
from collections.abc import Collection
from pathlib import Path

import click
import pytest

from tests.project.deploy.helpers import DEPLOY, ROOT, parse_command, read_shell_blocks, read_yaml, run
from tests.project.docs.pages import PAGES

README = (DEPLOY / "README.md").read_text("utf-8")
SERVICES = read_yaml("compose.yaml")[0]["services"]


def add_dependencies(names: Collection[str]) -> set[str]:
    """Return the services that `docker compose up` starts for these names."""
    found = set(names)
    for name in names:
        found |= add_dependencies(SERVICES[name].get("depends_on", ()))
    return found


def test_documented_commands_parse() -> None:
    text = "\n".join(path.read_text("utf-8") for path in DEPLOY.rglob("*") if path.suffix in (".md", ".yml", ".yaml"))
    lines = set(re.findall(r"(?:^ *|`|-- |\|\| |^# +)shampoo ([^`>\n]+)", text, re.MULTILINE))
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
        assert target[1:] in anchors if target.startswith("#") else (DEPLOY / target.partition("#")[0]).exists(), target


def test_shell_examples_refer_to_existing_files() -> None:
    paths = set(re.findall(r"(?<!exec )\bdeploy/[\w./*-]+", "\n".join(read_shell_blocks())))
    assert "deploy/redis/single.conf" in paths
    for path in paths - {"deploy/kubernetes/secrets.yaml"}:
        assert list(ROOT.glob(path.rstrip("/"))), path


def test_compose_waits_for_exactly_the_services_with_a_health_check() -> None:
    """Compose 2 fails when it waits for a service whose check is disabled."""
    checked = {name for name, service in SERVICES.items() if "test" in service["healthcheck"]}
    database, *stacks = re.findall(r"docker compose up -d --wait([\w -]*)", README)
    assert database.split() == ["valkey"]
    assert stacks
    for names in stacks:
        assert add_dependencies(names.split() or SERVICES) == checked


def test_installing_again_keeps_every_secret() -> None:
    commands = re.sub(r"(\\|\|\|)\n +", r"\1 ", "\n".join(read_shell_blocks())).splitlines()
    writers = [line for line in commands if re.search(r"openssl|token issue.*>|\.env\.example|redis\.conf$", line)]
    assert len(writers) > 10
    for line in writers:
        guard = re.match(r"test -[es] (\S+) \|\|(.*)", line)
        assert guard and guard[1] in guard[2], line


def test_failed_start_stops_a_script() -> None:
    """Under ``set -e``, the failure of a command before ``&&`` is ignored."""
    assert not re.findall("docker compose up.*&&", README)


def test_restarting_one_server_spares_the_proxy() -> None:
    (arguments,) = re.findall(r"docker compose restart ([^`\n]+)", README)
    assert "--no-deps" in arguments.split()


@pytest.mark.integration
def test_shell_examples_are_valid_bash() -> None:
    run("bash", "-nc", "\n".join(read_shell_blocks()))


@pytest.mark.integration
def test_git_ignores_the_files_with_credentials(tmp_path: Path) -> None:
    guides = "\n".join(PAGES.values())
    written = re.findall(r"> ([\w.-]*\.token)\b", guides)
    assert "worker.token" in written
    # People copy these from the folder of `shampoo acl`, which has a .gitignore of its own.
    acl_files = ["users.acl", "sentinel-users.acl", "redis.secret.conf", "sentinel.secret.conf", "admin.password"]
    names = [*written, *acl_files, "secrets.json"]
    paths = [folder + name for folder in ("", "deploy/") for name in names]
    shutil.copy(ROOT / ".gitignore", tmp_path)
    run("git", "init", cwd=tmp_path)
    assert run("git", "-c", "core.excludesFile=", "check-ignore", *paths, cwd=tmp_path).split() == paths
