"""Find what a plan's job has left in its checkout that a clone of its commit would lack.

The worker names those paths at the end of the job's result. The conductor compares the code job's with the check's:
if both have left `build/`, it is generated, but if only the agent has, it may be lost work.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from itertools import takewhile
from pathlib import Path

from shampoo_queue.util.git import Git

PREFIX = "Ignored or not committed, so not kept: "
SUBMODULE_MODE = "160000"
DEPENDENCY_FOLDERS = ("node_modules", ".venv", "venv", ".tox", ".nox", "Pods")
# An agent also runs tools that the check does not. What those leave is recognized by its name.
TOOL_FILES = (
    *("__pycache__", "*.pyc", "*.egg-info", ".hypothesis", ".coverage", ".coverage.*", "coverage.xml"),
    *("*.tsbuildinfo", ".next", "next-env.d.ts", ".nuxt", ".svelte-kit", ".turbo", ".nx", ".nyc_output", ".husky"),
    *(".*cache", "*.log", ".DS_Store", ".gradle", ".aider*"),
)
OUTPUT_FOLDERS = ("dist", "target", "coverage", "htmlcov")
PACKAGE_FILES = ("package.json", "pyproject.toml", "Cargo.toml", "pom.xml")


def list_submodules(git: Git) -> list[str]:
    """Return the paths at which Git tracks a commit of another repository instead of files."""
    entries = git.run("ls-files", "--stage", "-z").split("\0")
    return [entry.partition("\t")[2] for entry in entries if entry.startswith(SUBMODULE_MODE)]


def revert_local_submodules(git: Git, start: str) -> None:
    """Revert the links to commits that a clone could not fetch, as after `git init app`. `describe` then names them."""
    for path in list_submodules(git):
        is_changed = git.call("diff-index", "--cached", "--quiet", start, "--", path).returncode
        if is_changed and not _can_be_fetched(git, path):
            git.run("reset", "--quiet", start, "--", path)
            git.run("commit", "--quiet", "--allow-empty", "--no-gpg-sign", f"--message=Leave out {path}")


def _can_be_fetched(git: Git, path: str) -> bool:
    if git.call("config", "--file=.gitmodules", "--fixed-value", "--get-regexp", r"\.path$", path).returncode:
        return False
    if not (git.directory / path / ".git").exists():  # so the commit was not made here
        return True
    return not Git(git.directory / path).run("rev-list", "--max-count=1", "HEAD", "--not", "--remotes", "--tags")


def describe(git: Git) -> str:
    """Return the lines to add to a job's output, one for each path."""
    options = ("--no-renames", "--ignored=matching", "--untracked-files=normal", "--ignore-submodules=none")
    paths = [entry[3:] for entry in git.run("status", "--porcelain", "-z", *options).split("\0") if entry]
    for path in list_submodules(git):
        names = [child.name for child in (git.directory / path).glob("*")]
        if names and ".git" not in names:  # Git does not look into a submodule that was never fetched
            paths.append(path)
    lost = [path for path in paths if not _is_generated(git.directory, path)]
    return "".join("\n" + PREFIX + path.replace("\n", " ") for path in lost)


def _is_generated(root: Path, path: str) -> bool:
    """An output folder counts only at the top of the repository or of a package: `src/target/` may be source code."""
    folder = root
    for name in path.split("/"):
        if name in DEPENDENCY_FOLDERS or any(fnmatchcase(name, pattern) for pattern in TOOL_FILES):
            return True
        if name in OUTPUT_FOLDERS and (folder == root or _is_package(folder)):
            return True
        folder /= name
    return False


def _is_package(folder: Path) -> bool:
    return any((folder / name).exists() for name in PACKAGE_FILES)


def read_paths(output: str) -> set[str]:
    """Reverse `describe`. Only the last lines count, because an agent may quote those of an earlier job."""
    lines = takewhile(lambda line: line.startswith(PREFIX), reversed(output.split("\n")))
    return {line.removeprefix(PREFIX) for line in lines}
