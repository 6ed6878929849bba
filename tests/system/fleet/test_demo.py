"""`shampoo demo --fleet`."""

from __future__ import annotations

import re

import pytest

from tests.system.fleet.helpers import Shell


@pytest.mark.slow
@pytest.mark.integration
def test_demo_ignores_git_settings_and_leaves_no_files(shell: Shell) -> None:
    (shell.folder / "gitconfig").write_text("[commit]\ngpgSign = true\n[gpg]\nprogram = false\n")
    output = shell.run("shampoo demo --fleet", TMPDIR=str(shell.repo))
    assert len(re.findall(r"^ok ", output, re.MULTILINE)) == 4
    assert "Killed the conductor" in output
    assert not list(shell.repo.iterdir())
    assert not (shell.folder / "data").exists()
