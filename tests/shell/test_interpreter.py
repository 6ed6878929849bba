"""Which shell a worker uses, and what that shell inherits."""

import os
import shlex
from pathlib import Path

import pytest

from tests.support.cli import Cli, CliResult
from tests.support.programs import require
from tests.worker.helpers import Harness

pytestmark = [pytest.mark.direct_only, pytest.mark.costly]

# What bash 3.2 says about the option that 4.4 added.
OLD_BASH = "#!/bin/sh\necho 'bash: line 0: inherit_errexit: invalid shell option name' >&2; exit 2"


def work(harness: Harness, command: str, **variables: str) -> tuple[object, CliResult]:
    """Return the result of one job, and the worker's output."""
    job_id = harness.create()
    arguments = ("work", "--as", "w", "--kind", "k", "--burst", "--exec", command)
    worker = Cli(harness.queue).process(*arguments, env=harness.env | variables)
    assert worker.status == 0, worker.err
    return harness.conductor.result(job_id, timeout=0), worker


def write_unfit_shells(folder: Path) -> list[str]:
    """Return two folders for `PATH`, with a bash that is too old and one that cannot start."""
    for name, text in {"old": OLD_BASH, "broken": "no program"}.items():
        (folder / name).mkdir()
        (folder / name / "bash").write_text(text)
        (folder / name / "bash").chmod(0o700)
    return [str(folder / "old"), str(folder / "broken")]


def test_worker_without_a_recent_bash_uses_sh(harness: Harness, tmp_path: Path) -> None:
    result, worker = work(harness, "echo $0", PATH=os.pathsep.join(write_unfit_shells(tmp_path)))
    assert result == "/bin/sh"
    assert worker.err.splitlines()[0].endswith(" shell=/bin/sh")


@pytest.mark.integration
def test_worker_uses_the_first_recent_bash(harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("bash").symlink_to(require("bash"))
    path = os.pathsep.join([*write_unfit_shells(tmp_path), ".", os.environ["PATH"]])
    result, worker = work(harness, "set -euo pipefail; if [[ a ]]; then echo $0; fi", PATH=path)
    assert result == str(tmp_path / "bash")
    assert worker.err.splitlines()[0].endswith(f" shell={result}")


@pytest.mark.integration
def test_environment_changes_neither_bash_nor_the_options_of_its_scripts(harness: Harness, tmp_path: Path) -> None:
    (tmp_path / "startup").write_text("echo started")
    script = shlex.join([require("bash"), "-c", "false; shopt -q inherit_errexit || printf done"])
    variables = {"SHELLOPTS": "noexec", "BASHOPTS": "cmdhist", "BASH_ENV": str(tmp_path / "startup")}
    variables["BASH_FUNC_unset%%"] = "() { echo replaced; }"
    assert work(harness, f"unset BASH_ENV; {script}", **variables)[0] == "done"
