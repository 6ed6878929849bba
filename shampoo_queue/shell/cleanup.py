"""Remove from a reused clone what the next job must not find there."""

import glob
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from shampoo_queue.shell.uncommitted import DEPENDENCY_FOLDERS, SUBMODULE_MODE
from shampoo_queue.util.git import Git
from shampoo_queue.util.reading import decode, read_bytes

KEPT_IN_GIT_DIRECTORY = (
    *("HEAD", "index", "objects", "refs", "packed-refs", "logs", "shallow", "lfs", "modules"),
    # Git needs `.git/worktrees` to recognize a worktree as a nested repository. Without it, `git add` would take all
    # the worktree's files. `remove_worktrees` removes it once the job's leftovers are saved.
    "worktrees",
)
SHARED_INDEX = "sharedindex.*"  # with `core.splitIndex`, these files have most of the index


def list_metadata(directory: Path) -> list[Path]:
    """Return the entries of a clone's `.git` that are not kept between jobs."""
    return [
        path
        for path in (directory / ".git").iterdir()
        if path.is_symlink() or not (path.name in KEPT_IN_GIT_DIRECTORY or path.match(SHARED_INDEX))
    ]


def remove_metadata(directory: Path) -> None:
    """Remove configuration, hooks, unfinished merges and rebases, stale locks, and links to other repositories."""
    git_directory = directory / ".git"
    for path in (directory, git_directory):
        if path.is_symlink() or not path.is_dir():
            remove(path)
            path.mkdir()
    for path in list_metadata(directory):
        remove(path)
    for path in [*git_directory.rglob("*.lock"), git_directory / "objects/info/alternates"]:
        remove(path)


def remove_worktrees(directory: Path) -> None:
    """Make Git forget the last job's worktrees, and delete those inside the checkout.

    `git clean` would leave their ignored files, and the next job could then not add a worktree at the same path.
    """
    # The clone and each submodule record their worktrees in a folder beside their objects.
    candidates = list((directory / ".git").rglob("worktrees"))
    record_folders = [path for path in candidates if os.path.isdir(path.with_name("objects"))]
    if not record_folders:
        return
    # Find the worktrees by their `.git` files, because Git's records miss one that was moved or copied.
    for link in list(directory.rglob(".git")):
        # Leave a worktree that cannot be read or removed to `clean_files`, which cleans it like any other folder.
        with suppress(OSError, ValueError, RecursionError):
            if link.is_file() and _read_git_link(link).parent in record_folders:
                remove(link.parent)
    for folder in record_folders:
        remove(folder)


def clean_files(git: Git, *, keep_ignored: bool) -> list[str]:
    """Remove the untracked files of a commit that was just checked out, and return the paths of its submodules."""
    untracked, projects, submodules = [], [], []
    for entry in git.stream("ls-files", "-z", "-t", "--stage", "--others", "--directory"):
        tag, _, rest = entry.partition(" ")
        name = rest.partition("\t")[2]
        if tag == "?":
            untracked.append(Path(rest))
        elif rest.startswith(SUBMODULE_MODE):
            submodules.append(name)
        elif os.path.basename(name) == "pyproject.toml":
            projects.append(name)
    if untracked:
        git.run("clean", "--quiet", "--force", "--force", "-d")
    if not keep_ignored:
        _remove_build_output(git, [path for path in untracked if os.path.lexists(git.directory / path)], projects)
    # `git checkout` and `git clean` leave a submodule's folder as it is. If an earlier job had moved the submodule to
    # another commit, `git add --all` would commit that move in this job.
    for name in submodules:
        remove(git.directory / name)
        (git.directory / name).mkdir()
    return submodules


def _remove_build_output(git: Git, ignored: Collection[Path], projects: Collection[str]) -> None:
    """Delete ignored files, except installed dependencies. Another commit's build output could make a check pass.

    An editable install in `.venv` may need some of that output. hatch does not regenerate `_version.py` or
    `*.egg-info`, so we keep those, unless they are in an ignored folder such as `build`. uv rebuilds the rest only
    if `pyproject.toml` has a new timestamp, so we touch the files in ``projects``.
    """
    generated = [path for path in ignored if path.name == "_version.py" or path.suffix == ".egg-info"]
    if any(path.name not in DEPENDENCY_FOLDERS and path not in generated for path in ignored):
        kept = [*DEPENDENCY_FOLDERS, *(f"/{glob.escape(str(path))}" for path in generated)]
        git.run("clean", "--quiet", "--force", "--force", "-d", "-x", *(f"--exclude={pattern}" for pattern in kept))
    for name in projects:
        os.utime(git.directory / name, follow_symlinks=False)
    if projects:
        # Record the new timestamps in the index. Otherwise `git apply --index` would reject a draft of those files.
        git.call("update-index", "--refresh")


def _read_git_link(link: Path) -> Path:
    """Return the directory that a `.git` file points to."""
    with open(link, "rb") as file:
        target = decode(read_bytes(file, "setting_file")).removeprefix("gitdir: ").rstrip("\r\n")
    return Path(os.path.realpath(link.parent / target))


def remove(path: Path) -> None:
    """Remove a file, link or directory if it exists. Some build tools leave read-only directories."""
    if path.is_symlink() or not path.is_dir():
        with suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
        return
    path.chmod(0o700)
    for child in list(path.iterdir()):
        remove(child)
    path.rmdir()
