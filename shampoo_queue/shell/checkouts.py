"""`shampoo work --checkout`: run a command in a reused clone of its lane's repository, and publish its commits.

The URL or path that Git gets comes from the worker's list of allowed repositories, never from the lane. A clone keeps
its objects, refs and ignored files between jobs, but not its configuration, with which one job could redirect the
fetches and pushes of the next.
"""

from __future__ import annotations

import fcntl
import glob
import hashlib
import itertools
import os
import re
import shutil
import stat
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.contract.results import LaneRecord
from shampoo_queue.shell import drafts, imports, uncommitted
from shampoo_queue.shell.ignored import IgnoreRules, NewFiles, remove_paths
from shampoo_queue.transport.embedded import default_path
from shampoo_queue.util.git import (
    CHECKOUT_SETTINGS,
    Git,
    GitError,
    check_branch,
    check_ref,
    check_repo,
    is_commit_id,
    open_repository,
    without_location,
)
from shampoo_queue.util.jitter import uniform
from shampoo_queue.util.process_tree import is_running, list_session
from shampoo_queue.util.reading import decode, read_bytes
from shampoo_queue.worker.handlers import DEFAULT_BACKOFF, backoff_seconds
from shampoo_queue.worker.job import Defer, Fail, Job, Release

FETCH_DELAY_SECONDS = 10.0
# If this worker may not fetch a job's repository, it defers the job for a random time in this range. The delay exceeds
# an idle worker's poll interval. With a shorter delay, this same worker would keep claiming the job.
REFUSED_DELAY_SECONDS = (9.0, 12.0)
PUSH_DELAYS_SECONDS = (0.5, 2.0)
# The commit that the clone last fetched or pushed for a job. The remote repository is known to have this commit.
PUBLISHED_REF = "refs/shampoo/published"
# The unpublished changes that a job left in the clone. The reflog keeps older ones until `git gc` expires them.
LEFTOVERS_REF = "refs/shampoo/leftovers"
KEPT_IN_GIT_DIRECTORY = (
    *("HEAD", "index", "objects", "refs", "packed-refs", "logs", "shallow", "lfs", "modules"),
    # Git needs `.git/worktrees` to recognize a worktree as a nested repository. Without it, `git add` would take all
    # the worktree's files. `prepare` removes it once the job's leftovers are saved.
    "worktrees",
)
SHARED_INDEX = "sharedindex.*"  # with `core.splitIndex`, these files have most of the index
BRANCHES_REFSPEC = "+refs/heads/*:refs/remotes/origin/*"
SHA256_ID_CHARS = 64
MAX_LISTED_FILES = 10
CODE_LABEL = "code"
CHECK_LABEL = "check"


