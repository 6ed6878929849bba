"""Questions about the commits in the conductor's clone. Commits never change, so each is asked of Git only once.

A task's change is the difference between its branch's tip and the branch's *base*: the commit of the target that the
branch was last brought up to date with. The conductor's commits on a branch name the base in a trailer.

Git's own merge base would not do. Suppose that the target has the commits A and B when a branch starts, and then
somebody resets it to A. To Git, the branch now contains the target, and B would land with the task. With B as the base,
bringing the branch up to date takes B's change out again.
"""

from collections import OrderedDict
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from shampoo_queue.util.git import Git, GitError, is_commit_id

BASE_TRAILER = "Shampoo-Base"
JOB_TRAILER = "Shampoo-Job"
CONFLICT_TRAILER = "Shampoo-Conflict"
CACHE_SIZE = 5_000


class Commit(NamedTuple):
    """A commit. ``ancestors`` has its parents, and any others that Git has confirmed since."""

    tree: str
    ancestors: set[str]
    message: str

    @property
    def trailers(self) -> dict[str, str]:
        """The `Key: value` lines of the message's last paragraph, unless that is its subject."""
        lines = self.message.rstrip().partition("\n\n")[2].rpartition("\n\n")[2].split("\n")
        return dict(line.partition(": ")[::2] for line in lines)


class History:
    """Methods take commit IDs, and any can raise `GitError`."""

    def __init__(self, git: Git) -> None:
        self._git = git
        self._commits = OrderedDict[str, Commit]()  # the latest that were read or created
        self.contains = lru_cache(CACHE_SIZE)(self._contains)
        self.find_base = lru_cache(CACHE_SIZE)(self._find_base)
        self.find_merge_base = lru_cache(CACHE_SIZE)(self._find_merge_base)
        self._find_own_commit = lru_cache(CACHE_SIZE)(self._search_own_commit)

    def create(self, tree: str, parents: Sequence[str], message: str, *, sign: bool = False) -> str:
        """Create a commit, and return its ID."""
        options = [f"-p{parent}" for parent in parents] + (["--gpg-sign"] if sign else [])
        commit = self._git.run("commit-tree", tree, *options, stdin=message)
        self._remember(commit, Commit(tree, set(parents), message))
        return commit

    def _remember(self, commit_id: str, commit: Commit) -> None:
        self._commits[commit_id] = commit
        if len(self._commits) > CACHE_SIZE:
            self._commits.popitem(last=False)

    def _find(self, commit: str) -> Commit | None:
        """Return the commit that an untrusted ID names, or None if the clone has none."""
        if commit not in self._commits and is_commit_id(commit):
            options = ("--max-count=1", "--ignore-missing", "--no-commit-header", "--format=%H %T %P%n%B")
            ids, _, message = self._git.run("rev-list", *options, commit, "--").partition("\n")
            if ids.startswith(commit):  # the ID of a tag gives another commit
                _, tree, *parents = ids.split()
                self._remember(commit, Commit(tree, set(parents), message))
        return self._commits.get(commit)

    def _read(self, commit: str) -> Commit:
        found = self._find(commit)
        if found is None:
            raise GitError(f"the conductor's clone has no commit {commit}")
        return found

    def read_tree(self, commit: str) -> str:
        """Return the ID of a commit's tree."""
        return self._read(commit).tree

    def read_conflict(self, commit: str) -> str:
        """Return a commit's message if it has conflict trailers."""
        found = self._read(commit)
        return found.message.rstrip() if next(iter(found.trailers)) == CONFLICT_TRAILER else ""

    def count_missing(self, tip: str, other: str) -> int:
        """Return how many commits of ``other`` the tip lacks."""
        return int(self._git.run("rev-list", "--count", other, f"^{tip}", "--"))

    def can_merge(self, tip: str, result_ref: str) -> bool:
        """Return whether a job's untrusted `result_ref` is the ID of a commit that shares history with the tip."""
        return bool(self._find(result_ref) and self.find_merge_base(tip, result_ref))

    def _is_known_to_contain(self, tip: str, commit: str) -> bool:
        """Return whether the commits in memory lead from the tip to the commit."""
        seen = generation = {tip}
        while generation and commit not in generation:
            known = filter(None, map(self._commits.get, generation))
            generation = {ancestor for each in known for ancestor in each.ancestors} - seen
            seen |= generation
        return bool(generation)

    def _contains(self, tip: str, commit: str) -> bool:
        """Return whether an untrusted ID names the tip or one of its ancestors."""
        if self._is_known_to_contain(tip, commit):
            return True
        if not is_commit_id(commit):
            return False
        if self._git.call("merge-base", "--is-ancestor", commit, tip, statuses=(0, 1, 128)).returncode:
            return False
        self._read(tip).ancestors.add(commit)
        return True

    def _find_merge_base(self, first: str, second: str) -> str:
        """Return the best common ancestor, or "" if there is none."""
        for tip, other in ((first, second), (second, first)):
            if self._is_known_to_contain(tip, other):
                return other
        return self._git.call("merge-base", first, second).stdout.strip()

    # Bases

    def _search_own_commit(self, tip: str) -> tuple[str, dict[str, str]]:
        """Return a branch's newest commit by the conductor, and its trailers.

        Following only first parents skips the agents' commits, which are merged in as second parents.
        """
        commit = tip
        if BASE_TRAILER not in self._read(tip).trailers:
            search = ("--max-count=1", "--first-parent", f"--grep=^{BASE_TRAILER}: ")
            commit = self._git.run("rev-list", *search, tip, "--")
        return commit, self._read(commit).trailers if commit else {}

    def find_last_job(self, tip: str) -> str | None:
        """Return the ID of the job that the conductor's newest commit on a branch has merged, if any."""
        return self._find_own_commit(tip)[1].get(JOB_TRAILER)

    def _find_base(self, tip: str, target: str) -> str:
        commit, trailers = self._find_own_commit(tip)
        base = trailers.get(BASE_TRAILER, "")
        # Fall back to Git's merge base if no trailer names a base in the branch's history, as after a rewrite.
        if not self.contains(tip, base):
            return self.find_merge_base(tip, target) or target
        return self.advance_base(base, commit, tip, target)

    def has_recorded_base(self, tip: str) -> bool:
        """Return whether the tip's own commit message names the branch's base in a trailer.

        If it does not, the base is inferred from the history, and can change when somebody resets the target.
        """
        commit, trailers = self._find_own_commit(tip)
        return commit == tip and self.contains(tip, trailers.get(BASE_TRAILER, ""))

    def advance_base(self, base: str, before: str, after: str, target: str) -> str:
        """Return the base after somebody's commits from ``before`` to ``after``.

        For example, the base was A, and then an agent merged the target at B. B's changes are not the task's, so B is
        the new base.
        """
        if before == after:
            return base
        shared = self.find_merge_base(after, target)
        if shared and self.contains(shared, base) and not self.contains(before, shared):
            return shared
        return base
