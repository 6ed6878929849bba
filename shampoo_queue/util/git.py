"""Run Git unattended, and validate the names that reach it from lanes, plans and job results."""

import copy
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO
from urllib.parse import unquote

from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.process_tree import list_descendants, send_signal

TIMEOUT_SECONDS = 600.0
MAX_ERROR_CHARS = 2000
CHUNK_BYTES = 65_536
PROTOCOLS = ("https", "http", "ssh", "git", "file")
DEFAULT_IDENTITY = {"user.name": "Shampoo", "user.email": "shampoo@localhost"}
# The hooks that our commands could run. Those of a repository that receives a push still run.
HOOK_EVENTS = (
    *("pre-commit", "prepare-commit-msg", "commit-msg", "post-commit", "post-checkout", "post-index-change"),
    *("pre-push", "pre-auto-gc", "reference-transaction"),
)
# Settings that every command in a checkout needs, including those of an agent.
CHECKOUT_SETTINGS = {
    "core.ignoreStat": "false",  # would hide edits from `git add`
    "core.preferSymlinkRefs": "false",  # a worker deletes the links in `.git`
    "core.safecrlf": "false",  # would reject finished work because of its line endings
    "core.sparseCheckout": "false",
    "core.splitIndex": "false",  # together with `index.skipHash`, it makes Git lose the index
}
# Settings that override the user's in our own commands. All others apply, such as credentials, filters and signing.
SETTINGS = {
    **CHECKOUT_SETTINGS,
    "core.hooksPath": os.devnull,
    **{f"hook.{event}.enabled": "false" for event in HOOK_EVENTS},  # for hooks that are defined in a configuration file
    "core.fsmonitor": "false",
    "submodule.recurse": "false",
    "fetch.recurseSubmodules": "false",
    "push.recurseSubmodules": "no",
    "push.followTags": "false",
    # Run Git's housekeeping in the foreground. A background process would still hold locks after the call returned.
    "gc.autoDetach": "false",
    "maintenance.autoDetach": "false",
    # Keep the output that we parse in its default form.
    "color.ui": "false",
    "color.diff": "false",
    "diff.autoRefreshIndex": "true",
    "diff.orderFile": os.devnull,
    "i18n.commitEncoding": "UTF-8",
    "i18n.logOutputEncoding": "UTF-8",
    "log.follow": "false",
    "log.showRoot": "true",
    "log.showSignature": "false",
    "trailer.separators": ":",
}
VARIABLES = {
    "GIT_ALLOW_PROTOCOL": ":".join(PROTOCOLS),
    "GIT_TERMINAL_PROMPT": "0",
    "GCM_INTERACTIVE": "never",
    # Together, these two make ssh fail instead of prompting on the terminal.
    "SSH_ASKPASS": "false",
    "SSH_ASKPASS_REQUIRE": "force",
    "GIT_LITERAL_PATHSPECS": "1",
    "GIT_GLOB_PATHSPECS": "0",
    "GIT_ICASE_PATHSPECS": "0",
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
        directory: The top of a working tree. Git does not search the directories above it.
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

    def with_variables(self, variables: Mapping[str, str]) -> Git:
        """Return a copy whose commands also get these environment variables, which override all others."""
        other = copy.copy(self)
        other._environment = {**self._environment, **variables}  # noqa: SLF001 - of the same class
        return other

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Return the command's output without its final newline. Raises `GitError` unless it exits with 0."""
        return self.call(*arguments, stdin=stdin, statuses=(0,)).stdout.removesuffix("\n")

    def call(
        self,
        *arguments: str,
        stdin: str = "",
        statuses: tuple[int, ...] = (0, 1),
        output: int | IO[bytes] = subprocess.PIPE,
        settings: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command whose exit status is part of its result. Raises `GitError` unless that is in ``statuses``.

        Bytes that are not UTF-8 are replaced in the output, which is not masked.
        """
        name = arguments[0]
        settings = {**SETTINGS, **(settings or {})}
        command = ["git"]
        for key, value in settings.items():
            command += ["-c", f"{key}={value}"]
        try:
            status, stdout, stderr = self._execute([*command, *arguments], stdin, output)
        except subprocess.TimeoutExpired:
            raise GitError(f"git {name} did not finish within {self._timeout_seconds:g} seconds") from None
        except OSError as error:
            raise GitError(f"could not run git, which must be installed and on PATH: {error}") from None
        if status not in statuses:
            # Mask credentials before truncating the text, because a truncated URL might no longer be recognized.
            reason = mask_credentials(stderr.strip() or stdout.strip())
            raise GitError(f"git {name} failed with status {status}: {reason[-MAX_ERROR_CHARS:]}")
        return subprocess.CompletedProcess(arguments, status, stdout, stderr)

    def read_start(self, *arguments: str, max_bytes: int) -> str:
        """Like `run`, but return only the start of an output that may not fit in memory."""
        with tempfile.TemporaryFile() as output:
            self.call(*arguments, statuses=(0,), output=output)
            output.seek(0)
            return output.read(max_bytes).decode(errors="replace").removesuffix("\n")

    def stream(self, *arguments: str, stdin: str = "", statuses: tuple[int, ...] = (0,)) -> Iterator[str]:
        """Yield the fields of an output in which each ends with NUL, without holding them all in memory.

        Bytes that are not UTF-8 become surrogates, so that a file's name can be passed back in ``stdin``.
        """
        with tempfile.TemporaryFile() as output:
            self.call(*arguments, stdin=stdin, statuses=statuses, output=output)
            output.seek(0)
            rest = b""
            while chunk := output.read(CHUNK_BYTES):
                *fields, rest = (rest + chunk).split(b"\0")
                yield from (field.decode(errors="surrogateescape") for field in fields)

    def push(self, repo: str, *refspecs: str, options: Sequence[str] = ()) -> None:
        """Push to a repository, as `check_repo` returns it."""
        # The user's signed pushes and push options are meant for a server. A local repository rejects both.
        settings = {"push.gpgSign": "false", "push.pushOption": ""} if os.path.isabs(repo) else {}
        self.call("push", "--quiet", *options, "--", repo, *refspecs, statuses=(0,), settings=settings)

    def configure(self, settings: Mapping[str, str]) -> None:
        """Add settings to the repository's configuration. `git config` would take one process for each."""
        lines = []
        for name, value in settings.items():
            section, *subsection, key = name.split(".")
            header = f"{section} {_quote('.'.join(subsection))}" if subsection else section
            lines.append(f"[{header}]\n\t{key} = {_quote(value)}\n")
        with open(self.directory / ".git/config", "a", encoding="utf-8", errors="surrogateescape") as file:
            file.writelines(lines)

    def unstage(self, paths: Collection[str]) -> None:
        """Remove paths from the index, and keep their files."""
        if paths:
            names = "".join(path.rstrip("/") + "\0" for path in paths)
            self.run("update-index", "--force-remove", "-z", "--stdin", stdin=names)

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

    def _execute(self, command: list[str], stdin: str, output: int | IO[bytes]) -> tuple[int, str, str]:
        # Leave Git in the caller's process group. When a worker kills a handler's process group, for example because
        # the job was cancelled, Git is then killed too.
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, cwd=self.directory, env=self._environment, stdin=pipe, stdout=output, stderr=pipe
        ) as process:
            try:
                stdout, stderr = process.communicate(stdin.encode(errors="surrogateescape"), self._timeout_seconds)
            except BaseException:
                descendants = list_descendants(process.pid)
                process.kill()
                send_signal(descendants, signal.SIGKILL)
                raise
        return process.returncode, (stdout or b"").decode(errors="replace"), stderr.decode(errors="replace")


def _quote(text: str) -> str:
    """Return a value or a subsection's name as a configuration file has it."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def find_git_directory(repo: Path) -> Path:
    """Return the `.git` of a working tree, or else the path itself, which is then a bare repository."""
    return repo / ".git" if (repo / ".git").exists() else repo


def open_repository(repo: Path) -> Git:
    """Return Git for a repository that the user has named. With `safe.bareRepository`, Git does not find a bare one."""
    git = Git(repo)
    return git.with_variables({"GIT_DIR": "."}) if find_git_directory(repo) == repo else git


def parse_refs(listing: str) -> dict[str, str]:
    """Return the object IDs in a listing such as that of `git ls-remote`, by the names of their refs."""
    refs = {}
    for line in filter(None, listing.split("\n")):
        object_id, name = line.split(maxsplit=1)
        refs[name] = object_id
    return refs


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
