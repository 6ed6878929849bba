"""The files that a checkout reads for itself cost little memory, whatever their size."""

import os
from pathlib import Path

import pytest

from shampoo_queue.shell.startup.sitecustomize import WorkingTrees
from shampoo_queue.worker import Release
from tests.shell.checkouts import Project
from tests.support.large_files import enlarge, in_little_memory

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _commit(project: Project) -> None:
    project.run("git commit -q --allow-empty -m Start")


def add_template(project: Project, name: str) -> None:
    """Make `git init` put a large file in each new clone."""
    path = project.folder / "template" / name
    path.parent.mkdir(parents=True)
    path.touch()
    os.truncate(path, 2**24 + 1)
    project.run(f"git config --global init.templateDir '{project.folder}/template'")


@pytest.mark.parametrize("suffix", [".lock", ".draft"])
def test_oversized_marker_is_ignored(project: Project, suffix: str) -> None:
    with project.open("code") as first:
        pass
    enlarge(first.directory.with_suffix(suffix))
    with in_little_memory(), project.open("code") as second:
        assert second.directory == first.directory


def test_oversized_file_of_a_template_is_named(project: Project) -> None:
    add_template(project, "info/exclude")
    with pytest.raises(Release) as raised, project.open("code"):
        pass
    assert raised.value.error
    assert "info/exclude: it is larger than the limit of 16,777,216 bytes" in raised.value.error.message


def test_template_may_have_a_large_hook(project: Project) -> None:
    add_template(project, "hooks/scanner")
    with project.open("code") as clone:
        project.run("test -f .git/hooks/scanner; touch new", clone)
        head, _ = clone.publish(commit=True, is_for_plan=False)
    assert project.run(f"git ls-tree --name-only {head}") == "new"


def test_check_reads_only_the_start_of_a_configuration(project: Project, tmp_path: Path) -> None:
    project.run("git clone -q . ../copy")
    enlarge(tmp_path / "copy/.git/config")
    with in_little_memory():
        assert WorkingTrees(str(project.tree)).find(str(tmp_path / "copy")) is None
