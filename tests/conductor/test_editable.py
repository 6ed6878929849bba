"""The import path of a plan's check, when the repository is installed as editable."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from shampoo_queue.conductor.editable import prefer_checkout
from shampoo_queue.shell.inspection import SHELL


class Install:
    """An editable install of a repository, in an environment inside that repository."""

    def __init__(self, folder: Path) -> None:
        self.repo = folder / "my repo"
        self.checkout = folder / "checkout"
        self.site = self.repo / ".venv" / "site"
        self.metadata = self.site / "shop-1.dist-info"
        for path in (self.metadata, self.checkout, self.repo / "lib", self.repo / "more code"):
            path.mkdir(parents=True)
        origin = {"url": self.repo.as_uri(), "dir_info": {"editable": True}}
        (self.metadata / "direct_url.json").write_text(json.dumps(origin))
        (self.metadata / "RECORD").write_text("other.pth,,\nshop.pth,,\n")

    def write_pth(self, text: str) -> None:
        (self.site / "shop.pth").write_text(text.format(repo=self.repo))

    def list_check_folders(self) -> list[str]:
        """Return the folders in a check's `PYTHONPATH`, relative to its checkout."""
        command = prefer_checkout("true", str(self.repo)) + '; printf %s "$PYTHONPATH"'
        output = subprocess.check_output([SHELL, "-c", command], cwd=self.checkout, env={}, text=True)
        return [os.path.relpath(folder, self.checkout) for folder in output.split(":")]


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    install = Install(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent))
    monkeypatch.setenv("PYTHONPATH", str(install.site))
    return install


@pytest.mark.parametrize("text", ["{repo}/lib\n{repo}/more code", "../../lib \r\n{repo}/more code/\n"])
def test_folders_of_a_pth_file_are_taken_from_the_checkout(install: Install, text: str) -> None:
    install.write_pth(text)
    assert install.list_check_folders() == [".", "lib", "more code"]


@pytest.mark.parametrize("text", ["\n", "# {repo}/lib", "import site; site.addsitedir('{repo}/lib')", "{repo}/.."])
def test_other_lines_of_a_pth_file_change_nothing(install: Install, text: str) -> None:
    install.write_pth(text)
    assert install.list_check_folders() == ["."]


def test_unreadable_pth_file_does_not_hide_the_next(install: Install) -> None:
    (install.site / "other.pth").write_bytes(b"\xff")
    install.write_pth("{repo}/lib")
    assert install.list_check_folders() == [".", "lib"]


@pytest.mark.parametrize("content", [b"\xff", b"\n\n"])
def test_unreadable_list_of_files_changes_nothing(install: Install, content: bytes) -> None:
    (install.metadata / "RECORD").write_bytes(content)
    assert install.list_check_folders() == ["."]
