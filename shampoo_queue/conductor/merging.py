"""Merge trees in the conductor's clone, and find the conflicts that those merges have left."""

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from shampoo_queue.conductor.history import CACHE_SIZE, History
from shampoo_queue.util.git import Git

SIDES = ("shampoo-branch", "shampoo-incoming")  # the labels of conflict markers
# Matches the conflict markers of the conductor's merges. A stored branch may have markers with commit IDs as labels.
MARKER_PATTERN = f"^(<+|>+) ({'|'.join(SIDES)}|[0-9a-f]{{40}})"


class Merge(NamedTuple):
    """A merged tree. ``conflicts`` lists the files that have any, and ``messages`` is what Git said about them."""

    tree: str
    conflicts: Sequence[str] = ()
    messages: str = ""


class Merger:
    """Methods take commit IDs, and any can raise `GitError`."""

    def __init__(self, git: Git, history: History) -> None:
        self._git = git
        self._history = history
        self._attributes_of = ""  # the commit whose `.gitattributes` files are checked out
        # Cache these lookups. Their results depend only on commits, which never change.
        self.find_markers = lru_cache(CACHE_SIZE)(self._find_markers)
        self.is_clean_merge = lru_cache(CACHE_SIZE)(self._is_clean_merge)
        self._merge_trees = lru_cache(CACHE_SIZE)(self._run_merge)

    def _find_markers(self, base: str, tip: str) -> tuple[str, ...]:
        """Return the files changed between ``base`` and ``tip`` that still have conflict markers from our merges."""
        if self._history.read_tree(base) == self._history.read_tree(tip):
            return ()
        changed = self._git.run("diff-tree", "-r", "-z", "--name-only", "--text", f"-G{MARKER_PATTERN}", base, tip)
        paths = changed.split("\0")[:-1]
        if not paths:
            return ()
        found = self._git.call("grep", "--no-color", "-z", "-l", "-E", "-e", MARKER_PATTERN, tip, "--", *paths).stdout
        return tuple(name.removeprefix(f"{tip}:") for name in found.split("\0") if name)

    def _is_clean_merge(self, tip: str, submitted: str, target: str) -> bool:
        """Return whether the tip's tree is the change that was submitted, applied to the tip's base."""
        history = self._history
        if tip == submitted:
            return True
        if not history.can_merge(tip, submitted):
            return False
        merge = self.move_base(submitted, history.find_base(submitted, target), history.find_base(tip, target))
        return not merge.conflicts and merge.tree == history.read_tree(tip)

    def move_base(self, tip: str, old: str, new: str) -> Merge:
        """Apply the change between two bases to the tip's tree."""
        if self._history.contains(new, old):
            return self.merge(old, tip, new, attributes_of=new)
        # Commits were removed from the target, so merge without `.gitattributes`. Its `merge=union` setting keeps the
        # lines of both sides, and would thus keep the lines of the removed commits.
        return self.merge(old, tip, new, attributes_of="")

    def merge(self, ancestor: str, ours: str, theirs: str, *, attributes_of: str) -> Merge:
        """Apply the change from ``ancestor`` to ``theirs`` to the tree of ``ours``."""
        ancestor_tree, our_tree, their_tree = map(self._history.read_tree, (ancestor, ours, theirs))
        if ancestor_tree == our_tree:
            return Merge(their_tree)
        if ancestor_tree == their_tree:
            return Merge(our_tree)
        return self._merge_trees(ancestor_tree, our_tree, their_tree, attributes_of)

    def _run_merge(self, ancestor: str, ours: str, theirs: str, attributes_of: str) -> Merge:
        # Make Git use `ancestor` as the merge base, by committing the three trees in a new history with it as the
        # root. `git merge-tree --merge-base` would be simpler, but needs Git 2.40.
        branch, incoming = (f"refs/{side}" for side in SIDES)
        commits = [
            _format_commit(branch, ancestor),
            _format_commit(incoming, theirs, parent=branch),
            _format_commit(branch, ours),  # its parent is the ref's previous commit
        ]
        self._git.run("fast-import", "--quiet", "--force", stdin="".join(commits))
        self._check_out_attributes(attributes_of)
        merged = self._git.call("merge-tree", "--write-tree", "--name-only", *SIDES)
        head, _, messages = merged.stdout.partition("\n\n")
        tree, *files = head.rstrip("\n").split("\n")
        if not merged.returncode:
            return Merge(tree)
        # Git lists no file for a conflict between directories. Use ".", so that the list of conflicts is not empty.
        return Merge(tree, files or ["."], messages.strip())

    def _check_out_attributes(self, commit: str) -> None:
        """Check out only the `.gitattributes` files of a commit, or remove them all if ``commit`` is empty.

        Git reads settings such as `merge=union` only from the working tree.
        """
        if commit == self._attributes_of:
            return
        if any(path.name != ".git" for path in self._git.directory.iterdir()):
            self._git.run("clean", "--quiet", "--force", "-d", "-x")
        paths = self._git.stream("ls-tree", "-r", "-z", "--name-only", commit) if commit else ()
        wanted = "\0".join(path for path in paths if path.rpartition("/")[2] == ".gitattributes")
        if wanted:
            options = (f"--source={commit}", "--overlay", "--pathspec-from-file=-", "--pathspec-file-nul")
            self._git.run("restore", *options, stdin=wanted)
        self._attributes_of = commit


def _format_commit(ref: str, tree: str, parent: str = "") -> str:
    """Return the command with which `git fast-import` commits a tree."""
    lines = [f"commit {ref}", "committer Shampoo <shampoo@localhost> 0 +0000", "data 0"]
    if parent:
        lines.append(f"from {parent}")
    return "\n".join([*lines, f'M 040000 {tree} ""', "", ""])
