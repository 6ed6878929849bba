"""Check out a lane for one job, and publish the job's commits.

A clone keeps its objects, refs and ignored files between jobs, but not its configuration, with which one job could
redirect the fetches and pushes of the next.
"""

import os
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.results import LaneRecord
from shampoo_queue.shell import cleanup, drafts, uncommitted
from shampoo_queue.shell.ignored import IgnoreRules, NewFiles
from shampoo_queue.shell.leftovers import commit_leftovers
from shampoo_queue.util.git import CHECKOUT_SETTINGS, Git, GitError, is_commit_id, parse_refs, without_location
from shampoo_queue.util.reading import Unreadable, read_bytes
from shampoo_queue.worker.decisions.exceptions import Defer, Release
from shampoo_queue.worker.handlers import DEFAULT_BACKOFF, backoff_seconds
from shampoo_queue.worker.job import Job

FETCH_DELAY_SECONDS = 10.0
PUSH_DELAYS_SECONDS = (0.5, 2.0)
BRANCHES_REFSPEC = "+refs/heads/*:refs/remotes/origin/*"
SHA256_ID_CHARS = 64
NOT_SET = 5  # the exit status of `git config --unset` if there is no such setting
MAX_LISTED_FILES = 10
# The commit that the clone last fetched or pushed for a job. The remote repository is known to have this commit.
PUBLISHED_REF = "refs/shampoo/published"
# The unpublished changes that a job left in the clone. The reflog keeps older ones until `git gc` expires them.
LEFTOVERS_REF = "refs/shampoo/leftovers"
# The refs that a job must not inherit. For example, an old branch `a` would block a new branch `a/b`.
JOB_REFS = ("refs/heads", "refs/replace", "refs/stash")