@dataclass(frozen=True)
class Checkouts:
    """A folder of clones, and the repositories that may be cloned into it, as `check_repo` returns them."""

    folder: str
    allowed_repos: Sequence[str]

    @classmethod
    def configure(cls, folder: str | None, allowed_repos: Sequence[str]) -> Checkouts:
        """Validate the worker's options, apply their defaults and create the folder. Raises `ConfigurationError`."""
        if not shutil.which("git"):
            raise ConfigurationError("--checkout needs Git: install it, or add it to PATH")
        repos = [check_repo(repo) for repo in allowed_repos] or _find_enclosing_repo()
        path = Path(folder or default_path() / "checkouts").resolve()
        try:
            # Make the parent private too. By default it is the embedded server's folder, which has to be private.
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ConfigurationError(f"cannot create {path}: {error.strerror}; give another --checkout-dir") from None
        return cls(str(path), repos)

    @contextmanager
    def open(
        self, job: Job, lane: LaneRecord | None, environment: Mapping[str, str], *, label: str | None = None
    ) -> Iterator[Clone]:
        """Yield a clean clone at the tip of the lane's branch, which no other job uses meanwhile.

        With the ``label`` of a code job or a check, its only ignored files are installed dependencies.
        A code job also gets the changes of its previous attempt, if that ran in this folder.
        A check gets an environment in which it imports the clone's code.

        Raises:
            ConfigurationError: The block has ended, and the check has imported other code anyway.
            Fail: The lane lacks a repository or branch, or a name is invalid.
            Defer: This worker may not fetch the repository, or cannot reach it.
            Release: The repository has answered, but the checkout failed.
        """
        try:
            lane = _check_lane(lane)
            location = check_repo(lane.repo)
        except ConfigurationError as error:
            raise Fail(str(error), error=AttemptError("CheckoutRefused", str(error))) from None
        repo = self._find_allowed(location)
        with _hold_slot(Path(self.folder, _folder_name(job, repo)), job) as directory:
            clone = Clone(directory, repo, job, lane, environment)
            try:
                clone.prepare(keep_ignored=label not in (CODE_LABEL, CHECK_LABEL))
                # Only a code job resumes its previous attempt's changes. Any other job, such as a check, must run on
                # exactly the commit that it reports.
                if label == CODE_LABEL:
                    clone.resume()
            except (GitError, OSError) as error:
                raise use_attempt(job, "CheckoutFailed", "could not check out the lane", error) from None
            with ExitStack() as stack:
                if label == CHECK_LABEL:
                    clone.environment = stack.enter_context(imports.from_checkout(directory, clone.environment))
                yield clone

    def _find_allowed(self, location: str) -> str:
        if location in self.allowed_repos:
            return location
        for allowed in self.allowed_repos:
            if _identify(allowed) == _identify(location):
                return allowed
        reason = f"this worker may not fetch from {location!r}: start one in that repository, or with --allow-repo"
        delay = uniform(*REFUSED_DELAY_SECONDS)
        raise Defer(reason, delay_seconds=delay, error=AttemptError("CheckoutRefused", reason))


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
        self._git = Git(directory, environment=self.environment | {"GIT_DEFAULT_REF_FORMAT": "files"})
        self._rules = IgnoreRules(self._git, repo)
        self._start = ""

    def prepare(self, *, keep_ignored: bool) -> None:
        """Save what the last job left, and check out the lane. A damaged clone is replaced. Raises `GitError`."""
        self._remove_metadata()
        source, self._start = self._find_start()
        if not self._try_locally(self._initialize, self._save_leftovers):
            self._replace()
        drafts.unmark(self.directory)
        self._remove_worktrees()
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
            self._remove_metadata()
            self._initialize()
            new_files = NewFiles.find(self._git, self._rules, self._start) if is_for_plan else NewFiles(self._git)
            new_files.rewrite_commits()
            if commit:
                # Skip the files that Git cannot add. For a plan's job, they are named in `left_out` below.
                self._git.call("add", "--all", "--ignore-errors")
            new_files.unstage()
            if commit:
                self._git.run(
                    "commit", "--quiet", "--allow-empty", "--no-gpg-sign", f"--message=Job {self._job.job_id}"
                )
            left_out = ""
            if is_for_plan:
                uncommitted.revert_local_submodules(self._git, self._start)
                left_out = uncommitted.describe(self._git, new_files.list_hidden())
            head = self._git.run("rev-parse", "--verify", "HEAD^{commit}")
            if head != self._start:
                self._push(head)
                self._git.run("update-ref", "--no-deref", PUBLISHED_REF, head)
            drafts.unmark(self.directory)
        except (GitError, OSError) as error:
            raise use_attempt(self._job, "PushFailed", "could not push the command's commits", error) from None
        return head, left_out

    def describe_edits(self) -> str:
        """Return why a check that has changed tracked files does not count, or "" if it has not. Raises `GitError`."""
        paths = self._git.run("diff", "--name-only", "--ignore-submodules", "HEAD", "--").splitlines()
        if not paths:
            return ""
        names = ", ".join(paths[:MAX_LISTED_FILES])
        return f"the check has changed files that Git tracks: {names}. It must pass without that, so commit its changes"

    def list_new_files(self) -> list[str]:
        """Return a few of the files and directories that a code job would commit. Raises `GitError`."""
        hidden = NewFiles.find(self._git, self._rules, self._start).list_hidden()
        options = ("--others", "--exclude-standard", "--directory", "--no-empty-directory")
        paths = self._git.run("ls-files", "-z", *options).split("\0")
        return [path for path in paths if path and path not in hidden][:MAX_LISTED_FILES]

    def _remove_metadata(self) -> None:
        """Remove configuration, hooks, unfinished merges and rebases, stale locks, and links to other repositories."""
        git_directory = self.directory / ".git"
        for path in (self.directory, git_directory):
            if path.is_symlink() or not path.is_dir():
                _remove(path)
                path.mkdir()
        for path in list(git_directory.iterdir()):
            if path.is_symlink() or not (path.name in KEPT_IN_GIT_DIRECTORY or path.match(SHARED_INDEX)):
                _remove(path)
        for path in [*git_directory.rglob("*.lock"), git_directory / "objects/info/alternates"]:
            _remove(path)

    def _find_start(self) -> tuple[str, str]:
        """Return the ref or commit in the repository that the job starts from, and its ID."""
        base = self._lane.base_ref or "HEAD"
        names = [f"refs/heads/{self._lane.branch}", base, f"refs/heads/{base}", f"refs/tags/{base}"]
        names += [f"refs/remotes/{base}", f"refs/heads/{base.removeprefix('origin/')}"]
        ids = {base: base} if is_commit_id(base) else {}
        for line in self._list_refs(names).splitlines():
            object_id, _, name = line.partition("\t")
            ids[name] = object_id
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
        if self._git.run("rev-parse", "--git-dir") != ".git":
            raise GitError(f"{self.directory} is not a repository of its own")

    def _save_leftovers(self) -> None:
        git = self._git
        head = git.find_commit("HEAD")
        # Rebuild the index, because flags in the old one, such as assume-unchanged, could hide changed files.
        for path in [self.directory / ".git/index", *self.directory.glob(f".git/{SHARED_INDEX}")]:
            _remove(path)
        git.run("read-tree", head or "--empty")
        mount_points = self._list_mount_points() if drafts.is_marked(self.directory) else []
        # Skip what Git cannot add, such as a nested repository without commits.
        git.call("add", "--all", "--ignore-errors")
        if not head:
            return
        git.unstage(mount_points)
        commit = head
        tree = git.run("write-tree")
        if tree != git.run("rev-parse", f"{head}^{{tree}}"):
            added = git.stream("diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", head, tree)
            if ignored := self._rules.select(added, head):
                tree = remove_paths(git, tree, ignored)
            commit = git.run("commit-tree", "-p", head, "-m", "Save the leftovers of an earlier job", tree)
        drafts.save(git, commit)
        if commit != git.find_commit(PUBLISHED_REF):
            git.run("update-ref", "--no-deref", "--create-reflog", LEFTOVERS_REF, commit)
            self._job.log(f"saved an earlier job's leftovers as commit {commit} in {self.directory}\n")

    def _list_mount_points(self) -> list[str]:
        """Return the untracked files that are both empty and read-only.

        An agent's sandbox creates such files, for example `.bashrc`, to mount over them. It deletes them when its
        command ends, but not if it is killed. They would then land with the interrupted job's work.
        """
        names = self._git.run("ls-files", "--others", "--exclude-standard", "-z").split("\0")
        return [name for name in names if _is_empty_and_read_only(self.directory / name)]

    def _remove_worktrees(self) -> None:
        """Make Git forget the last job's worktrees, and delete those inside the checkout.

        `git clean` would leave their ignored files, and the next job could then not add a worktree at the same path.
        """
        # The clone and each submodule record their worktrees in a folder beside their objects.
        candidates = _find_named(self.directory / ".git", "worktrees")
        record_folders = [path for path in candidates if os.path.isdir(path.with_name("objects"))]
        if not record_folders:
            return
        # Find the worktrees by their `.git` files, because Git's records miss one that was moved or copied.
        for link in _find_named(self.directory, ".git"):
            # Leave a worktree that cannot be read or removed to `_check_out`, which cleans it like any other folder.
            with suppress(OSError, ValueError, RecursionError):
                if link.is_file() and _read_git_link(link).parent in record_folders:
                    _remove(link.parent)
        for folder in record_folders:
            _remove(folder)

    def _fetch(self, source: str) -> None:
        refspecs = (f"+{source}:{PUBLISHED_REF}", BRANCHES_REFSPEC, "+refs/tags/*:refs/tags/*")
        self._git.run("fetch", "--quiet", "--prune", "--update-shallow", "--", self._repo, *refspecs)

    def _check_out(self, keep_ignored: bool) -> None:
        git = self._git
        self._start = git.run("rev-parse", "--verify", f"{PUBLISHED_REF}^{{commit}}")
        git.run("checkout", "--quiet", "--force", "--detach", self._start)
        # Delete what earlier jobs left in `refs/heads`, `refs/replace` and `refs/stash`. For example, an old branch `a`
        # would block a new branch `a/b`.
        deletions = git.run("for-each-ref", "--format=delete %(refname)", "refs/heads", "refs/replace", "refs/stash")
        if deletions:
            git.run("update-ref", "--no-deref", "--stdin", stdin=f"{deletions}\n")
        git.run("checkout", "--quiet", "--no-track", "-b", self._lane.branch)
        git.run("clean", "--quiet", "--force", "--force", "-d")
        if not keep_ignored:
            self._remove_build_output()
        self._empty_submodules()

    def _remove_build_output(self) -> None:
        """Delete ignored files, except installed dependencies. Another commit's build output could make a check pass.

        An editable install in `.venv` may need some of that output. hatch does not regenerate `_version.py` or
        `*.egg-info`, so we keep those, unless they are in an ignored folder such as `build`. uv rebuilds the rest only
        if `pyproject.toml` has a new timestamp, so we touch that file.
        """
        kept = [f"--exclude={name}" for name in uncommitted.DEPENDENCY_FOLDERS]
        for path in map(Path, uncommitted.read_status(self._git)):
            if path.name == "_version.py" or path.suffix == ".egg-info":
                kept.append(f"--exclude=/{glob.escape(str(path))}")
        self._git.run("clean", "--quiet", "--force", "--force", "-d", "-x", *kept)
        for name in self._git.run("ls-files", "-z").split("\0"):
            if os.path.basename(name) == "pyproject.toml":
                os.utime(self.directory / name, follow_symlinks=False)
        # Record the new timestamps in the index. Otherwise `git apply --index` in `resume` would reject those files.
        self._git.call("update-index", "--refresh")

    def _empty_submodules(self) -> None:
        """Empty the folder of each submodule, which `git checkout` and `git clean` leave as it is.

        If an earlier job had moved a submodule to another commit, `git add --all` would commit that move in this job.
        """
        for name in uncommitted.list_submodules(self._git):
            _remove(self.directory / name)
            (self.directory / name).mkdir()

    def _push(self, commit: str) -> None:
        self._git.run("config", "--file=.git/config", "--unset", "remote.origin.pushurl")
        for delay in PUSH_DELAYS_SECONDS:
            with suppress(GitError):
                self._push_once(commit)
                return
            time.sleep(delay)
        self._push_once(commit)

    def _push_once(self, commit: str) -> None:
        # Push the LFS objects ourselves. Git LFS normally does that in a pre-push hook, but we turn hooks off.
        if any(self.directory.glob(".git/lfs/objects/*")):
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
        _remove(self.directory)
        self.directory.mkdir()
        self._initialize()


