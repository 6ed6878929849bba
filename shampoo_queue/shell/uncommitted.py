"""Find what a plan's job has left in its checkout that a clone of its commit would lack.

The worker names those paths at the end of the job's result. The conductor compares the code job's with the check's:
if both have left `build/`, it is generated, but if only the agent has, it may be lost work.
"""

from __future__ import annotations

import re
from itertools import takewhile

from shampoo_queue.util.git import Git

PREFIX = "Ignored or not committed, so not kept: "
SUBMODULE_MODE = "160000"
DEPENDENCY_FOLDERS = ("node_modules", ".venv", "venv", ".tox", ".nox", "Pods")
# An agent also runs tools that the check does not. What those leave is recognized by its name.
OUTPUT_FOLDERS = ("dist/", "target/", "coverage/", "htmlcov/")
TOOL_FILE = re.compile(r"__pycache__|\..*cache|\.(coverage|hypothesis|DS_Store)|.*\.(pyc|log|egg-info|tsbuildinfo)")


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
    return "".join("\n" + PREFIX + path.replace("\n", " ") for path in paths if not _is_generated(path))


def _is_generated(path: str) -> bool:
    if path.startswith(OUTPUT_FOLDERS):
        return True
    return any(name in DEPENDENCY_FOLDERS or TOOL_FILE.fullmatch(name) for name in path.split("/"))


def read_paths(output: str) -> set[str]:
    """Reverse `describe`. Only the last lines count, because an agent may quote those of an earlier job."""
    lines = takewhile(lambda line: line.startswith(PREFIX), reversed(output.split("\n")))
    return {line.removeprefix(PREFIX) for line in lines}
