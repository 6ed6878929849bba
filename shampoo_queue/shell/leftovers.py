"""Save the changes that a job has left in its clone, before the next job's checkout discards them."""

import stat
from pathlib import Path

from shampoo_queue.shell import drafts
from shampoo_queue.shell.cleanup import SHARED_INDEX, remove
from shampoo_queue.shell.ignored import IgnoreRules, remove_paths
from shampoo_queue.util.git import Git


def commit_leftovers(git: Git, rules: IgnoreRules, head: str | None) -> str | None:
    """Return a commit with the clone's files, which is ``head`` if none has changed. Raises `GitError`."""
    # Rebuild the index, because flags in the old one, such as assume-unchanged, could hide changed files.
    for path in [git.directory / ".git/index", *git.directory.glob(f".git/{SHARED_INDEX}")]:
        remove(path)
    git.run("read-tree", head or "--empty")
    mount_points = _list_mount_points(git) if drafts.is_marked(git.directory) else []
    # Skip what Git cannot add, such as a nested repository without commits.
    has_changes = git.call("add", "--all", "--ignore-errors", "--verbose").stdout
    if not (head and has_changes):
        return head
    git.unstage(mount_points)
    tree = git.run("write-tree")
    if tree == git.run("rev-parse", f"{head}^{{tree}}"):
        return head
    added = git.stream("diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", head, tree)
    if ignored := rules.select(added, head):
        tree = remove_paths(git, tree, ignored)
    return git.run("commit-tree", "-p", head, "-m", "Save the leftovers of an earlier job", tree)


def _list_mount_points(git: Git) -> list[str]:
    """Return the untracked files that are both empty and read-only.

    An agent's sandbox creates such files, for example `.bashrc`, to mount over them. It deletes them when its
    command ends, but not if it is killed. They would then land with the interrupted job's work.
    """
    names = git.run("ls-files", "--others", "--exclude-standard", "-z").split("\0")
    return [name for name in names if _is_empty_and_read_only(git.directory / name)]


def _is_empty_and_read_only(path: Path) -> bool:
    try:
        status = path.lstat()
    except OSError, UnicodeEncodeError:  # the locale's encoding may lack a character of the name
        return False
    is_writable = status.st_mode & (stat.S_IWUSR | stat.S_IWGRP | stat.S_IWOTH)
    return stat.S_ISREG(status.st_mode) and status.st_size == 0 and not is_writable
