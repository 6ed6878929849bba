"""`shampoo work --checkout`: give each job a reused clone of its lane's repository.

The URL or path that Git gets comes from the worker's list of allowed repositories, never from the lane.
"""

import fcntl
import hashlib
import itertools
import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.contract.results import LaneRecord
from shampoo_queue.shell import drafts, imports
from shampoo_queue.shell.clone import Clone, use_attempt
from shampoo_queue.transport.embedded import default_path
from shampoo_queue.util.git import GitError, check_branch, check_ref, check_repo, open_repository
from shampoo_queue.util.jitter import uniform
from shampoo_queue.util.process_tree import is_running, list_session
from shampoo_queue.util.reading import read_marker
from shampoo_queue.worker.decisions.exceptions import Defer, Fail
from shampoo_queue.worker.job import Job

# If this worker may not fetch a job's repository, it defers the job for a random time in this range. The delay exceeds
# an idle worker's poll interval. With a shorter delay, this same worker would keep claiming the job.
REFUSED_DELAY_SECONDS = (9.0, 12.0)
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
        path = folder / f"{slot}.lock"
        with open(path, "a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            holder = read_marker(path)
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