def use_attempt(job: Job, error_type: str, reason: str, error: Exception) -> Release:
    """Write an error to the job's log, and return the decision to retry the job with backoff."""
    job.log(f"{error}\n")
    delay = backoff_seconds(DEFAULT_BACKOFF, job.attempts)
    return Release(reason, delay_seconds=delay, error=AttemptError(error_type, str(error)))


def _find_enclosing_repo() -> list[str]:
    """Return the working tree around the working directory, and the repository that it belongs to."""
    directory = Path.cwd()
    for candidate in (directory, *directory.parents):
        if (candidate / ".git").exists() or (candidate / "HEAD").is_file():
            with suppress(GitError):
                common = open_repository(candidate).run("rev-parse", "--git-common-dir")
                return [str(candidate), str((candidate / common).resolve())]
    raise ConfigurationError(
        f"--checkout: {directory} is not in a Git repository; start the worker in one, or give --allow-repo"
    )


def _check_lane(lane: LaneRecord | None) -> LaneRecord:
    if not (lane and lane.repo and lane.branch):
        raise ConfigurationError("--checkout needs a job whose lane has a repo and a branch")
    check_branch(lane.branch)
    check_ref(lane.base_ref or "HEAD", "base_ref")
    return lane


def _identify(location: str) -> str:
    """Return the same text for the usual spellings of one repository."""
    if not os.path.isabs(location):
        return location.rstrip("/").removesuffix(".git")
    # Like Git, try `app.git` only if `app` does not exist. If both exist, they are two different repositories.
    if not os.path.exists(location):
        location = os.path.realpath(f"{location}.git")
    return location.removesuffix("/.git")


