"""What ``deploy/`` tells an operator to type: every command of ours exists, every file that is named is there."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import nullcontext, suppress

import click
import pytest

from tests.project.deploy.programs import DEPLOY, TOP, check_line

README = (DEPLOY / "README.md").read_text("utf-8")
TEXTS = [path for path in DEPLOY.rglob("*") if path.suffix in (".md", ".yml", ".yaml", ".conf", ".service", ".acl")]
# What runs ``shampoo`` where the queue is, with the rest of the line as its arguments.
LAUNCHERS = ("in_queue ", "kubectl -n shampoo exec deploy/serve -- shampoo ", "shampoo ")


def blocks(text: str) -> Iterator[str]:
    """Give the blocks of shell commands, continued lines joined."""
    for block in re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        yield block.replace("\\\n", " ")


def lines() -> Iterator[str]:
    """Give every line of ours that the folder's texts tell to type, in blocks, in sentences and in comments."""
    for path in TEXTS:
        text = path.read_text("utf-8")
        for block in blocks(text):
            yield from (line.strip() for line in block.splitlines())
        yield from re.findall(r"`(shampoo [^`]+)`", text)
        yield from re.findall(r"^# +(shampoo [a-z].+)$", text, re.MULTILINE)


def arguments(line: str) -> list[str] | None:
    """Give the arguments of a line of ours; None of a line of somebody else."""
    start = next((start for start in LAUNCHERS if line.startswith(start)), None)
    if start is None:
        return None
    words = shlex.split(line.removeprefix(start), comments=True)
    return words[: words.index(">")] if ">" in words else words


OURS = sorted({line: None for line in lines() if arguments(line) is not None})


@pytest.mark.parametrize("line", OURS)
def test_every_line_of_ours_is_understood(line: str) -> None:
    words = arguments(line)
    assert words
    if words[-1] == "--help":
        words.pop()
    # In a sentence a command may be named without its arguments.
    with suppress(click.MissingParameter) if len(words) == 1 else nullcontext():
        check_line(words)


def test_there_are_lines_to_look_at() -> None:
    assert len(OURS) > 20
    with pytest.raises(click.UsageError):
        check_line(["principal", "add", "x", "--no-such-option"])
    with pytest.raises(click.UsageError):
        check_line(["no-such-command"])


@pytest.mark.parametrize("block", list(blocks(README)), ids=lambda block: block.split("\n")[0][:40])
def test_a_shell_can_read_every_block(block: str) -> None:
    assert subprocess.run(["bash", "-n"], input=block.encode(), check=False, timeout=20).returncode == 0


def test_every_link_leads_somewhere() -> None:
    headings = {
        re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
        for title in re.findall(r"^#+ (.+)$", README, re.MULTILINE)
    }
    for target in re.findall(r"\]\(([^)]+)\)", README):
        path, _, place = target.partition("#")
        assert not path or path.startswith("https://") or (DEPLOY / path).exists(), target
        assert not place or path or place in headings, target


def test_every_file_that_a_block_takes_from_the_checkout_is_there() -> None:
    made = {"deploy/kubernetes/secrets.yaml"}
    for name in set(re.findall(r"(?<![\w/])deploy/[\w./*-]+", "\n".join(blocks(README)))) - made:
        assert list(TOP.glob(name.rstrip("/"))) or name == "deploy/serve", name
