"""Reject the commands whose meaning the rewriting would change. Each function raises `UnknownSyntax`."""

import re

from shampoo_queue.shell.pipe_rules import Pipe
from shampoo_queue.shell.syntax import BUILTIN_PREFIX, PIPE_CHARACTER, Insertions, Script, UnknownSyntax

_QUOTED_TEXT = re.compile(r"""'[^']*'|"(?:(?!\$\()[^"`])*\"""")
_SETS_PIPE_OPTION = re.compile(
    rf"{BUILTIN_PREFIX}(?:(?:set|shopt) (?:\S+ )*(lastpipe|errtrace|functrace|extdebug)"
    r"|set (?:[-+]\w+ )*(-[A-Za-z]*[ET]))"
)
_SHARES_FUNCTIONS = re.compile(rf"{BUILTIN_PREFIX}(?:export|declare|typeset) (?:-\w+ )*-\w*f")


def reject_evaluated_pipes(script: Script) -> None:
    """Reject a pipe in the text of an `eval`, which cannot be watched."""
    for command in script.commands:
        literals = [word.text for word in command.words if _QUOTED_TEXT.fullmatch(word.text)]
        if command.program == "eval" and any(map(PIPE_CHARACTER.search, literals)):
            raise UnknownSyntax("it is inside an 'eval'")


def reject_pipe_options(script: Script) -> None:
    """Reject the options of bash that act on a pipe's subshells, since a watched pipe has more of those."""
    if match := _find_command(script, _SETS_PIPE_OPTION):
        raise UnknownSyntax(f"the command sets {match[1] or match[2]}, and does not start with 'set -o pipefail'")


def reject_last_argument(script: Script, pipes: list[Pipe]) -> None:
    """Reject bash's `$_` where an inserted command would replace its value."""
    parts = [*script.discarded, *(range(pipe.pipeline.start, pipe.pipeline.end) for pipe in pipes)]
    if any(variable.text == "_" and variable.start in part for variable in script.variables for part in parts):
        raise UnknownSyntax("it reads '$_' in a pipe or a substitution")


def reject_shared_functions(script: Script, insertions: Insertions) -> None:
    """Reject `export -f` and `declare -f` if a function now calls ours, which another shell would lack."""
    bodies = (insertions.apply(function.body.start, function.body.end) for function in script.functions.values())
    if _find_command(script, _SHARES_FUNCTIONS) and any("_shampoo_" in body for body in bodies):
        raise UnknownSyntax("the command passes its functions to another shell")


def _find_command(script: Script, pattern: re.Pattern[str]) -> re.Match[str] | None:
    lines = (command.unquoted for command in script.commands)
    return next(filter(None, map(pattern.match, lines)), None)