class Clone:
    """A clone in use by one job.

    Attributes:
        directory: Where the command runs.
        environment: The command's environment.
    """

    def __init__(self, directory: Path, repo: str, job: Job, lane: LaneRecord, environment: Mapping[str, str]) -> None:
        self.directory = directory
        self.environment = without_location(environment)
        self.environment |= {"SHAMPOO_LANE_WORKTREE": str(directory), "PWD": str(directory)}
        self._repo = repo
        self._job = job
        self._lane = lane
        # Force the "files" ref format. Git records any other format in `.git/config`, which we delete between jobs.
        # Name the Git directory, so that Git cannot take the job's files for a bare repository if `.git` is damaged.
        variables = {"GIT_DEFAULT_REF_FORMAT": "files", "GIT_DIR": ".git"}
        self._git = Git(directory, environment=self.environment).with_variables(variables)
        self._rules = IgnoreRules(self._git, repo)
        self._start = ""
        self._metadata: dict[Path, bytes] = {}  # the files that `_initialize` has created
        self._old_refs: list[str] = []  # those of `JOB_REFS` that earlier jobs have left
        self._submodules: list[str] = []  # of the commit `_start`
        self._is_untouched = False  # whether `publish` has found that the job changed only ignored files

    def prepare(self, *, keep_ignored: bool) -> None:
        """Save what the last job left, and check out the lane. A damaged clone is replaced. Raises `GitError`."""
        is_new = not self.directory.exists()
        cleanup.remove_metadata(self.directory)
        source, self._start = self._find_start()
        if is_new:
            self._initialize()
        elif not self._try_locally(self._initialize, self._save_leftovers):
            self._replace()
        drafts.unmark(self.directory)
        cleanup.remove_worktrees(self.directory)
        try:
            self._fetch(source)
        except GitError:
            if self._try_locally(lambda: self._git.run("fsck", "--connectivity-only")):
                raise
            self._replace()
            self._fetch(source)
        if not self._try_locally(lambda: self._check_out(keep_ignored)):
            self._replace()
            self._fetch(source)
            self._check_out(keep_ignored)

    def resume(self) -> None:
        """Apply the changes of the job's previous attempt, and have those of this one kept. Raises `GitError`."""
        patch = drafts.find_patch(self.directory, self._job.job_id)
        if patch.exists():
            applied = self._git.call("apply", "--index", "--whitespace=nowarn", str(patch), statuses=(0, 1, 128))
            if applied.returncode:
                self._job.log(f"starting without the previous attempt's changes: {applied.stderr}")
            else:
                self._job.log("starting from the previous attempt's changes")
        drafts.mark(self.directory, self._job.job_id, self._start)
        patch.unlink(missing_ok=True)

    def publish(self, *, commit: bool, is_for_plan: bool) -> tuple[str, str]:
        """Return the ID of HEAD, after pushing it to a ref of its own if it has moved. Raises `Release`.

        With ``commit``, any uncommitted changes are committed first.
        With ``is_for_plan``, no pushed commit adds a file that the user's repository ignores, and the second value
        names the files that HEAD lacks. Otherwise it is empty.
        """
        try:
            self._restore_metadata()
            if is_for_plan:
                head, left_out = self._finish_for_plan(commit=commit)
            else:
                if commit:
                    self._commit(without=())
                head, left_out = self._git.run("rev-parse", "--verify", "HEAD^{commit}"), ""
            if head != self._start:
                self._push(head)
                self._git.run("update-ref", "--no-deref", PUBLISHED_REF, head)
            drafts.unmark(self.directory)
        except (GitError, OSError) as error:
            raise use_attempt(self._job, "PushFailed", "could not push the command's commits", error) from None
        return head, left_out

    def _finish_for_plan(self, *, commit: bool) -> tuple[str, str]:
        """Keep out of the commits what a plan must not get. Return HEAD, and the lines that name what it lacks."""
        git = self._git
        if not commit:
            status = uncommitted.read_status(git)
            self._is_untouched = status.head == self._start and all(status.paths.values())
            if self._is_untouched:
                return status.head, uncommitted.describe(self.directory, status.paths, self._submodules)
        new_files = NewFiles.find(git, self._rules, self._start)
        new_files.rewrite_commits()
        if commit:
            self._commit(without=new_files.ignored)
        else:
            git.unstage(new_files.ignored)
        submodules = uncommitted.revert_local_submodules(git, self._start)
        status = uncommitted.read_status(git)
        return status.head, uncommitted.describe(self.directory, status.paths, submodules, new_files.list_hidden())

    def _commit(self, *, without: Collection[str]) -> None:
        # Skip the files that Git cannot add. A plan's job names them in its result.
        self._git.call("add", "--all", "--ignore-errors")
        self._git.unstage(without)
        self._git.run("commit", "--quiet", "--allow-empty", "--no-gpg-sign", f"--message=Job {self._job.job_id}")

    def describe_edits(self) -> str:
        """Return why a check that has changed tracked files does not count, or "" if it has not. Raises `GitError`."""
        if self._is_untouched:
            return ""
        paths = self._git.run("diff", "--name-only", "--ignore-submodules", "HEAD", "--").splitlines()
        if not paths:
            return ""
        names = ", ".join(paths[:MAX_LISTED_FILES])
        return f"the check has changed files that Git tracks: {names}. It must pass without that, so commit its changes"

    def list_new_files(self) -> list[str]:
        """Return a few of the files and directories that a code job would commit. Raises `GitError`."""
        options = ("--others", "--exclude-standard", "--directory", "--no-empty-directory")
        paths = self._git.run("ls-files", "-z", *options).split("\0")[:-1]
        hidden = NewFiles.find(self._git, self._rules, self._start).list_hidden() if paths else set()
        return [path for path in paths if path not in hidden][:MAX_LISTED_FILES]

    def _find_start(self) -> tuple[str, str]:
        """Return the ref or commit in the repository that the job starts from, and its ID."""
        base = self._lane.base_ref or "HEAD"
        names = [f"refs/heads/{self._lane.branch}", base, f"refs/heads/{base}", f"refs/tags/{base}"]
        names += [f"refs/remotes/{base}", f"refs/heads/{base.removeprefix('origin/')}"]
        ids = {base: base} if is_commit_id(base) else {}
        ids |= parse_refs(self._list_refs(names))
        for name in names:
            if name in ids:
                return name, ids[name]
        raise GitError(f"{self._repo} has neither the branch {self._lane.branch} nor the base_ref {base}")

    def _list_refs(self, names: Sequence[str]) -> str:
        """Return the output of `git ls-remote` for these refs.

        This is the job's first contact with the repository. An outage is not the job's fault, so it raises `Defer`.
        """
        try:
            return self._git.run("ls-remote", "--", self._repo, *names)
        except GitError as error:
            self._job.log(f"{error}\n")
            cause = AttemptError("FetchFailed", str(error))
            raise Defer(
                f"could not reach the repository: {error}", delay_seconds=FETCH_DELAY_SECONDS, error=cause
            ) from None

    def _initialize(self) -> None:
        object_format = "sha256" if len(self._start) == SHA256_ID_CHARS else "sha1"
        self._git.run("init", "--quiet", f"--object-format={object_format}")
        # Let the command fetch and commit, but give `origin` an unusable push URL. A push by the command would bypass
        # the fencing token: it could succeed after the job has lost its lease.
        remote = {"url": self._repo, "fetch": BRANCHES_REFSPEC, "pushurl": os.devnull}
        settings = {f"remote.origin.{key}": value for key, value in remote.items()} | self._git.missing_identity()
        self._git.configure(settings | CHECKOUT_SETTINGS)
        # Leave out the hooks, which we never run. The user's template may have whole programs among them.
        entries = [entry for entry in cleanup.list_metadata(self.directory) if entry.name != "hooks"]
        paths = [path for entry in entries for path in (entry, *entry.glob("*"))]
        self._metadata = {path: _read_git_file(path) for path in paths if path.is_file()}

    def _restore_metadata(self) -> None:
        """Undo the job's changes to the clone's configuration."""
        cleanup.remove_metadata(self.directory)
        for path, content in self._metadata.items():
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)

    def _save_leftovers(self) -> None:
        git = self._git
        head = None
        refs = {}
        listing = git.run("for-each-ref", "--format=%(HEAD)%(objectname) %(refname)", PUBLISHED_REF, *JOB_REFS)
        for line in filter(None, listing.split("\n")):
            object_id, _, name = line[1:].partition(" ")
            refs[name] = object_id
            if line.startswith("*"):
                head = object_id
        published = refs.pop(PUBLISHED_REF, None)
        self._old_refs = list(refs)
        commit = commit_leftovers(git, self._rules, head or git.find_commit("HEAD"))
        if not commit:
            return
        drafts.save(git, commit)
        if commit != published and commit != git.find_commit(PUBLISHED_REF):  # the ref may point to a tag
            git.run("update-ref", "--no-deref", "--create-reflog", LEFTOVERS_REF, commit)
            self._job.log(f"saved an earlier job's leftovers as commit {commit} in {self.directory}\n")

    def _fetch(self, source: str) -> None:
        refspecs = (f"+{source}:{PUBLISHED_REF}", BRANCHES_REFSPEC, "+refs/tags/*:refs/tags/*")
        self._git.run("fetch", "--quiet", "--prune", "--update-shallow", "--", self._repo, *refspecs)

    def _check_out(self, keep_ignored: bool) -> None:
        git = self._git
        branch = self._lane.branch
        if self._old_refs:
            git.run("update-ref", "--no-deref", "--stdin", stdin="".join(f"delete {ref}\n" for ref in self._old_refs))
        git.run("checkout", "--quiet", "--force", "--no-track", "-b", branch, PUBLISHED_REF, "--")
        ref = self.directory / ".git/refs/heads" / branch  # a new ref is a file
        self._start = _read_git_file(ref).decode().strip()
        self._submodules = cleanup.clean_files(git, keep_ignored=keep_ignored)

    def _push(self, commit: str) -> None:
        for delay in PUSH_DELAYS_SECONDS:
            with suppress(GitError):
                self._push_once(commit)
                return
            time.sleep(delay)
        self._push_once(commit)

    def _push_once(self, commit: str) -> None:
        # Push the LFS objects ourselves. Git LFS normally does that in a pre-push hook, but we turn hooks off.
        if any(self.directory.glob(".git/lfs/objects/*")):
            self._git.call("config", "--file=.git/config", "--unset", "remote.origin.pushurl", statuses=(0, NOT_SET))
            self._git.run("lfs", "push", "origin", commit)
        self._git.push(self._repo, f"{commit}:refs/shampoo/{self._lane.lane_id}/{commit}")

    def _try_locally(self, *steps: Callable[[], object]) -> bool:
        """Run steps that fail only in a damaged clone, and return whether they succeeded."""
        try:
            for step in steps:
                step()
        except GitError as error:
            self._job.log(f"replacing the damaged clone {self.directory}: {error}\n")
            return False
        return True

    def _replace(self) -> None:
        cleanup.remove(self.directory)
        self.directory.mkdir()
        self._old_refs = []
        self._initialize()


def _read_git_file(path: Path) -> bytes:
    try:
        with open(path, "rb") as file:
            return read_bytes(file, "file")
    except Unreadable as error:
        raise GitError(f"cannot read {path}: {error}") from None


def use_attempt(job: Job, error_type: str, reason: str, error: Exception) -> Release:
    """Write an error to the job's log, and return the decision to retry the job with backoff."""
    job.log(f"{error}\n")
    delay = backoff_seconds(DEFAULT_BACKOFF, job.attempts)
    return Release(reason, delay_seconds=delay, error=AttemptError(error_type, str(error)))
