"""Check that the tests catch each bug in ``mutants.toml``. Bugs are applied to a temporary copy of the repository."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

import click
import pytest

from tests.system.interop.install import FOLDER as INTEROP

ROOT = Path(__file__).parents[3]

# Such a failure shows that the mutant is broken or hangs, not that a test detects its bug.
_CRASH = re.compile(r"^E +(\S*\b(Internal|NameError|ImportError|SyntaxError)\b|Failed: Timeout)", re.MULTILINE)


@dataclass(frozen=True)
class Mutant:
    """An entry of ``mutants.toml``, which documents the fields."""

    name: str
    bug: str
    file: str
    old: str
    new: str
    test: str

    def mutate(self, root: Path) -> str:
        """Return the file's source with the bug. Raises `ValueError` unless the old text occurs exactly once."""
        source = (root / self.file).read_text("utf-8")
        if (count := source.count(self.old)) != 1:
            raise ValueError(f"{self.name}: the old text occurs {count} times in {self.file}")
        return source.replace(self.old, self.new)


def load_mutants() -> list[Mutant]:
    """Read the table."""
    table = tomllib.loads(Path(__file__).with_name("mutants.toml").read_text("utf-8"))
    return [Mutant(name, **fields) for name, fields in table.items()]


def copy_repository(target: Path) -> None:
    """Copy the files that the tests need."""
    for folder in ("shampoo_queue", "lua", "deploy", "scripts", "tests"):
        shutil.copytree(ROOT / folder, target / folder)
    shutil.copy(ROOT / "pyproject.toml", target)


def run_tests(root: Path, *tests: str) -> subprocess.CompletedProcess[str]:
    """Run pytest on the code in ``root`` instead of the installed package."""
    # Startup takes longer than most tests, so skip unused plugins and let the mutants share the baseline's bytecode.
    env = {**os.environ, "PYTHONPATH": str(root), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONDONTWRITEBYTECODE": ""}
    env["SHAMPOO_INTEROP"] = str(INTEROP)  # the copy has no browser driver of its own
    plugins = ["-p", "no:cacheprovider", "-p", "timeout", "-p", "anyio"]
    argv = [sys.executable, "-m", "pytest", "-x", "--tb=short", *plugins, *tests]
    return subprocess.run(argv, cwd=root, env=env, capture_output=True, text=True)


def check_mutant(pristine: Path, mutant: Mutant) -> str:
    """Return "killed", "survived", or "crashed" followed by pytest's output."""
    with tempfile.TemporaryDirectory(dir=pristine.parent) as folder:
        root = shutil.copytree(pristine, Path(folder, "mutant"), copy_function=os.link)
        (root / mutant.file).unlink()  # it is a hard link to the pristine file
        (root / mutant.file).write_text(mutant.mutate(pristine), "utf-8")
        result = run_tests(root, mutant.test)
    if result.returncode == pytest.ExitCode.OK:
        return "survived"
    if result.returncode == pytest.ExitCode.TESTS_FAILED and not _CRASH.search(result.stdout):
        return "killed"
    return f"crashed\n{result.stdout}{result.stderr}"


@click.command()
@click.argument("patterns", nargs=-1)
def main(patterns: tuple[str, ...]) -> None:
    """Run the mutants whose names match the glob PATTERNS, or all of them."""
    mutants = [mutant for mutant in load_mutants() if any(fnmatch(mutant.name, glob) for glob in patterns or ["*"])]
    if not mutants:
        raise click.UsageError("no mutant matches")
    killed = 0
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(os.cpu_count()) as pool:
        pristine = Path(folder, "pristine")
        copy_repository(pristine)
        baseline = run_tests(pristine, *sorted({mutant.test for mutant in mutants}))
        if baseline.returncode:
            sys.exit(f"the tests fail without any mutation:\n{baseline.stdout}{baseline.stderr}")
        for mutant, outcome in zip(mutants, pool.map(partial(check_mutant, pristine), mutants), strict=True):
            click.echo(f"{mutant.name}: {outcome}")
            killed += outcome == "killed"
    click.echo(f"killed {killed} of {len(mutants)}")
    sys.exit(killed < len(mutants))


if __name__ == "__main__":
    main()
