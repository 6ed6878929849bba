"""Inspect the shell command of `--exec` without running it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from shampoo_queue.contract.errors import ConfigurationError

SHELL = "/bin/sh"

_WORD = r"""(?:[^\s;&|<>()'"$`\\]|\\.|'[^']*'|"[^"$`]*")++"""  # a shell word without variables or substitutions
_ASSIGNMENT = r"""\w+=(?:[^\s;&|<>()'"`\\]|\\.|'[^']*'|"[^"]*")*+"""
_PROGRAM = re.compile(
    rf"""(?P<prefix>\s*(?:(?:{_ASSIGNMENT}|exec|env)\s+)*+)"""
    r"""(?![-#]|\w+=|\d+[<>])"""  # not an option, a comment, an assignment or a redirection
    rf"""(?P<program>{_WORD})"""
    r"""(?![$`"']|[ \t]*\()"""  # the whole word, and not the name of a function that is being defined
)
_PLAIN_WORD = re.compile(r"[\w./~+-]+")


def check_command(command: str, option: str = "--exec") -> None:
    """Raise `ConfigurationError` for a command that would fail every job. The message names ``option``."""
    syntax = subprocess.run([SHELL, "-nc", command], capture_output=True, errors="replace", check=False)
    if syntax.returncode or not command.strip():
        raise ConfigurationError(f"{option} needs a valid shell command: {syntax.stderr.strip() or 'it is empty'}")
    match = _PROGRAM.match(command)
    if not match or "PATH=" in match["prefix"] or not _PLAIN_WORD.fullmatch(match["program"]):
        return
    program = match["program"]
    if "/" in program:
        probe = f"test -f {program} && test -x {program}"
    else:
        probe = f"command -v {program}"
    if subprocess.call([SHELL, "-c", probe], stdout=subprocess.DEVNULL):
        raise ConfigurationError(f"{option}: {program} was not found or is not executable")


def resolve_program(command: str) -> str:
    """Make a command's relative program absolute, so that a lane cannot supply its own ``./agent.sh``."""
    match = _PROGRAM.match(command)
    if not match or match["program"].startswith("~"):
        return command
    (program,) = shlex.split(match["program"])
    if "/" not in program:
        # Look the program up in PATH. If it is found through a relative entry, such as `.`, its path must be made
        # absolute too.
        program = shutil.which(program) or ""
    if not program or os.path.isabs(program):
        return command
    return match["prefix"] + shlex.quote(str(Path.cwd() / program)) + command[match.end() :]
