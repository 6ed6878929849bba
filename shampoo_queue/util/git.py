"""Run Git unattended, and validate the names that reach it from lanes, plans and job results."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import unquote

from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.process_tree import list_descendants, send_signal

TIMEOUT_SECONDS = 600.0
MAX_ERROR_CHARS = 2000
PROTOCOLS = ("https", "http", "ssh", "git", "file")
DEFAULT_IDENTITY = {"user.name": "Shampoo", "user.email": "shampoo@localhost"}
COMMITTING_COMMANDS = ("commit", "commit-tree", "merge")
SETTINGS = {
    "core.hooksPath": os.devnull,  # disables local hooks; those of a repository that receives a push still run
    "core.fsmonitor": "false",
    "submodule.recurse": "false",
    "fetch.recurseSubmodules": "false",
    "push.recurseSubmodules": "no",
    "push.followTags": "false",
    # Run Git's housekeeping in the foreground. A background process would still hold locks after the call returned.
    "gc.autoDetach": "false",
    "maintenance.autoDetach": "false",
}
VARIABLES = {
    "GIT_ALLOW_PROTOCOL": ":".join(PROTOCOLS),
    "GIT_TERMINAL_PROMPT": "0",
    "GCM_INTERACTIVE": "never",
    # Together, these two make ssh fail instead of prompting on the terminal.
    "SSH_ASKPASS": "false",
    "SSH_ASKPASS_REQUIRE": "force",
    "GIT_LITERAL_PATHSPECS": "1",
    "GIT_NO_REPLACE_OBJECTS": "1",
    "LC_ALL": "C",
}
# Variables that can make Git use a repository other than the one in its working directory. `without_location` removes
# them. We may inherit some, because Git sets them when it runs a hook.
LOCATION_VARIABLES = (
    "GIT_DIR",
    "GIT_WORK_TREE",
    "GIT_COMMON_DIR",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_NAMESPACE",
    "GIT_CONFIG",
)

_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_HOST = r"(?:\w[\w.+-]*@)?(?:\w[\w.-]*|\[[0-9A-Fa-f:.]+\])"
_URL = re.compile(rf"(?:https?|ssh|git)://{_HOST}(?::[0-9]+)?/[^?#]*|{_HOST}:(?![:-]|//).+", re.ASCII)
_BAD_REF = re.compile(r"[\x00-\x20\x7f~^:?*\[\\]|\.\.|@\{|//|^[-+/.]|/\.|\.lock(?:/|$)|[/.]$|^@?$")
_COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


class GitError(ShampooError):
    """Git failed, timed out or could not be started. The message has no credentials."""

    def __init__(self, message: str) -> None:
        super().__init__(mask_credentials(message))


class Git:
    """Runs Git in one directory, without prompts, hooks, submodules or remote helpers.

    Arguments are passed on as they are: validate names first, and write a branch as ``refs/heads/NAME``.

    Args:
        directory: The top of a repository, bare or not. Git does not search the directories above it.
        environment: Defaults to this process's.
        timeout_seconds: The time limit of each call.
    """

    def __init__(
        self, directory: Path, *, environment: Mapping[str, str] = os.environ, timeout_seconds: float = TIMEOUT_SECONDS
    ) -> None:
        self.directory = directory
        self._timeout_seconds = timeout_seconds
        self._environment = without_location(environment) | VARIABLES
        self._environment["GIT_CEILING_DIRECTORIES"] = str(directory.resolve().parent)

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Return the command's output without its final newline. Raises `GitError` unless it exits with 0."""
        return self.call(*arguments, stdin=stdin, statuses=(0,)).stdout.removesuffix("\n")

    def call(
        self, *arguments: str, stdin: str = "", statuses: tuple[int, ...] = (0, 1)
    ) -> subprocess.CompletedProcess[str]:
        """Run a command whose exit status is part of its result. Raises `GitError` unless that is in ``statuses``.

        Bytes that are not UTF-8 are replaced in the output, which is not masked.
        """
        name = arguments[0]
        settings = SETTINGS
        if name in COMMITTING_COMMANDS:
            settings = SETTINGS | self.missing_identity()
        command = ["git"]
        for key, value in settings.items():
            command += ["-c", f"{key}={value}"]
        try:
            status, stdout, stderr = self._execute([*command, *arguments], stdin)
        except subprocess.TimeoutExpired:
            raise GitError(f"git {name} did not finish within {self._timeout_seconds:g} seconds") from None
        except OSError as error:
            raise GitError(f"could not run git, which must be installed and on PATH: {error}") from None
        if status not in statuses:
            # Mask credentials before truncating the text, because a truncated URL might no longer be recognized.
            reason = mask_credentials(stderr.strip() or stdout.strip())
            raise GitError(f"git {name} failed with status {status}: {reason[-MAX_ERROR_CHARS:]}")
        return subprocess.CompletedProcess(arguments, status, stdout, stderr)

    def version(self) -> tuple[int, ...]:
        """Return Git's major and minor version, such as ``(2, 39)``."""
        return tuple(int(number) for number in re.findall(r"[0-9]+", self.run("version"))[:2])

    def find_commit(self, revision: str) -> str | None:
        """Return the ID of the commit that a ref or ID names, or None if there is none."""
        found = self.call("rev-parse", "--quiet", "--verify", "--end-of-options", f"{revision}^{{commit}}")
        return found.stdout.strip() or None

    def missing_identity(self) -> dict[str, str]:
        """Return the default ``user.name`` and ``user.email``, each only if it is not configured."""
        listing = self.call("config", "--get-regexp", r"^user\.(name|email)$").stdout
        configured = dict(line.partition(" ")[::2] for line in listing.splitlines())
        return {key: value for key, value in DEFAULT_IDENTITY.items() if not configured.get(key, "").strip()}

    def _execute(self, command: list[str], stdin: str) -> tuple[int, str, str]:
        # Leave Git in the caller's process group. When a worker kills a handler's process group, for example because
        # the job was cancelled, Git is then killed too.
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, cwd=self.directory, env=self._environment, stdin=pipe, stdout=pipe, stderr=pipe
        ) as process:
            try:
                stdout, stderr = process.communicate(stdin.encode(), timeout=self._timeout_seconds)
            except BaseException:
                descendants = list_descendants(process.pid)
                process.kill()
                send_signal(descendants, signal.SIGKILL)
                raise
        return process.returncode, stdout.decode(errors="replace"), stderr.decode(errors="replace")


