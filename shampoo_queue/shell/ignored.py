"""Keep the files that the user's repository ignores out of a plan's commits.

A clone gets only the committed `.gitignore` files. The user's repository may also have uncommitted ones, `info/exclude`
and `core.excludesFile`. We ask Git there instead of copying the rules, so that a job cannot override them.
"""

import os
import re
import tempfile
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import batched
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from shampoo_queue.shell.startup.sitecustomize import WorkingTrees
from shampoo_queue.util.git import Git, find_git_directory

BATCH_SIZE = 10_000


class Rule(NamedTuple):
    """A line of an ignore file."""

    file: str
    pattern: str


class IgnoreRules:
    """The rules of the user's repository: ``repo`` if that is a path, and a clone of it in which this process runs.

    Args:
        clone: A clone of ``repo``, in which a plan's commits are made. Methods raise `GitError`.
    """

    def __init__(self, clone: Git, repo: str) -> None:
        self._clone = clone
        self._repo = Path(repo) if os.path.isabs(repo) else None

    @cached_property
    def _trees(self) -> list[Path]:
        """The user's working trees."""
        trees = []
        if self._repo:
            top = self._repo.parent if self._repo.name == ".git" else self._repo
            trees += [top] if (top / ".git").exists() else []
        if Path.cwd() not in trees:
            enclosing = WorkingTrees(str(self._clone.directory)).find(os.getcwd())
            trees += [Path(enclosing)] if enclosing and Path(enclosing) not in trees else []
        return trees

    def select(self, paths: Iterable[str], commit: str) -> set[str]:
        """Return the new paths that one of the user's working trees ignores.

        A task may change a committed rule, as when `build/` hides `src/build/`. So the user's copy of a rule that is in
        the history of ``commit`` counts only for files that the user has, such as `.env`.
        """
        was_committed = cache(lambda rule: self._was_committed(rule, commit))
        selected = set()
        for batch in batched(paths, BATCH_SIZE, strict=False):
            for tree in self._trees:
                for path, rule in _match(Git(tree), tree / ".git", batch):
                    if os.path.lexists(tree / path) or not was_committed(rule):
                        selected.add(path)
        return selected

    def select_in_checkout(self, paths: Collection[str]) -> set[str]:
        """Like `select`, but also apply the `.gitignore` files in the clone, which `git add --force` overrides."""
        if not paths:
            return set()
        # With the user's Git directory, this also covers the rules of a bare repository.
        git_directory = find_git_directory(self._repo or self._clone.directory)
        selected = {path for path, _ in _match(self._clone, git_directory, paths)}
        return selected | self.select((path for path in paths if path not in selected), "HEAD")

    def _was_committed(self, rule: Rule, commit: str) -> bool:
        if os.path.isabs(rule.file) or PurePosixPath(rule.file).name != ".gitignore":
            return False
        line = re.sub(r"[][\\.*+?^$(){}|]", r"\\\g<0>", rule.pattern)
        search = ("--max-count=1", "--format=%H", "--no-patch", "--text", f"-G^{line}[[:space:]]*$")
        return bool(self._clone.run("log", *search, commit, "--", rule.file))


@dataclass
class NewFiles:
    """The files that a job has added to its checkout.

    Attributes:
        start: The commit that the job started from.
        committed: Those that one of the job's own commits adds, even if a later one deletes them.
        untracked: Those that Git neither tracks nor ignores in the checkout.
        ignored: Those that the user's repository ignores.
    """

    git: Git
    start: str
    committed: set[str]
    untracked: set[str]
    ignored: set[str]

    @classmethod
    def find(cls, git: Git, rules: IgnoreRules, start: str) -> NewFiles:
        """Look at a checkout. The files of other branches, which the job may have merged, are not new."""
        options = ("-z", "--no-renames", "--ignore-submodules=none")
        additions = ("--format=", "--name-only", "--diff-filter=A", "--diff-merges=combined")
        committed = set(filter(None, git.stream("log", *options, *additions, *_select_own_commits(start))))
        entries = list(git.stream("status", *options, "--porcelain", "--untracked-files=all"))
        untracked = {entry[3:] for entry in entries if entry.startswith("??")}
        staged = {entry[3:] for entry in entries if "A" in entry[:2]}
        ignored = rules.select_in_checkout(committed | untracked | staged)
        if ignored:  # a job that rewrites its branch's history adds the branch's files again
            ignored.difference_update(git.stream("ls-tree", "-r", "-z", "--name-only", start))
        return cls(git, start, committed, untracked, ignored)

    def rewrite_commits(self) -> None:
        """If one of the job's commits adds an ignored file, replace them all with one commit that does not."""
        if self.committed.isdisjoint(self.ignored):
            return
        commits = self.git.run("rev-list", "--boundary", *_select_own_commits(self.start)).split()
        parents = [f"-p{commit[1:]}" for commit in commits if commit.startswith("-")]
        message = self.git.run("log", "--reverse", "--format=%B", *_select_own_commits(self.start))
        tree = remove_paths(self.git, "HEAD", self.ignored)
        self.git.run("update-ref", "HEAD", self.git.run("commit-tree", tree, *parents, stdin=message))

    def list_hidden(self) -> set[str]:
        """Return the ignored files, and the folders that have no other untracked files."""
        return _add_folders(self.ignored) - _add_folders(self.untracked - self.ignored)


def remove_paths(git: Git, tree: str, paths: Collection[str]) -> str:
    """Return the ID of a tree without these paths. The repository's index is not changed."""
    with tempfile.TemporaryDirectory() as folder:
        scratch = git.with_variables({"GIT_INDEX_FILE": os.path.join(folder, "index")})
        scratch.run("read-tree", tree)
        scratch.unstage(paths)
        return scratch.run("write-tree")


def _select_own_commits(start: str) -> tuple[str, ...]:
    return "HEAD", "--not", start, "--remotes=origin", "--"


def _add_folders(paths: Iterable[str]) -> set[str]:
    """Return the paths and the folders above them, as `git status` writes those."""
    return {prefix for path in paths for prefix in (path, *(path[: slash.end()] for slash in re.finditer("/", path)))}


def _match(git: Git, git_directory: Path, paths: Collection[str]) -> Iterator[tuple[str, Rule]]:
    """Yield each path that is ignored in Git's directory, with the rule. The file need not exist."""
    # Without "./", Git would read a leading colon as a pathspec's magic.
    names = "".join(f"./{_stop_at_link(git.directory, path)}\0" for path in paths)
    options = ("--no-index", "--verbose", "--non-matching", "-z", "--stdin")
    variables = {"GIT_DIR": str(git_directory), "GIT_WORK_TREE": ".", "GIT_LITERAL_PATHSPECS": "0"}
    fields = git.with_variables(variables).stream("check-ignore", *options, stdin=names, statuses=(0, 1))
    for path, file, _, pattern, _ in zip(paths, fields, fields, fields, fields, strict=True):
        if pattern and not pattern.startswith("!"):
            yield path, Rule(file, pattern)


def _stop_at_link(root: Path, path: str) -> str:
    """Return the path up to its first symbolic link, because Git refuses to look beyond one."""
    folders = (path[: slash.start()] for slash in re.finditer("/", path))
    return next((folder for folder in folders if os.path.islink(root / folder)), path)
