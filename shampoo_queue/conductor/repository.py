"""The conductor's use of Git. It works in a bare clone, so it never checks out or runs the repository's code."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path

from shampoo_queue.conductor.plan import Plan, Task
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.git import Git, is_commit_id

MIN_VERSION = (2, 38)  # for `git merge-tree --write-tree`
LANE_TRAILER = "Shampoo-Lane"
CONFLICT_TRAILER = "Shampoo-Conflict"
SUBJECT_LENGTH = 72
CACHE_SIZE = 1_000


class Repository:
    """A bare clone of the branches that a plan uses. Methods take commit IDs, and any can raise `GitError`."""

    def __init__(self, plan: Plan, directory: Path) -> None:
        self._plan = plan
        self._git = Git(directory)
        self._refs: dict[str, str] = {}
        # A pattern, unlike a name, may match nothing, and takes part in pruning.
        prefixes = {plan.base, plan.target, plan.branch_prefix}
        self._patterns = [*sorted(f"refs/heads/{prefix}*" for prefix in prefixes), "refs/shampoo/*"]
        # These depend only on commits, which never change.
        self.read_conflict = lru_cache(CACHE_SIZE)(self._read_conflict)
        self.find_markers = lru_cache(CACHE_SIZE)(self._find_markers)
        self.find_landing = lru_cache(CACHE_SIZE)(self._find_landing)
        self.is_clean_merge = lru_cache(CACHE_SIZE)(self._is_clean_merge)
        self._tips_containing: dict[str, set[str]] = {}

    def open(self) -> None:
        """Check Git and the repository, and create or update the clone. Raises `ConfigurationError`."""
        directory = self._git.directory
        directory.mkdir(parents=True, exist_ok=True)
        if self._git.version() < MIN_VERSION:
            raise ConfigurationError("conduct needs Git {}.{} or later: upgrade it".format(*MIN_VERSION))
        listing = self._git.run("ls-remote", "--", self._plan.repo, *self._patterns)
        self._check_target_is_free()
        for lock in list(directory.rglob("*.lock")):  # left by a conductor that was killed
            lock.unlink(missing_ok=True)
        object_format = "sha256" if re.match("[0-9a-f]{64}", listing) else "sha1"
        self._git.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_format}")
        self._download()
        if not self.find_tip(self._plan.target) and not self.find_tip(self._plan.base):
            raise ConfigurationError(f"base: the repo has no branch {self._plan.base!r}; set base in the plan")

    def _check_target_is_free(self) -> None:
        path = Path(self._plan.repo)
        if not path.is_absolute():
            return
        worktrees = Git(path).run("worktree", "list", "--porcelain").splitlines()
        if f"branch refs/heads/{self._plan.target}" in worktrees:
            raise ConfigurationError(
                f"target: {self._plan.target!r} is checked out in {path}, so Git would refuse to push to it; "
                "switch to another branch there, or set another target in the plan"
            )

    # Reading

    def fetch(self) -> None:
        """Bring the clone up to date. If no ref has changed, this runs Git once."""
        if _parse_refs(self._git.run("ls-remote", "--refs", "--", self._plan.repo, *self._patterns)) != self._refs:
            self._download()

    def _download(self) -> None:
        refspecs = [f"+{pattern}:{pattern}" for pattern in self._patterns]
        self._git.run("fetch", "--quiet", "--prune", "--no-tags", "--update-shallow", "--", self._plan.repo, *refspecs)
        self._refs = _parse_refs(self._git.run("for-each-ref", "--format=%(objectname) %(refname)"))
        self._tips_containing.clear()

    def find_tip(self, branch: str) -> str | None:
        """Return a branch's newest commit as of the last fetch."""
        return self._refs.get(f"refs/heads/{branch}")

    def contains(self, tip: str, commit: str) -> bool:
        """Return whether a commit is part of a branch. One call of Git answers this for all branches."""
        if commit not in self._tips_containing:
            tips = self._git.run("for-each-ref", "--format=%(objectname)", f"--contains={commit}", "refs/heads/")
            self._tips_containing[commit] = set(tips.split())
        return tip in self._tips_containing[commit]

    def can_merge(self, tip: str, result_ref: str) -> bool:
        """Return whether a job's untrusted `result_ref` is the ID of a commit that shares history with the tip."""
        if not is_commit_id(result_ref) or self._git.find_commit(result_ref) != result_ref:
            return False
        return bool(self._find_merge_base(tip, result_ref))

    def _read_conflict(self, commit: str) -> str:
        """Return a commit's message if it has conflict trailers."""
        message = self._git.run("cat-file", "commit", commit).partition("\n\n")[2]
        trailers = message.rstrip().rpartition("\n\n")[2]
        return message if trailers.startswith(f"{CONFLICT_TRAILER}: ") else ""

    def _find_markers(self, tip: str, target: str) -> tuple[str, ...]:
        """Return the files with markers from the branch's own merges, which are labelled with the parents' IDs."""
        parents = self._git.run(
            "rev-list", "--no-commit-header", "--format=%P", f"--grep=^{CONFLICT_TRAILER}: ", tip, f"^{target}", "--"
        ).split()
        if not parents:
            return ()
        pattern = f"^(<+|>+) ({'|'.join(parents)})"
        found = self._git.call("grep", "--no-color", "-z", "-l", "-E", "-e", pattern, tip, "--").stdout
        return tuple(name.removeprefix(f"{tip}:") for name in found.split("\0") if name)

    def _find_landing(self, lane_id: str, target: str) -> str | None:
        """Return the target's commit for a lane."""
        return self._git.run("rev-list", "--max-count=1", f"--grep=^{LANE_TRAILER}: {lane_id}$", target, "--") or None

    def _is_clean_merge(self, tip: str, submitted: str, target: str) -> bool:
        """Return whether the tip's tree is that of `submitted`, merged with as much of the target as the tip has."""
        if tip == submitted:
            return True
        base = self._find_merge_base(tip, target)
        if not base or not self.can_merge(base, submitted):
            return False
        tree, files, _messages = self._merge_trees(submitted, base)
        return files is None and tree == self._git.run("rev-parse", f"{tip}^{{tree}}")

    def _find_merge_base(self, first: str, second: str) -> str:
        return self._git.call("merge-base", first, second).stdout.strip()

    def _merge_trees(self, ours: str, theirs: str) -> tuple[str, list[str] | None, str]:
        """Return the merged tree, the files with conflicts (None for a clean merge) and Git's messages."""
        merged = self._git.call("merge-tree", "--write-tree", "--name-only", ours, theirs)
        head, _, messages = merged.stdout.partition("\n\n")
        tree, *files = head.rstrip("\n").split("\n")
        return tree, files if merged.returncode else None, messages.strip()

    # Writing

    def push(self, branch: str, commit: str) -> None:
        """Create or fast-forward a branch. The push is rejected if that would drop somebody else's commit."""
        self._git.run("push", "--quiet", "--", self._plan.repo, f"{commit}:refs/heads/{branch}")

    def merge(self, branch: str, tip: str, commits: Sequence[str]) -> None:
        """Merge commits into a branch, and push it. A conflict is committed with its markers, and ends the merging."""
        head = tip
        for commit in commits:
            base = self._find_merge_base(head, commit)
            if base == commit:
                continue
            if base == head:
                head = commit
                continue
            tree, files, messages = self._merge_trees(head, commit)
            message = f"Merge {commit} into {branch}"
            if files is not None:
                trailers = [f"{CONFLICT_TRAILER}: {name}" for name in files or ["."]]  # a directory's has no file
                message = "\n".join([message, "", messages, "", *trailers])
            head = self._git.run("commit-tree", tree, "-p", head, "-p", commit, stdin=message + "\n")
            if files is not None:
                break
        if head != tip:
            self.push(branch, head)

    def land(self, task: Task, lane_id: str, tip: str, parent: str) -> None:
        """Push the tip's tree to the target as one commit."""
        prompt = task.prompt.strip()
        title = f"{task.name}: {prompt}"
        paragraphs = [title.splitlines()[0][:SUBJECT_LENGTH]]
        if paragraphs != [title]:
            # Indented, a trailer in the prompt cannot pass for the landing of another lane.
            paragraphs.append(re.sub(f"(?m)^(?={LANE_TRAILER}:)", " ", prompt))
        message = "\n\n".join([*paragraphs, f"{LANE_TRAILER}: {lane_id}\n"])
        self.push(self._plan.target, self._git.run("commit-tree", f"{tip}^{{tree}}", "-p", parent, stdin=message))

    def delete_refs(self, branch: str, lane_ids: Sequence[str]) -> None:
        """Delete a task's branch and the refs that workers pushed for its lanes."""
        prefixes = tuple(f"refs/shampoo/{lane_id}/" for lane_id in lane_ids)
        names = [name for name in self._refs if name == f"refs/heads/{branch}" or name.startswith(prefixes)]
        if names:
            self._git.run("push", "--quiet", "--", self._plan.repo, *(f":{name}" for name in names))


def _parse_refs(listing: str) -> dict[str, str]:
    refs = {}
    for line in filter(None, listing.split("\n")):
        commit, name = line.split(maxsplit=1)
        refs[name] = commit
    return refs
