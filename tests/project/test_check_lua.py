"""`make check` finds a `require` that points up, and a shared field that is not listed."""

import shutil
from pathlib import Path

import pytest

from scripts.check_lua import find_problems
from shampoo_queue.transport import scripts

pytestmark = pytest.mark.costly


@pytest.mark.parametrize(
    ("name", "source", "expected"),
    [
        ("engine/store/new.lua", "require('engine.scheduling.groups')", "in a higher layer"),
        ("lib/new.lua", "require('entry.script')", "in a higher layer"),
        ("engine/new.lua", "", "in no layer"),
        ("engine/claim/new.lua", "ctx.unlisted = true", "uses ctx.unlisted"),
        ("engine/claim/new.lua", "return queue.name, queue.unlisted", "uses queue.unlisted"),
        ("engine/claim/new.lua", "require('engine.claim.claims') chunk.unlisted = 1", "uses chunk.unlisted"),
    ],
)
def test_planted_problem_is_the_only_one(tmp_path: Path, name: str, source: str, expected: str) -> None:
    folder = shutil.copytree(scripts.folder(), tmp_path / "lua")
    (folder / name).write_text(source)
    (problem,) = find_problems(folder)
    assert problem.startswith(name)
    assert expected in problem
