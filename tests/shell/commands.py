"""Run a command as a worker would, in each shell that `/bin/sh` may be."""

import subprocess
from pathlib import Path

import pytest

from shampoo_queue.shell.inspection import SHELL
from shampoo_queue.shell.pipefail import FailedStage, prepare
from tests.support.programs import require
from tests.worker.helpers import TIMEOUT

# Stand-ins for programs, so that these tests need only the shell.
FUNCTIONS = """dump() { echo half; return 3; }; copy() { while read -r line; do echo "$line"; done; }
first() { read -r line; echo "$line"; }; grep() { read -r line; [ "$line" = "$2" ]; }
"""


@pytest.fixture(autouse=True, params=[SHELL, pytest.param("bash", marks=pytest.mark.integration)])
def _shell(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Use this machine's shell, and then bash under the name `sh`, as Fedora and macOS have it."""
    monkeypatch.chdir(tmp_path)
    if request.param == "bash":
        (tmp_path / "sh").symlink_to(require("bash"))
        for module in ("pipefail", "inspection"):
            monkeypatch.setattr(f"shampoo_queue.shell.{module}.SHELL", str(tmp_path / "sh"))


def run(text: str, *, is_check: bool = False) -> tuple[int, bytes, bytes, FailedStage | None]:
    pipe = subprocess.PIPE
    with prepare(text, is_check=is_check) as command, command.start(stdin=pipe, stdout=pipe, stderr=pipe) as process:
        stdout, stderr = process.communicate(b"payload\n", TIMEOUT)
        return process.returncode, stdout, stderr, command.find_failed_stage()
