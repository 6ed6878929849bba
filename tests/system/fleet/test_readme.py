"""Run the README's plan, with the script from the agents guide that it links to."""

from __future__ import annotations

import pytest

from tests.project.docs.pages import find_blocks
from tests.system.fleet.helpers import Shell, write_program

pytestmark = [pytest.mark.integration, pytest.mark.slow]

AGENT = """#!/bin/sh
if [ "$SHAMPOO_JOB_KIND" = code ]; then cat > "$(basename "$SHAMPOO_LANE_BRANCH").txt"; else echo APPROVED; fi
"""


def test_each_task_ends_as_one_commit(shell: Shell) -> None:
    write_program(shell.bin / "my-agent", AGENT)
    write_program(shell.repo / "agent.sh", find_blocks("docs/how-to/agents.md", "sh")[0])
    (shell.repo / "search.toml").write_text(find_blocks("README.md", "toml")[0])
    (shell.repo / "Makefile").write_text("test:\n\ttest -s schema.txt\n")
    shell.run("git init -q; git add Makefile; git commit -qm Start")
    (script,) = (block for block in find_blocks("README.md", "sh") if "shampoo conduct" in block)
    work, conduct = script.splitlines()

    shell.start(work.removesuffix("&"))
    assert shell.start(conduct).process.wait() == 0

    assert shell.run("git rev-list --count main..search") == "2"
    assert "Add a table for saved searches." in shell.run("git show search~:schema.txt")
    assert "Add /searches." in shell.run("git show search:api.txt")
