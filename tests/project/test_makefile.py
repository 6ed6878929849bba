"""The Makefile's own checks."""

import re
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


def list_commands(venv: Path, *arguments: str) -> str:
    """Return the commands that make would run in an environment."""
    command = [shutil.which("make") or "make", "--dry-run", f"VENV={venv}", f"NEWEST_VENV={venv}", *arguments]
    return subprocess.check_output(command, cwd=ROOT, env={"PATH": str(venv), "PYTHONPATH": str(venv)}, text=True)


def create_venv(folder: Path, minor_version: int) -> Path:
    """Create an empty environment whose Python claims to be of that version."""
    (folder / "bin").mkdir()
    (folder / "bin" / "python").symlink_to(sys.executable)
    (folder / "sitecustomize.py").write_text(f"import sys; sys.version_info = (3, {minor_version})")
    return folder


@pytest.mark.parametrize(
    "target, minor_version, has_ceilings, is_strict",
    [
        ("test", 15, True, True),
        ("docs", 15, True, True),
        ("test", 16, False, False),
        ("test-newest", 15, False, True),
        ("test-newest", 16, False, True),
    ],
)
def test_ceilings_and_warnings(
    tmp_path: Path, target: str, minor_version: int, has_ceilings: bool, is_strict: bool
) -> None:
    commands = list_commands(create_venv(tmp_path, minor_version), target)
    assert "install --prefer-binary" in commands
    assert ("-c tests/constraints.txt" in commands) == has_ceilings
    assert ("-W default" not in commands) == is_strict


@pytest.mark.parametrize(
    "arguments, selection",
    [
        ("test", ["not integration and not slow and not costly"]),
        ("test COSTLY=1", ["not integration and not slow"]),
        ("test-newest", ["not integration and not slow"]),
        ("test-integration", ["integration and not slow"]),
        ("test-all", []),
    ],
)
def test_only_the_quick_run_leaves_out_costly_tests(tmp_path: Path, arguments: str, selection: list[str]) -> None:
    commands = list_commands(create_venv(tmp_path, 15), *arguments.split())
    (pytest_command,) = re.findall("-m pytest .*", commands)
    assert re.findall('-m "(.*)"', pytest_command) == selection


@pytest.mark.costly
def test_changed_ceilings_reinstall(tmp_path: Path) -> None:
    venv = create_venv(tmp_path, 15)
    (venv / ".test").touch()
    arguments = ("test", "--old-file=pyproject.toml")
    assert "-m pip" not in list_commands(venv, *arguments, "--old-file=tests/constraints.txt")
    assert "-m pip" in list_commands(venv, *arguments, "--what-if=tests/constraints.txt")


@pytest.mark.costly
@pytest.mark.parametrize("target", ["demo", "test", "docs", "generate", "fuzz", "wheel"])
def test_missing_pip_is_installed_first_and_nothing_is_upgraded(tmp_path: Path, target: str) -> None:
    venv = create_venv(tmp_path, 15)
    commands = list_commands(venv, target)
    assert commands.index("-m ensurepip") < commands.index("-m pip")
    assert "--upgrade" not in commands
    (venv / "bin" / "pip3").touch()
    assert "ensurepip" not in list_commands(venv, target)


@pytest.mark.costly
def test_demo_applies_the_ceilings_only_to_a_new_installation(tmp_path: Path) -> None:
    venv = create_venv(tmp_path, 15)
    assert "-c tests/constraints.txt" in list_commands(venv, "demo")
    (venv / "bin" / "shampoo").touch()
    assert "-c tests/constraints.txt" not in list_commands(venv, "demo")
    assert "-c tests/constraints.txt" in list_commands(venv, "test")


@pytest.mark.parametrize("target", ["demo", "test", "wheel"])
def test_environment_with_an_old_python_is_explained_and_kept(tmp_path: Path, target: str) -> None:
    venv = create_venv(tmp_path, 13)
    (venv / "bin" / "pip3").touch()
    (venv / "pip.py").write_text("raise SystemExit('pip has run')")
    command = [shutil.which("make") or "make", target, f"VENV={venv}"]
    env = {"PATH": str(venv), "PYTHONPATH": str(venv)}
    result = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith(f"The Python in {venv} is too old: 3.14 or later is required")
    assert f"delete {venv}" in result.stderr
    assert (venv / "bin" / "python").exists()


@pytest.mark.parametrize(
    "installed, chosen",
    [
        ({"python3": 15, "python3.14": 14, "python3.15": 15}, "python3.14"),
        ({"python3": 16}, "python3"),
        ({"python3": 13, "python3.15": 15}, "python3.15"),
    ],
)
def test_named_python_is_preferred_and_a_later_one_accepted(
    tmp_path: Path, installed: dict[str, int], chosen: str
) -> None:
    for name, minor_version in installed.items():
        pretend = f"import sys; sys.version_info = (3, {minor_version}); exec(sys.argv[2])"
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {sys.executable} -c "{pretend}" "$@"\n')
        (tmp_path / name).chmod(0o755)
    assert f"\n{chosen} -m venv" in list_commands(tmp_path, "demo")


@pytest.mark.costly
@pytest.mark.parametrize("target", ["demo", "test"])
def test_failure_to_install_orjson_is_explained(tmp_path: Path, target: str) -> None:
    venv = create_venv(tmp_path, 15)
    (venv / "bin" / "pip3").touch()
    (venv / "pip.py").write_text("import sys; sys.exit(sys.argv[-1] == 'orjson')")
    command = [shutil.which("make") or "make", target, f"VENV={venv}"]
    env = {"PATH": str(venv), "PYTHONPATH": str(venv)}
    result = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr.startswith("orjson could not be installed")
    assert "Install Python 3.14" in result.stderr
    assert "install Rust" in result.stderr
