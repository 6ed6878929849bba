"""A plan's check fails if any stage of its pipe does."""

import pytest

from tests.system.fleet.helpers import Shell

pytestmark = pytest.mark.integration

CONDUCT = "shampoo conduct search.toml --review 'echo APPROVED | cat' --check 'test ! -e broken | cat; echo checked'"


@pytest.fixture(autouse=True)
def _create_repository(shell: Shell) -> None:
    (shell.repo / "search.toml").write_text('repo = "."\nrounds = 1\n[tasks]\na = { prompt = "Do a." }')
    shell.run("git init -q; git commit -q --allow-empty -m Start")


@pytest.mark.parametrize(("file", "status", "merged"), [("sound", 0, "sound"), ("broken", 1, "")])
def test_change_is_merged_only_if_every_stage_passes(shell: Shell, file: str, status: int, merged: str) -> None:
    assert shell.start(f"{CONDUCT} --code 'touch {file}'").process.wait() == status
    assert shell.run("git ls-tree --name-only search") == merged


def test_check_that_fails_long_after_head_has_left_keeps_a_change_out(shell: Shell) -> None:
    check = "--check '{ seq 100000 && test ! -e broken; } | head -1'"
    assert shell.start(f"{CONDUCT} {check} --code 'touch broken'").process.wait() == 1
    assert shell.run("git ls-tree --name-only search") == ""


def test_base_that_fails_in_a_pipe_stops_the_plan(shell: Shell) -> None:
    shell.run("touch broken; git add broken; git commit -qm Break")
    terminal = shell.start(f"{CONDUCT} --code 'rm broken'")
    assert terminal.process.wait() == 1
    assert "`test`, stage 1 of a pipe, exited with status 1" in terminal.output