def without_location(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which Git uses the repository of its working directory."""
    return {name: value for name, value in environment.items() if name not in LOCATION_VARIABLES}


def check_repo(repo: str, relative_to: Path | None = None) -> str:
    """Return a repository's location in the form to give to Git: a URL as it is, a path absolute and without links.

    A ``file://`` URL becomes a path. A relative path starts at ``relative_to``, by default the working directory.

    Raises:
        ConfigurationError: It could be read as an option or a remote helper, or has a password or a query.
    """
    path = repo
    if repo.startswith("file:///"):
        path = unquote(repo.removeprefix("file://"))
    if path and not path.startswith("-") and not _CONTROL.search(unquote(repo)):
        if ":" not in path.partition("/")[0]:  # Git's own rule for telling a path from host:path
            return os.path.realpath(os.path.join(relative_to or "", path))
        if _URL.fullmatch(repo) and not repo.startswith("file:") and not re.match(r"[^/@]*:[^/]*@", repo):
            return repo
    shown = mask_credentials(repo) if "://" in repo else repo.rpartition("@")[2]
    raise ConfigurationError(
        f"invalid repo {shown!r}: give a path, [user@]host:path, or a URL ({', '.join(PROTOCOLS)}) "
        "without a password or query"
    )


def check_ref(ref: str, label: str = "ref") -> str:
    """Return the name of a branch, tag or other ref, or a commit's ID.

    Raises:
        ConfigurationError: Git rejects the name, or could read it as an option, a refspec or an expression. The
            message calls it ``label``.
    """
    if _BAD_REF.search(ref):
        raise ConfigurationError(
            f"invalid {label} {mask_credentials(ref)!r}: use a name that `git check-ref-format` accepts and that does "
            "not start with '-' or '+'"
        )
    return ref


def check_branch(branch: str, label: str = "branch") -> str:
    """Like `check_ref`, for the short name of a branch."""
    check_ref(branch, label)
    if branch == "HEAD" or branch.startswith("refs/"):
        raise ConfigurationError(f"invalid {label} {branch!r}: give the short name of a branch, such as 'main'")
    return branch


def is_commit_id(text: str) -> bool:
    """Return whether the text is a full SHA-1 or SHA-256 object ID in lower case."""
    return _COMMIT.fullmatch(text) is not None
