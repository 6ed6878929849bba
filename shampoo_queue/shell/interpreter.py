"""Choose the shell that checks and runs every command."""

import errno
import os
import shutil
import subprocess
from functools import cache
from typing import NamedTuple

FALLBACK = "/bin/sh"
# `--norc` and `-p` keep start-up files and inherited functions out. `inherit_errexit` applies `-e` in substitutions, as
# every other shell does. A bash before 4.4 rejects it.
_BASH_OPTIONS = ("--norc", "-p", "-O", "inherit_errexit")


class Shell(NamedTuple):
    """A shell's absolute path, and the options that it always gets."""

    path: str
    options: tuple[str, ...] = ()
    is_bash: bool = False  # `/bin/sh` can be bash too

    def build_arguments(self, text: str) -> list[str]:
        """Return the arguments that run a command until a step fails."""
        # If SIGTERM itself ends bash, an `EXIT` trap sees the `$?` of the last step that has finished, which is 0.
        prelude = "trap 'exit 143' TERM; " if self.is_bash else ""
        return [self.path, *self.options, "-ec", prelude + text]

    def succeeds(self, probe: str) -> bool:
        """Run a command of our own, without output, and return whether it exits with 0."""
        null = subprocess.DEVNULL
        return subprocess.call([self.path, *self.options, "-c", probe], stdin=null, stdout=null, stderr=null) == 0

    def find_syntax_error(self, text: str) -> str:
        """Return the shell's complaint about a command's syntax, if it has one."""
        # Without `-e`, bash exits with 0 after a syntax error inside `[[ ]]`.
        arguments = [self.path, *self.options, "-enc", text]
        ran = subprocess.run(arguments, capture_output=True, errors="replace", check=False)
        return (ran.stderr.strip() or f"{self.path} has rejected it") if ran.returncode else ""


def find_shell() -> Shell:
    """Return the first bash on `PATH` that has version 4.4 or later, or else `/bin/sh`."""
    return _search(tuple(os.get_exec_path()))


@cache
def _search(folders: tuple[str, ...]) -> Shell:
    for path in filter(None, (shutil.which("bash", path=folder) for folder in folders)):
        bash = Shell(os.path.abspath(path), _BASH_OPTIONS, is_bash=True)  # absolute, so that no checkout can supply it
        try:
            if bash.succeeds(":"):
                return bash
        except OSError as error:
            # Skip a broken program. A passing error, such as too many open files, must not change a job's shell.
            if error.errno not in (errno.ENOEXEC, errno.ENOENT):
                raise
    return Shell(FALLBACK, is_bash=Shell(FALLBACK).succeeds("shopt"))
