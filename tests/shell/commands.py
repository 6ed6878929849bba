"""Run a command as a worker would, in each shell that it may use."""

import subprocess
from functools import cache
from pathlib import Path

import pytest

from shampoo_queue.shell.interpreter import Shell, find_shell
from shampoo_queue.shell.pipefail import FailedStage, prepare
from tests.support.programs import require
from tests.worker.helpers import TIMEOUT

# Stand-ins for programs, so that these tests need only the shell.
FUNCTIONS = """dump() { echo half; return 3; }; copy() { while read -r line; do echo "$line"; done; }
first() { read -r line; echo "$line"; }; grep() { read -r line; [ "$line" = "$2" ]; }
"""
BASHES = [
    pytest.param("bash", marks=pytest.mark.integration),
    pytest.param("oldest bash", marks=[pytest.mark.integration, pytest.mark.slow]),
]
FALLBACKS = ["sh", *(pytest.param(name, marks=pytest.mark.integration) for name in ("dash", "bash as sh"))]


@cache
def install_oldest_bash(folder: Path) -> str:
    """Install the oldest bash that a worker accepts, and return its path."""
    create = [require("micromamba"), "create", "-q", "-y", "-p", str(folder), "-c", "conda-forge", "bash=4.4"]
    subprocess.run(create, check=True)
    return str(folder / "bin/bash")


@pytest.fixture(autouse=True, params=[*FALLBACKS, *BASHES, pytest.param("busybox", marks=pytest.mark.integration)])
def shell(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    """Use this machine's `/bin/sh`, each shell that `/bin/sh` may be, and bash."""
    monkeypatch.chdir(tmp_path)
    if request.param == "oldest bash":
        program = install_oldest_bash(tmp_path.parent / "oldest-bash")
    else:
        program = "" if request.param == "sh" else require(request.param.split()[0])
    monkeypatch.setenv("PATH", str(tmp_path))
    if program:
        (tmp_path / ("bash" if request.param.endswith("bash") else "sh")).symlink_to(program)
        monkeypatch.setattr("shampoo_queue.shell.interpreter.FALLBACK", str(tmp_path / "sh"))
    return find_shell()


def run_plainly(text: str, *options: str) -> tuple[int, bytes, bytes, None]:
    """Run a command in the same shell, without any rewriting. The result compares with that of `run`."""
    shell = find_shell()
    arguments = [shell.path, *shell.options, *options, "-c", text]
    plain = subprocess.run(arguments, input=b"payload\n", capture_output=True, timeout=TIMEOUT, check=False)
    return plain.returncode, plain.stdout, plain.stderr, None


def run(text: str, *, is_check: bool = False) -> tuple[int, bytes, bytes, FailedStage | None]:
    pipe = subprocess.PIPE
    with prepare(text, is_check=is_check) as command, command.start(stdin=pipe, stdout=pipe, stderr=pipe) as process:
        stdout, stderr = process.communicate(b"payload\n", TIMEOUT)
        return process.returncode, stdout, stderr, command.find_failed_stage()
