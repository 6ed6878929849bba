"""How many Git commands a plan takes, counting those of the conductor and of its workers."""

import pytest

from benchmarks.commands import count_git_commands
from tests.system.fleet.helpers import Shell

pytestmark = pytest.mark.integration

MAX_PER_TASK = 87


@pytest.mark.parametrize(
    "tasks",
    [{"a": [], "b": [], "c": []}, {"a": [], "b": ["a"]}, {"a": [], "b": ["a"], "c": ["a"], "d": ["b", "c"]}],
    ids=["side by side", "chain", "diamond"],
)
def test_plan_runs_few_git_commands(shell: Shell, tasks: dict[str, list[str]]) -> None:
    folder = shell.folder / "counted"
    folder.mkdir()
    assert 0 < count_git_commands(folder, tasks, shell.environment) <= MAX_PER_TASK * len(tasks)
