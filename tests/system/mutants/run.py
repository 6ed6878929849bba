"""Plant faults in a copy of the tree, one at a time, and see that a test finds each.

python -m tests.system.mutants.run [--jobs 1|2] [--all-tests] [NAME, PATTERN OR PATCH …]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from threading import get_ident

from shampoo_queue.transport.scripts import digest as scripts_digest

FOLDER = Path(__file__).parent
ROOT = FOLDER.parents[2]
RECORD = ROOT / "docs" / "verification" / "mutants.json"
SECONDS = 1_800  # that the tests of one mutant may take

_HEAD = re.compile(r"Fault: (?P<fault>.+)\nTest: (?P<test>(?P<file>tests/\S+\.py)::(?P<function>\w+).*)\n--- a/")

# The tests that most likely find a fault, by where it is planted: the first that fits.
_LIKELY = {
    "shampoo_queue/server/": ("server", "mcp", "ui", "tokens", "parity"),
    "shampoo_queue/worker/": ("worker",),
    "shampoo_queue/pump/": ("pump",),
    "shampoo_queue/ops/": ("verify", "doctor", "prune", "see"),
    "shampoo_queue/cli/": ("cli",),
    "": ("contract", "library", "sight", "tokens", "verify", "prune"),
}


@dataclass(frozen=True, slots=True)
class Mutant:
    """One planted fault: a patch, what goes wrong with it, and the test that kills it; '' where it says neither."""

    patch: Path
    fault: str = ""
    test: str = ""
    file: str = ""
    function: str = ""

    @classmethod
    def read(cls, patch: Path) -> Mutant:
        found = _HEAD.match(patch.read_text("utf-8"))
        return cls(patch, **found.groupdict()) if found else cls(patch)

    @property
    def name(self) -> str:
        return self.patch.stem

    def all_tests(self) -> list[str]:
        """Give the folders of all tests, the likely ones first."""
        text = self.patch.read_text("utf-8")
        likely = next(folders for start, folders in _LIKELY.items() if f"--- a/{start}" in text)
        others = {path.parent.name for path in (ROOT / "tests").glob("*/test_*.py")} - {FOLDER.name, *likely}
        return [f"tests/{folder}" for folder in (*likely, *sorted(others))]


def mutants(wanted: Sequence[str] = ()) -> list[Mutant]:
    """Give the mutants of this folder whose names fit, or all; and those of patches that stand elsewhere."""
    elsewhere = [Path(path).resolve() for path in wanted if path.endswith(".patch")]
    here = [patch for patch in sorted(FOLDER.glob("*.patch")) if not wanted or _fits(patch.stem, wanted)]
    return list(map(Mutant.read, [*here, *elsewhere]))


def _fits(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def apply(patch: Path, tree: Path, *options: str) -> str:
    """Apply a patch to a tree; give what stands in its way, if anything."""
    command = ["git", "apply", *options, str(patch)]
    # Inside somebody's repository git would pass over files that it ignores there.
    environment = {**os.environ, "GIT_CEILING_DIRECTORIES": str(tree.parent)}
    done = subprocess.run(command, cwd=tree, env=environment, capture_output=True, text=True, check=False)
    return done.stderr.strip()


def copy_tree(into: Path) -> None:
    """Copy the files of the repository as they are in the work tree."""
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(listed, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0")
    for name in filter(None, names):
        if (ROOT / name).is_file():
            (into / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, into / name)


def judged(tree: Path, *arguments: str) -> dict[str, str]:
    """Run tests in a copy with the copy's own code; give how each ended. Raises `RuntimeError`."""
    report = tree / f"report-{get_ident()}.json"
    command = [sys.executable, "-m", "tests.system.mutants.judge", str(report), *arguments]
    environment = {**os.environ, "PYTHONPATH": str(tree)}  # before the package that is installed
    try:
        done = subprocess.run(
            command, cwd=tree, env=environment, capture_output=True, text=True, timeout=SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        raise RuntimeError(f"no end after {SECONDS} s") from None
    if not report.exists():
        raise RuntimeError(f"the tests did not begin:\n{(done.stdout + done.stderr)[-2000:]}")
    found = json.loads(report.read_text())
    report.unlink()
    if not all(Path(place).is_relative_to(tree) for place in found["where"]):
        raise RuntimeError(f"other code was tested than the copy's: {found['where']}")
    if not found["ended"]:
        raise RuntimeError(f"no test ran:\n{done.stdout[-2000:]}")
    ended: dict[str, str] = found["ended"]
    return ended


def amiss(whole: Path, tests: Sequence[str]) -> str:
    """Run tests without any fault; say what is wrong with them, if anything."""
    try:
        return "\n".join(f"{test}: {how}" for test, how in judged(whole, *tests).items() if how != "passed")
    except RuntimeError as error:
        return str(error)


def verdict(mutant: Mutant, whole: Path, search: bool) -> str:
    """Give `killed`, with who did it when that was searched for; else what happened."""
    with tempfile.TemporaryDirectory(prefix="mutant-") as folder:
        tree = Path(folder).resolve() / "tree"
        shutil.copytree(whole, tree, copy_function=os.link)  # a patched file is written anew
        if wrong := apply(mutant.patch, tree):
            return f"does not apply: {wrong}"
        try:
            ended = judged(tree, *(["-m", "not slow", *mutant.all_tests()] if search else [mutant.test]))
        except RuntimeError as error:
            return str(error)
    killers = [test for test, how in ended.items() if how == "killed"]
    if killers:
        return f"killed by {killers[0]}" if search else "killed"
    return next((f"{test} says {how}" for test, how in ended.items() if how != "passed"), "survived")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("wanted", nargs="*", metavar="NAME", help="a mutant, a pattern or a patch; all unless given")
    parser.add_argument("--jobs", type=int, choices=(1, 2), default=2, help="how many at a time")
    parser.add_argument("--all-tests", action="store_true", help="look for any test that kills them")
    given = parser.parse_args()
    chosen = mutants(given.wanted)
    if not chosen:
        parser.error("there is no such mutant")
    search = [given.all_tests or not one.test for one in chosen]
    ended: dict[str, list[str]] = {"killed": [], "survived": []}
    with tempfile.TemporaryDirectory(prefix="unpatched-") as folder, ThreadPoolExecutor(given.jobs) as pool:
        whole = Path(folder).resolve()
        copy_tree(whole)
        named = sorted({one.test for one, searches in zip(chosen, search, strict=True) if not searches})
        halves = [half for half in (named[::2], named[1::2]) if half]
        if wrong := "\n".join(filter(None, pool.map(lambda half: amiss(whole, half), halves))):
            print(f"without any fault:\n{wrong}")
            return 1
        verdicts = pool.map(lambda one, searches: verdict(one, whole, searches), chosen, search)
        for mutant, found in zip(chosen, verdicts, strict=True):
            ended["killed" if found.startswith("killed") else "survived"].append(mutant.name)
            print(f"{mutant.name}: {found}", flush=True)
    print(f"killed {len(ended['killed'])} of {len(chosen)}")
    if not given.wanted:
        RECORD.write_text(json.dumps({"scripts": scripts_digest(), **ended}, indent=1) + "\n", "utf-8")
        print("`python -m benchmarks.soak_docs` puts this into docs/verification.md")
    return int(bool(ended["survived"]))


if __name__ == "__main__":
    sys.exit(main())
