"""These tests run workers, with the fixtures of the worker's own tests."""

from pathlib import Path

import pytest

from tests.shell.checkouts import Project
from tests.worker.conftest import *  # noqa: F403
from tests.worker.conftest import _fork_handler_processes  # noqa: F401


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    """A repository without commits. The process is outside it, and Git has only an identity."""
    (tmp_path / "gitconfig").write_text("[user]\nname = Test\nemail = test@localhost\n")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    monkeypatch.chdir(tmp_path)
    return Project(tmp_path)
