"""Decide what a failed stage means for each pipe of a shell command.

The pipe gets that stage's status. Unless the command tests the pipe, the failure is also reported, and fails the job.
That holds even if the command goes on and exits with 0, as after `set +e`.

A pipe is tested if it is under `if`, `while`, `until` or `!`, inside `[ ]` or `[[ ]]`, or before `||`, or if the next
command tests `$?`. Passing the failure on, as `|| exit 1`, `|| false` and `&&` do, is a test only for a pipe that ends
in `grep -q`. A pipe in the background counts only if the command then runs `wait`, without a `kill` before it.
"""

import re
from itertools import takewhile
from typing import NamedTuple

from shampoo_queue.shell.step_rules import is_question
from shampoo_queue.shell.syntax import LOOPS, Command, Pipeline, Script

_TESTS = ("test", "[", "[[")
_GREP = re.compile(r"""(?:(?:command|env|\w+=\S*) )*['"\\]?(?:\S*/)?[efz]?grep['"]?(?!\S)""")
_SHELL_LISTINGS = ("jobs", "trap")  # these would list nothing in the subshell that watches them
_KILL_PROGRAMS = frozenset({"kill", "pkill", "killall"})
# `exit 1` or the like, alone or as the last command of a group. It must not be conditional, as after `||`.
_FAILS = re.compile(
    r"(?:[{(](?:.*[^|\s]\s*[;\n])?\s*)?"
    r"(?:(?:exit|return)(?: +[^0\s]\S*)?|false)"
    r"[\s;]*[})]?(?:\s*\d?>[>&]?\s*[^\s;]+)*",
    re.DOTALL,
)
# The next command looks at `$?`, or saves it in a variable.
_READS_STATUS = re.compile(r"""[\s;]*(?:(?:(?:if|case|test|\[+) |\(\()[^;\n]*\$\?|(?P<variable>\w+)="?\$\?)""")


class Pipe(NamedTuple):
    """A pipeline of several stages, all of which are watched."""

    pipeline: Pipeline
    is_tested: bool  # the command acts on its status, so a failure is not reported
    is_retried: bool  # it comes before `&& break`, `&& return` or `&& exit 0`, so only its last run is reported
    retry_loop: Command | None  # the loop that this leaves. When that starts again, its earlier failure stands


def list_pipes(script: Script) -> list[Pipe]:
    """Return the pipes to watch, with the inner ones first. The others keep the status of their last stage."""
    tested = _list_tested(script)
    exits = [(pipeline, step) for pipeline in script.pipelines if (step := _find_exit(script, pipeline))]
    pipes = []
    for pipeline in script.pipelines:
        if len(pipeline.stages) == 1 or pipeline.stages[0].program in _SHELL_LISTINGS:
            continue
        tests = [outer for outer in tested if _is_within(pipeline, [outer])]
        # In `if { dump | grep x; } > file`, grep writes a file too.
        is_search = ends_in_search(pipeline) and any(not outer.stages[-1].writes_file for outer in tests)
        if not is_search and (tests or not _is_detached(script, pipeline)):
            step = next((step for outer, step in exits if _is_within(pipeline, [outer])), None)
            pipes.append(Pipe(pipeline, bool(tests), bool(step), _find_left_loop(script, step) if step else None))
    return pipes


def ends_in_search(pipeline: Pipeline) -> bool:
    """Return whether a pipe ends in a `grep` that writes no file.

    A test of such a pipe asks for grep's answer. With the writer's status, ``! pytest | grep FAILED`` would pass.
    """
    last = pipeline.stages[-1]
    return bool(_GREP.match(" ".join(word.text for word in last.words))) and not last.writes_file


def list_tested_calls(script: Script) -> list[Command]:
    """Return the tested commands that may call one of the script's functions, and thereby test its pipes."""
    tested = _list_tested(script)
    stages = [stage for pipeline in script.pipelines if _is_within(pipeline, tested) for stage in pipeline.stages]
    return [stage for stage in stages if _may_call(script, stage.program)]


def _may_call(script: Script, program: str) -> bool:
    return program in script.functions or (bool(script.functions) and program.startswith(("$", '"$')))


def _list_tested(script: Script) -> list[Pipeline]:
    return [pipeline for pipeline in script.pipelines if _is_tested(script, pipeline)]


def _is_within(inner: Pipeline, others: list[Pipeline]) -> bool:
    return any(outer.start <= inner.start and inner.end <= outer.end for outer in others)


def _is_tested(script: Script, pipeline: Pipeline) -> bool:
    """Return whether the command chooses its way by this pipeline's status.

    ``&& upload`` and ``|| exit 1`` only stop at a failure, so they test nothing but a question such as ``grep -q``.
    """
    last = pipeline.stages[-1]
    if pipeline.is_condition or (last is pipeline.stages[0] and (last.keyword or last.program) in _TESTS):
        return True
    for operator, other in pipeline.following:
        if operator == "||" and not _always_fails(script, other):
            return True
    if pipeline.following:
        return ends_in_search(pipeline) and is_question(pipeline)
    reader = _READS_STATUS.match(script.text, pipeline.end)
    if reader and reader["variable"]:
        return not re.search(rf"""\bexit "?\$\{{?{reader["variable"]}\b""", script.text)
    return bool(reader)


def _find_exit(script: Script, pipeline: Pipeline) -> Command | None:
    """Return the ``break`` or the like that a pipeline's success leads to, also as in ``&& { echo ok; break; }``."""
    on_success = [other for _, other in takewhile(lambda pair: pair[0] == "&&", pipeline.following)]
    commands = (each.stages[0] for each in script.pipelines if _is_within(each, on_success))
    return next((each for each in commands if _is_exit(each)), None)


def _is_exit(command: Command) -> bool:
    if command.program == "exit":
        return all(word.text == "0" for word in command.words[1:])
    return command.program in ("break", "return")


def _find_left_loop(script: Script, step: Command) -> Command | None:
    """Return the innermost loop around a plain ``break``, and the outermost around any other exit."""
    around = [each for each in script.commands if each.start < step.start < each.end]
    loops = [each for each in around if each.keyword in LOOPS]
    if not loops:
        return None
    return loops[-1] if [word.text for word in step.words] == ["break"] else loops[0]


def _always_fails(script: Script, pipeline: Pipeline) -> bool:
    """Return whether a pipeline ends in ``exit 1`` or the like, itself or through a function such as ``die``."""
    function = script.functions.get(pipeline.stages[-1].program)
    part = function.body if function else pipeline
    return bool(_FAILS.fullmatch(script.text, part.start, part.end))


def _is_detached(script: Script, pipeline: Pipeline) -> bool:
    """Return whether a pipeline runs in the background, and the command gets to no `wait` before a `kill`.

    The search wraps around to the start of the command, where a function may have either.
    """
    commands = [command for command in script.commands if command.words]
    for command in sorted(commands, key=lambda command: command.start < pipeline.end):
        words = [word.text.rpartition("/")[2] for word in command.words]  # so that /bin/kill counts too
        if words[0] == "wait" or (_KILL_PROGRAMS.intersection(words) and "-0" not in words):
            return pipeline.is_background and words[0] != "wait"
    return pipeline.is_background