def _folder_name(job: Job, repo: str) -> str:
    label = re.sub(r"[^A-Za-z0-9]+", "-", f"{job.project}-{job.kind}")[:40].strip("-")
    digest = hashlib.sha256(repr((job.project, job.kind, _identify(repo))).encode()).hexdigest()
    return f"{label or 'clone'}-{digest[:16]}"


@contextmanager
def _hold_slot(folder: Path, job: Job) -> Iterator[Path]:
    """Lock a free clone in the folder, and yield its path. The lock file holds the handler's process session ID.

    A clone that still has the changes of the job's previous attempt is tried first.
    """
    folder.mkdir(parents=True, exist_ok=True)
    for slot in itertools.chain(drafts.list_clones(folder, job.job_id), itertools.count()):
        with open(folder / f"{slot}.lock", "a+") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            lock.seek(0)
            holder = lock.read()
            if holder.isdigit() and any(map(is_running, list_session(int(holder)))):
                continue  # the last handler was killed, but its command is still running in this clone
            lock.truncate(0)
            lock.write(str(os.getsid(0)))
            lock.flush()
            try:
                yield folder / str(slot)
            finally:
                lock.truncate(0)
            return


def _is_empty_and_read_only(path: Path) -> bool:
    try:
        status = path.lstat()
    except (OSError, UnicodeEncodeError):  # the locale's encoding may lack a character of the name
        return False
    is_writable = status.st_mode & (stat.S_IWUSR | stat.S_IWGRP | stat.S_IWOTH)
    return stat.S_ISREG(status.st_mode) and status.st_size == 0 and not is_writable


def _find_named(root: Path, name: str) -> list[Path]:
    """Return the paths below ``root`` that have this name. Skip the folders that cannot be read, and follow no links.

    On Python 3.11, `Path.rglob` fails on a very long path, and both it and `os.walk` fail on a very deep one.
    """
    found = []
    folders = [str(root)]
    while folders:
        with suppress(OSError), os.scandir(folders.pop()) as entries:
            for entry in entries:
                if entry.name == name:
                    found.append(Path(entry))
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.path)
    return found


def _read_git_link(link: Path) -> Path:
    """Return the directory that a `.git` file points to."""
    with open(link, "rb") as file:
        target = decode(read_bytes(file, "setting_file")).removeprefix("gitdir: ").rstrip("\r\n")
    return Path(os.path.realpath(link.parent / target))


def _remove(path: Path) -> None:
    """Remove a file, link or directory if it exists. Some build tools leave read-only directories."""
    if path.is_symlink() or not path.is_dir():
        with suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
        return
    path.chmod(0o700)
    for child in list(path.iterdir()):
        _remove(child)
    path.rmdir()
