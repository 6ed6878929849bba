"""The Makefile's own checks."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.generate import ROOT


@pytest.mark.parametrize("installed, missing", [("stylua", "luacheck"), ("luacheck", "stylua")])
def test_check_looks_for_its_programs_first(tmp_path: Path, installed: str, missing: str) -> None:
    (tmp_path / installed).symlink_to(sys.executable)
    command = [shutil.which("make") or "make", "check", f"VENV={tmp_path}/venv"]
    result = subprocess.run(command, cwd=ROOT, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith(f"{missing} is missing")
