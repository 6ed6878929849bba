"""The commands, links and paths in the deployment guide."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import click
import pytest

from tests.project.deploy.helpers import DEPLOY, ROOT, parse_command, read_shell_blocks, run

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
def test_git_ignores_the_token_files(tmp_path: Path) -> None:
    names = re.findall(r"> (\S+\.token)", README)
    paths = [folder + name for folder in ("", "deploy/") for name in names]
    shutil.copy(ROOT / ".gitignore", tmp_path)
    run("git", "init", cwd=tmp_path)
    assert run("git", "-c", "core.excludesFile=", "check-ignore", *paths, cwd=tmp_path).split() == paths
