"""The README's opening example works from a wheel without extras, outside the checkout and with no settings."""

from __future__ import annotations

import re
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from scripts.generate import ROOT
from tests.project.docs.pages import PAGES, find_blocks


@pytest.mark.slow  # CI runs it in its wheel step
@pytest.mark.timeout(600)  # it downloads the dependencies
def test_readme_example_runs_from_a_wheel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "wheel", "--no-deps", ROOT], check=True)
    venv.create("venv", symlinks=True)
    subprocess.run([*pip, "--python", "venv", "install", *tmp_path.glob("*.whl")], check=True)

    module, program, *_ = find_blocks("README.md", "python")
    command, *_ = re.findall(r"`(shampoo work .*?)`", PAGES["README.md"])
    Path("tasks.py").write_text(module)
    Path("main.py").write_text(program.replace("timeout=10", "timeout=90"))  # for a busy machine
    environment = {"PATH": str(tmp_path / "venv" / "bin"), "HOME": str(tmp_path)}
    with subprocess.Popen(command.split(), env=environment) as worker:
        try:
            result = subprocess.run(["python", "main.py"], env=environment, capture_output=True, text=True, check=False)
        finally:
            worker.terminate()
    assert (result.returncode, result.stdout, result.stderr) == (0, "5\n", "")
    assert worker.returncode == 0
